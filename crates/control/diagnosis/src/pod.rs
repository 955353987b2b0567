//! Why a pod is not fine: it has failed, has no node, or does not get ready there.

mod container;
#[cfg(test)]
mod tests;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodSpec};
use pontoon_cache::Key;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::{LABEL_BACKUP_CLONE, LABEL_DOCKER_SERVICE};
use pontoon_model::one_off::is_one_off;
use pontoon_model::pod_state::{NODE_NOT_READY, PodConditionType, PodExt, PodPhase};
use pontoon_model::resource::{EVENTS, PODS};
use pontoon_scheduler::{NoRoom, Resources};

use crate::cause::{Cause, PodCause};
use crate::clock::{Clock, LONG_SECONDS};
use crate::finding::{Finding, Show, State};
use crate::warnings::{Topic, Warning, Warnings};
use crate::words::{quote, seconds, text};
pub use container::memory_limit;

/// How long a new pod may wait for a node, or for what it mounts.
const SETTLING_SECONDS: i64 = 5;
/// How long after its grace period a deleted pod may still exist.
const STOPPING_SECONDS: i64 = 60;

/// A pod with what its causes are read from.
pub struct PodCase<'c> {
    pub pod: &'c Pod,
    pub spec: &'c PodSpec,
    /// Whether it is a task of a Swarm service.
    pub is_task: bool,
    /// The [first failure](Self::first_failure) in the last diagnosis of this task. No event
    /// reports the crashes of tasks, so only the caller can remember when they began.
    pub known_failure: Option<i64>,
    /// When it crashed again after it had recovered. Its events also count the earlier crashes.
    pub relapse: Option<i64>,
    warnings: &'c Warnings,
    clock: &'c Clock,
}

/// A pod's place among those of its app that are not fine. The app takes the cause of the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trouble {
    pub standing: Standing,
    state: State,
    passes: bool,
    order: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    Active,
    /// On a node that does not respond. Others may have taken its place.
    Stranded,
    Finished,
}

