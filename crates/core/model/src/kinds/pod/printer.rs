//! Table rows of pods for `kubectl get`. The STATUS column summarizes the states of the containers.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::conditions::{ConditionExt, ConditionStatus};
use crate::pod_state::{PodConditionType, PodPhase};
use crate::printer::value::{NONE, condition, flag, integer, list, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, span, string, wide};

pub(super) const PRINTER: Printer = Printer {
    columns: &[
        NAME,
        string("Ready", "How many of the pod's containers are ready."),
        string("Status", "What the pod's containers are doing, in one word."),
        string("Restarts", "How often containers of the pod were restarted, and when last."),
        AGE,
        wide("IP", "Address of the pod."),
        wide("Node", "The node that the pod is bound to."),
        wide("Nominated Node", "The node that is being cleared for the pod."),
        wide("Readiness Gates", "How many of the pod's readiness gates are passed."),
    ],
    cells,
    row_conditions,
};

fn cells(pod: &Value, now: Timestamp) -> Vec<Value> {
    let summary = Summary::of(pod);
    vec![
        name(pod),
        format!("{}/{}", summary.ready, summary.total).into(),
        summary.reason.clone().into(),
        summary.format_restarts(now).into(),
        age(pod, now),
        address(pod).into(),
        text_or(pod, "/spec/nodeName", NONE).into(),
        text_or(pod, "/status/nominatedNodeName", NONE).into(),
        readiness_gates(pod).into(),
    ]
}

/// Marks a completed pod, so that clients can grey it out.
fn row_conditions(pod: &Value) -> Option<Value> {
    let phase = PodPhase::of_json(pod);
    let message = match phase {
        PodPhase::Succeeded => "The pod has completed successfully.",
        PodPhase::Failed => "The pod failed.",
        _ => return None,
    };
    let status = ConditionStatus::True;
    Some(json!([{"type": "Completed", "status": status, "reason": phase, "message": message}]))
}

fn address(pod: &Value) -> &str {
    let first = list(pod, "/status/podIPs").first().map(|ip| text(ip, "/ip"));
    match first {
        Some(ip) if !ip.is_empty() => ip,
        _ => text_or(pod, "/status/podIP", NONE),
    }
}

fn readiness_gates(pod: &Value) -> String {
    let gates = list(pod, "/spec/readinessGates");
    if gates.is_empty() {
        return NONE.to_owned();
    }
    let passed = gates.iter().filter(|gate| has_condition(pod, text(gate, "/conditionType")));
    format!("{}/{}", passed.count(), gates.len())
}

/// Whether the status condition with this type is true.
fn has_condition(pod: &Value, condition_type: impl AsRef<str>) -> bool {
    condition(pod, condition_type).is_some_and(Value::is_true)
}

/// Whether an init container keeps running beside the pod's containers.
fn is_sidecar(spec: &Value) -> bool {
    text(spec, "/restartPolicy") == "Always"
}

/// The states of a pod's containers, summarized as in `kubectl get pods`.
struct Summary {
    /// How many containers and sidecars are ready.
    ready: usize,
    /// How many containers and sidecars the pod has.
    total: usize,
    restarts: i64,
    /// `None` if no container was restarted.
    last_restart: Option<Timestamp>,
    /// The STATUS column: `Running`, `Init:0/2`, `CrashLoopBackOff`.
    reason: String,
}

impl Summary {
    fn of(pod: &Value) -> Summary {
        let reason = text_or(pod, "/status/reason", text(pod, "/status/phase"));
        let mut summary = Summary {
            ready: 0,
            total: list(pod, "/spec/containers").len(),
            restarts: 0,
            last_restart: None,
            reason: reason.to_owned(),
        };
        if is_scheduling_gated(pod) {
            "SchedulingGated".clone_into(&mut summary.reason);
        }
        let waits_for_init_container = summary.add_init_containers(pod);
        // A sidecar that restarts counts as not done, but the containers are running already.
        let was_initialized = has_condition(pod, PodConditionType::Initialized);
        if !waits_for_init_container || was_initialized {
            summary.add_containers(pod);
        }
        summary.mark_terminating(pod);
        summary
    }