impl<'c> PodCase<'c> {
    /// `None` for a pod without a spec.
    pub fn new(pod: &'c Pod, warnings: &'c Warnings, clock: &'c Clock) -> Option<Self> {
        let labels = pod.metadata.labels.as_ref();
        let is_task = labels.is_some_and(|labels| labels.contains_key(LABEL_DOCKER_SERVICE));
        let spec = pod.spec.as_ref()?;
        Some(Self { pod, spec, is_task, known_failure: None, relapse: None, warnings, clock })
    }

    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = match self.pod.phase() {
            // Its client is told what goes wrong.
            _ if is_one_off(self.pod) => Vec::new(),
            PodPhase::Succeeded => Vec::new(),
            PodPhase::Failed => vec![self.failed()],
            _ if self.lost_at().is_some() => vec![self.stranded()],
            _ if self.pod.is_terminating() => vec![self.stopping()],
            _ if self.pod.node_name().is_none() => vec![self.unscheduled()],
            // It never starts, and its backup reports what goes wrong.
            _ if self.is_of_backup() => Vec::new(),
            _ => self.on_node(),
        };
        for finding in &mut findings {
            finding.evidence.pod.clone_from(&self.pod.metadata.name);
        }
        findings
    }

    /// Those of the init containers, and then of the others.
    pub fn statuses(&self) -> Vec<&'c ContainerStatus> {
        let status = self.pod.status.iter();
        let lists = status.flat_map(|all| [&all.init_container_statuses, &all.container_statuses]);
        lists.flatten().flatten().collect()
    }

    /// When the pod's node stopped responding.
    pub fn lost_at(&self) -> Option<i64> {
        let ready = self.pod.ready_condition()?;
        let is_lost = ready.is_false() && ready.reason() == NODE_NOT_READY;
        is_lost.then(|| seconds(&ready.last_transition_time).unwrap_or(0))
    }

    /// When the trouble of the worst finding began: each restart changes the times in the status.
    pub fn first_failure(&self, worst: &Finding) -> Option<i64> {
        self.known_failure.or_else(|| {
            let repeats = matches!(worst.evidence.show, Show::Log | Show::Image);
            let warning = self.warning(Topic::Failure, "").filter(|_| repeats);
            let warned = warning.map(|warning| warning.first);
            let first = warned.into_iter().chain(worst.since).min();
            first.max(self.relapse).filter(|_| worst.is_problem)
        })
    }

    /// When a container last ended.
    pub fn last_end(&self) -> Option<i64> {
        let states = self.statuses().into_iter().flat_map(|it| [&it.state, &it.last_state]);
        states.filter_map(|state| seconds(&state.as_ref()?.terminated.as_ref()?.finished_at)).max()
    }

    /// `None` for a pod that is being stopped, since its app does not wait for it.
    pub fn trouble(&self, worst: &Finding) -> Option<Trouble> {
        // The newest end, or else the oldest pod: its place does not change with each restart.
        let created = self.created().unwrap_or(0);
        let (standing, order) = match (self.pod.is_finished(), self.lost_at()) {
            (true, _) => (Standing::Finished, -worst.since.unwrap_or(0)),
            (false, Some(_)) => (Standing::Stranded, created),
            (false, None) => (Standing::Active, created),
        };

        let counts = standing == Standing::Stranded || !self.pod.is_terminating();
        counts.then_some(Trouble { standing, state: worst.state, passes: !worst.is_problem, order })
    }

    fn is_of_backup(&self) -> bool {
        let labels = self.pod.metadata.labels.as_ref();
        labels.is_some_and(|labels| labels.contains_key(LABEL_BACKUP_CLONE))
    }

    fn created(&self) -> Option<i64> {
        seconds(&self.pod.metadata.creation_timestamp)
    }

    fn node(&self) -> String {
        text(&self.spec.node_name).to_owned()
    }

    fn finding(&self, state: State, show: Show, cause: PodCause) -> Finding {
        Finding::new(state, show, if self.is_task { Cause::Task(cause) } else { Cause::Pod(cause) })
    }

    fn warning(&self, topic: Topic, container: &str) -> Option<&'c Warning> {
        let meta = &self.pod.metadata;
        let key = Key::new(PODS, meta.namespace.as_deref(), text(&meta.name));
        self.warnings.get(&key, text(&meta.uid), topic, container)
    }

    fn not_ready_since(&self) -> Option<i64> {
        let ready = self.pod.ready_condition().filter(|ready| !ready.is_true());
        ready.and_then(|ready| seconds(&ready.last_transition_time)).or(self.created())
    }

    fn failed(&self) -> Finding {
        let status = self.pod.status.as_ref();
        let message = status.map(|status| quote(&status.message)).unwrap_or_default();
        if let Some(exited) = self.failed_container().filter(|_| message.is_empty()) {
            return exited;
        }

        let is_evicted = status.is_some_and(|status| text(&status.reason) == "Evicted");
        let cause = if is_evicted { PodCause::Evicted(message) } else { PodCause::Failed(message) };
        self.finding(State::Failing, Show::Events, cause).since(self.not_ready_since())
    }

    fn stranded(&self) -> Finding {
        let ready = self.pod.ready_condition();
        let message = ready.map(|ready| quote(&ready.message)).unwrap_or_default();
        let cause = PodCause::NodeLost { node: self.node(), message };
        self.finding(State::Unknown, Show::Events, cause).since(self.lost_at()).problem_if(true)
    }

    fn stopping(&self) -> Finding {
        let meta = &self.pod.metadata;
        let deadline = seconds(&meta.deletion_timestamp);
        let grace = meta.deletion_grace_period_seconds.unwrap_or(0);
        let since = deadline.map(|deadline| deadline.saturating_sub(grace));
        let drain = pontoon_model::drain::timeout(self.pod).unwrap_or_default();
        if !self.clock.has_passed(deadline, STOPPING_SECONDS + drain.as_secs().cast_signed()) {
            return self.finding(State::Pending, Show::Events, PodCause::Stopping).since(since);
        }

        let cause = match meta.finalizers.iter().flatten().next() {
            Some(finalizer) => PodCause::AwaitsFinalizer { finalizer: finalizer.clone() },
            None => PodCause::StopUnconfirmed,
        };
        self.finding(State::Warning, Show::Yaml, cause).since(since)
    }

    fn unscheduled(&self) -> Finding {
        let scheduled = self.pod.condition(PodConditionType::Scheduled);
        let refused = scheduled.filter(|condition| condition.is_false());
        let since = refused.and_then(|refused| seconds(&refused.last_transition_time));
        let since = since.or(self.created());
        let message = refused.map(|refused| quote(&refused.message)).unwrap_or_default();
        let nominated = self.pod.status.as_ref().map_or("", |s| text(&s.nominated_node_name));

        let (cause, show, grace_period) = match refused {
            None => (PodCause::AwaitsScheduler, Show::Events, LONG_SECONDS),
            Some(refused) if refused.reason() == "SchedulingGated" => {
                (PodCause::Gated(message), Show::Yaml, LONG_SECONDS)
            }
            Some(_) if !nominated.is_empty() => {
                let node = nominated.to_owned();
                (PodCause::Preempting { node, message }, Show::Events, LONG_SECONDS)
            }
            Some(_) => (self.unschedulable(message), Show::Fit, SETTLING_SECONDS),
        };
        let is_problem = self.clock.has_passed(since, grace_period);
        self.finding(State::Pending, show, cause).since(since).problem_if(is_problem)
    }

    fn unschedulable(&self, message: String) -> PodCause {
        let (no_room, requests) = (NoRoom::of(self.pod), Resources::of_pod(self.spec));
        let lacking = |is_lacking: bool, amount: i64| (is_lacking && amount > 0).then_some(amount);
        PodCause::Unschedulable {
            message,
            cpu_millis: lacking(no_room.cpu, requests.cpu_millis),
            memory_bytes: lacking(no_room.memory, requests.memory_bytes),
        }
    }

    fn on_node(&self) -> Vec<Finding> {
        let statuses = self.statuses().into_iter();
        let mut findings =
            Vec::from_iter(statuses.filter_map(|status| self.of_container(status)).flatten());
        if findings.is_empty() && !self.pod.is_ready() {
            findings.extend(self.without_sandbox());
            findings.push(self.starting());
        }
        findings
    }

    /// As with kubelet, a failure to set up a pod's volumes or network is only an event.
    fn without_sandbox(&self) -> Option<Finding> {
        if self.pod.has_true_condition(PodConditionType::ReadyToStartContainers) {
            return None;
        }

        let warnings = [Topic::Mount, Topic::Sandbox].map(|topic| self.warning(topic, ""));
        let warning = warnings.into_iter().flatten().max_by_key(|warning| warning.last)?;
        let cause = match warning.topic {
            Topic::Mount => PodCause::MountFailed(warning.message.clone()),
            _ => PodCause::SandboxFailed(warning.message.clone()),
        };

        let has_lasted = self.clock.has_passed(Some(warning.first), SETTLING_SECONDS);
        let state = if has_lasted { State::Failing } else { State::Pending };
        Some(self.finding(state, Show::Events, cause).since(Some(warning.first)).read_from(EVENTS))
    }

    fn starting(&self) -> Finding {
        let mut gates = self.spec.readiness_gates.iter().flatten().map(|gate| &gate.condition_type);
        let gate = gates.find(|gate| !self.pod.has_true_condition(gate));
        let is_running = |status: &&ContainerStatus| {
            status.state.as_ref().is_some_and(|state| state.running.is_some())
        };
        let init = self.pod.status.iter().flat_map(|s| s.init_container_statuses.iter().flatten());
        let running_init = init.filter(|status| !status.ready).find(is_running);

        let cause = match (running_init, gate) {
            (Some(init), _) => PodCause::AwaitsInitContainer { container: init.name.clone() },
            (_, Some(gate)) if self.pod.has_true_condition(PodConditionType::ContainersReady) => {
                PodCause::AwaitsReadinessGate { gate: gate.clone() }
            }
            _ => PodCause::Starting { node: self.node() },
        };
        let since = self.not_ready_since();
        let is_long = self.clock.has_passed(since, LONG_SECONDS);
        self.finding(State::Pending, Show::Events, cause).since(since).problem_if(is_long)
    }
}