    /// Adds the init containers, including sidecars. Returns whether one of them is not done, so
    /// that those after it wait.
    fn add_init_containers(&mut self, pod: &Value) -> bool {
        let specs = list(pod, "/spec/initContainers");
        let sidecars: Vec<&str> =
            specs.iter().filter(|spec| is_sidecar(spec)).map(|spec| text(spec, "/name")).collect();
        self.total += sidecars.len();
        let mut found_unfinished = false;
        for (index, container) in list(pod, "/status/initContainerStatuses").iter().enumerate() {
            let is_sidecar = sidecars.contains(&text(container, "/name"));
            let has_started = !found_unfinished || is_sidecar;
            if has_started {
                self.count_restarts(container);
            }
            if is_sidecar && flag(container, "/ready") {
                self.ready += 1;
            }
            let terminated =
                container.pointer("/state/terminated").filter(|state| state.is_object());
            let is_done = terminated.is_some_and(|state| integer(state, "/exitCode") == 0)
                || (is_sidecar && flag(container, "/started"));
            if is_done || found_unfinished {
                continue;
            }
            found_unfinished = true;
            let waiting = text(container, "/state/waiting/reason");
            self.reason = if let Some(state) = terminated {
                format!("Init:{}", termination_reason(state))
            } else if !waiting.is_empty() && waiting != "PodInitializing" {
                format!("Init:{waiting}")
            } else {
                format!("Init:{index}/{}", specs.len())
            };
        }
        found_unfinished
    }

    fn add_containers(&mut self, pod: &Value) {
        // Restarts of completed init containers are not counted, unless there are sidecars, too.
        if !list(pod, "/spec/initContainers").iter().any(is_sidecar) {
            self.restarts = 0;
            self.last_restart = None;
        }
        let mut has_running = false;
        // From the last to the first, so that the reason of the first one remains.
        for container in list(pod, "/status/containerStatuses").iter().rev() {
            self.count_restarts(container);
            let waiting = text(container, "/state/waiting/reason");
            let ready = flag(container, "/ready");
            if !waiting.is_empty() {
                waiting.clone_into(&mut self.reason);
            } else if let Some(state) =
                container.pointer("/state/terminated").filter(|state| state.is_object())
            {
                self.reason = termination_reason(state);
            } else if ready && container.pointer("/state/running").is_some_and(Value::is_object) {
                has_running = true;
                self.ready += 1;
            }
        }
        if self.reason == "Completed" && has_running {
            let is_ready = has_condition(pod, PodConditionType::Ready);
            self.reason = if is_ready { "Running" } else { "NotReady" }.to_owned();
        }
    }

    fn count_restarts(&mut self, container: &Value) {
        self.restarts += integer(container, "/restartCount");
        let finished = text(container, "/lastState/terminated/finishedAt").parse().ok();
        self.last_restart = self.last_restart.max(finished);
    }

    /// Replaces the reason if the pod is being deleted.
    fn mark_terminating(&mut self, pod: &Value) {
        if text(pod, "/metadata/deletionTimestamp").is_empty() {
            return;
        }
        if text(pod, "/status/reason") == "NodeLost" {
            "Unknown".clone_into(&mut self.reason);
        } else if !PodPhase::of_json(pod).is_finished() {
            "Terminating".clone_into(&mut self.reason);
        }
    }

    /// The RESTARTS column: `3 (5m ago)`.
    fn format_restarts(&self, now: Timestamp) -> String {
        match self.last_restart {
            Some(at) if self.restarts > 0 => {
                let ago = span(now.as_second() - at.as_second());
                format!("{} ({ago} ago)", self.restarts)
            }
            _ => self.restarts.to_string(),
        }
    }
}

fn is_scheduling_gated(pod: &Value) -> bool {
    condition(pod, PodConditionType::Scheduled)
        .is_some_and(|condition| condition.reason() == "SchedulingGated")
}

/// Why a container terminated: the reason, the signal or the exit code.
fn termination_reason(state: &Value) -> String {
    let reason = text(state, "/reason");
    let signal = integer(state, "/signal");
    if !reason.is_empty() {
        reason.to_owned()
    } else if signal != 0 {
        format!("Signal:{signal}")
    } else {
        format!("ExitCode:{}", integer(state, "/exitCode"))
    }
}
