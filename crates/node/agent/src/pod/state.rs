//! The state of a pod on this node. Fields without `serde(skip)` are in the pod record and survive
//! a restart of the daemon.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ContainerPort;
use pontoon_agent_network::InterfaceNames;
use pontoon_agent_network::NodeIpv6;
use pontoon_agent_state::StartFailure;
use pontoon_backoff::Schedule;
use pontoon_model::task_runs::REASON_UNHEALTHY;
use serde::{Deserialize, Serialize};

use crate::images::LocalImage;

/// kubelet's back-off for restarts and image pulls.
pub(crate) const KUBELET_BACKOFF: Schedule =
    Schedule::new(Duration::from_secs(10), Duration::from_secs(300));
/// First and longest back-off after a failure to create or remove a sandbox.
pub(crate) const SANDBOX_BACKOFF: Schedule =
    Schedule::new(Duration::from_secs(1), Duration::from_secs(60));
/// A container that ran for this long resets its back-off.
const STABLE_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// The exit of a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ContainerExit {
    pub container_id: String,
    /// The exit code: 0 to 255, or 128 plus the signal that killed it.
    pub code: i32,
    pub signal: Option<i32>,
    /// `Completed`, `Error`, `OOMKilled`, `ContainerStatusUnknown`, or a reason of a Docker service
    /// ([`pontoon_model::task_runs`]).
    pub reason: String,
    pub message: Option<String>,
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
}

/// The node has stopped the container, so its exit code doesn't say that its work is done.
pub(crate) const REASON_INTERRUPTED: &str = "Interrupted";

impl ContainerExit {
    pub(crate) fn succeeded(&self) -> bool {
        self.code == 0 && ![REASON_UNHEALTHY, REASON_INTERRUPTED].contains(&self.reason.as_str())
    }

    /// Whether the run was long enough to reset the restart back-off.
    fn was_stable(&self) -> bool {
        self.started_at.is_some_and(|start| self.finished_at.duration_since(start) >= STABLE_AFTER)
    }
}

/// Why a container is waiting.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Wait {
    /// Why the last start failed, such as `CreateContainerConfigError`; empty if none has failed.
    pub reason: String,
    pub message: Option<String>,
    /// When to try again.
    pub retry_at: Option<Timestamp>,
}

/// The state of a container's current run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ContainerRun {
    Waiting(Wait),
    Running { container_id: String, started_at: Timestamp },
    Exited(ContainerExit),
}

/// The state of a container's image. It is determined again after a restart of the daemon.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum ImageState {
    /// The pull policy has not been applied yet.
    #[default]
    Unknown,
    Pulling,
    Ready,
    Failed {
        failed_at: Timestamp,
        retry_at: Timestamp,
        /// Such as `ErrImagePull`.
        reason: &'static str,
        message: String,
    },
}

/// The state of one container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TrackedContainer {
    pub run: ContainerRun,
    /// The exit of the previous run.
    pub previous: Option<ContainerExit>,
    /// The number of restarts, which is also the number of the current run, counted from 0.
    pub restarts: u32,
    /// How many of `restarts` don't count against the restart policy's limit.
    #[serde(default)]
    pub uncounted_restarts: u32,
    /// The number of successive exits without a long run, for the restart back-off.
    pub crashes: u32,
    pub image_id: String,
    /// Whether the sandbox of its last run is lost. An init container must run again then.
    pub lost: bool,
    /// Whether the container has started once in this sandbox. The containers after a sidecar need
    /// not wait for another start of the sidecar.
    #[serde(rename = "passed")]
    pub has_started_in_sandbox: bool,
    #[serde(skip)]
    pub image: ImageState,
    /// The number of successive failed pulls, for their back-off.
    #[serde(skip)]
    pub image_failures: u32,
    /// The number of successive failed starts, for their back-off.
    #[serde(skip)]
    pub start_failures: u32,
    /// The cause of the last failed start, which the pod's status has only as a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_failure: Option<StartFailure>,
    /// Whether the startup probe has succeeded, or there is none and the postStart hook has
    /// finished.
    pub started: bool,
    /// Whether the readiness probe has succeeded, or there is none.
    pub ready: bool,
    /// Whether Docker's health check has not succeeded yet, or has failed.
    #[serde(default)]
    pub is_unhealthy: bool,
    /// When it became unhealthy, if it was healthy earlier in this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy_since: Option<Timestamp>,
    /// When the container was restarted, if its restart policy counts restarts within a window.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarted_at: Vec<Timestamp>,
    /// Why the container must be killed and restarted: a failed probe or hook, or a changed image.
    #[serde(skip)]
    pub kill_reason: Option<String>,
    /// When to act on `kill_reason`, if not at once.
    #[serde(skip)]
    pub kill_at: Option<Timestamp>,
    /// The grace period of the failed probe, if the probe has its own.
    #[serde(skip)]
    pub probe_grace: Option<Duration>,
    /// Whether the node needs the next run at once, whatever the restart policy says.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarts_at_once: bool,
    /// Whether the container is being stopped.
    #[serde(skip)]
    pub stopping: bool,
}

impl Default for TrackedContainer {
    fn default() -> Self {
        Self {
            run: ContainerRun::Waiting(Wait::default()),
            previous: None,
            restarts: 0,
            uncounted_restarts: 0,
            crashes: 0,
            image_id: String::new(),
            lost: false,
            has_started_in_sandbox: false,
            image: ImageState::Unknown,
            image_failures: 0,
            start_failures: 0,
            start_failure: None,
            started: false,
            ready: false,
            is_unhealthy: false,
            unhealthy_since: None,
            restarted_at: Vec::new(),
            kill_reason: None,
            kill_at: None,
            probe_grace: None,
            restarts_at_once: false,
            stopping: false,
        }
    }
}

impl TrackedContainer {
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.run, ContainerRun::Running { .. })
    }

    /// The exit of the current run, if it has ended.
    pub(crate) fn exit(&self) -> Option<&ContainerExit> {
        match &self.run {
            ContainerRun::Exited(exit) => Some(exit),
            _ => None,
        }
    }

    /// Records the container's exit.
    pub(crate) fn set_exited(&mut self, exit: ContainerExit) {
        self.crashes = if exit.was_stable() { 1 } else { self.crashes.saturating_add(1) };
        self.run = ContainerRun::Exited(exit);
        self.image = ImageState::Unknown;
        self.started = false;
        self.ready = false;
        self.is_unhealthy = false;
        self.unhealthy_since = None;
        self.kill_reason = None;
        self.kill_at = None;
        self.probe_grace = None;
        self.stopping = false;
    }

    /// Kubernetes' delay before the next restart: zero the first time, then 10 s, doubling up to
    /// 5 min. A run of 10 min resets this.
    pub(crate) fn restart_delay(&self) -> Duration {
        match self.crashes {
            0 | 1 => Duration::ZERO,
            crashes => KUBELET_BACKOFF.delay(crashes - 2),
        }
    }

    /// Records that the container is running.
    pub(crate) fn set_running(&mut self, container_id: String, started_at: Timestamp) {
        self.run = ContainerRun::Running { container_id, started_at };
        self.lost = false;
        self.start_failures = 0;
        self.image_failures = 0;
    }

    /// Prepares the next run: the last exit becomes the previous one.
    pub(crate) fn next_run(&mut self) {
        if let ContainerRun::Exited(exit) = &self.run {
            self.previous = Some(exit.clone());
            self.restarts_at_once = false;
            self.restarts = self.restarts.saturating_add(1);
            self.run = ContainerRun::Waiting(Wait::default());
        }
    }
}

/// The moment `wait` after `at`.
pub(crate) fn after(at: Timestamp, wait: Duration) -> Timestamp {
    SignedDuration::try_from(wait)
        .ok()
        .and_then(|wait| at.checked_add(wait).ok())
        .unwrap_or(Timestamp::MAX)
}

/// The state of the pod's sandbox.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum SandboxState {
    /// There is no sandbox.
    #[default]
    Absent,
    Failed {
        retry_at: Timestamp,
    },
    Ready,
}

/// A request to stop a pod.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StopRequest {
    /// The grace period of its containers.
    pub grace: Duration,
    /// Whether to remove the pod, or only its containers because it failed and its object stays.
    pub delete: bool,
}

/// Why a pod failed, for its status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PodFailure {
    pub reason: String,
    pub message: String,
}

/// Why a change of the pod's resources is not in force yet, for the conditions in its status.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PendingChange {
    /// `PodResizePending` if the node has no room, else `PodResizeInProgress`.
    pub condition: &'static str,
    /// Such as `Deferred`; empty while the change is carried out.
    pub reason: &'static str,
    pub message: String,
}

/// The IPv6 addresses of a pod and of its node. A pod whose sandbox is older than dual stack has
/// neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PodIpv6 {
    pub pod: Option<Ipv6Addr>,
    pub host: Option<Ipv6Addr>,
}

impl PodIpv6 {
    /// Those of a new sandbox with this address.
    pub(crate) fn new(node: Option<NodeIpv6>, address: Option<Ipv4Addr>) -> Self {
        let pod = node.zip(address).map(|(node, address)| node.prefix.address(address));
        Self { pod, host: node.and_then(|node| node.host) }
    }

    /// The addresses in `status.hostIPs`.
    pub(crate) fn host_ips(self, ipv4: &str) -> Vec<String> {
        [ipv4.to_owned()].into_iter().chain(self.host.map(|ip| ip.to_string())).collect()
    }

    /// Those in `status.podIPs`, unless the pod has `hostNetwork`.
    pub(crate) fn pod_ips(self, ipv4: Option<Ipv4Addr>) -> Vec<String> {
        ipv4.iter().map(ToString::to_string).chain(self.pod.map(|ip| ip.to_string())).collect()
    }
}

/// The state of a pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PodState {
    /// The containers by name, also init containers. Those that have not started may be missing.
    pub containers: BTreeMap<String, TrackedContainer>,
    /// The pod's address. `None` with `hostNetwork`, and before the first sandbox.
    pub ip: Option<Ipv4Addr>,
    #[serde(default)]
    pub ipv6: PodIpv6,
    /// When this node began to create the pod's first sandbox.
    pub start_time: Option<Timestamp>,
    /// Set if the pod has failed as a whole, for example because it was evicted.
    pub failure: Option<PodFailure>,
    /// The names of its interfaces in additional networks.
    #[serde(default, skip_serializing_if = "InterfaceNames::is_empty")]
    pub interfaces: InterfaceNames,
    /// The images of containers by their names, and those of volumes.
    #[serde(default)]
    pub images: BTreeMap<String, LocalImage>,
    /// The host ports of a task that are not in its spec; see [`pontoon_model::task_ports`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_ports: Vec<ContainerPort>,
    /// Whether the node has neither admitted nor rejected the pod yet.
    #[serde(skip)]
    pub awaits_admission: bool,
    /// Whether the pod may hold an address of the node's range, which must be released. `ip` stays
    /// set afterwards, for the status.
    #[serde(skip)]
    pub holds_address: bool,
    #[serde(skip)]
    pub sandbox: SandboxState,
    /// The number of successive failures to create a sandbox, for their back-off.
    #[serde(skip)]
    pub sandbox_failures: u32,
    /// Set when the pod must be stopped.
    #[serde(skip)]
    pub stop: Option<StopRequest>,
    /// The deadline for its containers while the machine shuts down.
    #[serde(skip)]
    pub shutdown: Option<Timestamp>,
    #[serde(skip)]
    pub resize: Option<PendingChange>,
}

impl PodState {
    /// The state of a container. If it is not in `containers`, the state of a new container.
    pub(crate) fn container(&self, name: &str) -> TrackedContainer {
        self.containers.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn container_mut(&mut self, name: &str) -> &mut TrackedContainer {
        self.containers.entry(name.to_owned()).or_default()
    }

    /// Whether the pod is only waiting for images, and no container has run. It needs no record
    /// then: a restarted daemon can start it from the beginning.
    pub(crate) fn is_starting(&self) -> bool {
        let is_waiting = |container_state: &TrackedContainer| {
            matches!(container_state.run, ContainerRun::Waiting(_))
        };
        let is_pulling =
            |container_state: &TrackedContainer| container_state.image == ImageState::Pulling;
        self.containers.values().all(is_waiting) && self.containers.values().any(is_pulling)
    }

    /// When to try again to create the sandbox: later after each failure.
    pub(crate) fn delay_sandbox(&mut self, now: Timestamp) -> Timestamp {
        let pause = SANDBOX_BACKOFF.delay(self.sandbox_failures);
        self.sandbox_failures = self.sandbox_failures.saturating_add(1);
        after(now, pause)
    }

    /// Records that the sandbox was lost, and with it all running containers.
    pub(crate) fn sandbox_lost(&mut self, now: Timestamp) {
        self.sandbox = SandboxState::Absent;
        for container_state in self.containers.values_mut() {
            container_state.lost = true;
            container_state.has_started_in_sandbox = false;
            if let ContainerRun::Running { container_id, started_at } = &container_state.run {
                let exit = ContainerExit {
                    container_id: container_id.clone(),
                    code: 137,
                    signal: None,
                    reason: "ContainerStatusUnknown".to_owned(),
                    message: Some("The container was lost with its sandbox".to_owned()),
                    started_at: Some(*started_at),
                    finished_at: now,
                };
                container_state.set_exited(exit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failed run from one second to another.
    fn exit(start: i64, end: i64) -> ContainerExit {
        ContainerExit {
            container_id: "c".into(),
            code: 1,
            signal: None,
            reason: "Error".into(),
            message: None,
            started_at: Timestamp::from_second(start).ok(),
            finished_at: Timestamp::from_second(end).unwrap(),
        }
    }

    #[test]
    fn the_restart_back_off_doubles_from_ten_seconds_to_five_minutes() {
        let mut state = TrackedContainer::default();
        let delays: Vec<u64> = (0..9)
            .map(|_| {
                state.set_exited(exit(0, 1));
                let delay = state.restart_delay().as_secs();
                state.next_run();
                delay
            })
            .collect();
        assert_eq!(delays, [0, 10, 20, 40, 80, 160, 300, 300, 300]);
        assert_eq!(state.restarts, 9);
    }

    #[test]
    fn a_run_of_ten_minutes_resets_the_back_off() {
        let mut state = TrackedContainer { crashes: 6, ..TrackedContainer::default() };
        state.set_exited(exit(0, 600));
        assert_eq!(state.restart_delay(), Duration::ZERO);
        state.set_exited(exit(0, 599));
        assert_eq!(state.restart_delay(), Duration::from_secs(10));
    }

    #[test]
    fn a_pod_is_starting_until_a_container_has_run() {
        let mut state = PodState::default();
        assert!(!state.is_starting());
        state.container_mut("a").image = ImageState::Pulling;
        state.container_mut("b");
        assert!(state.is_starting());
        state.container_mut("b").set_running("id".into(), Timestamp::UNIX_EPOCH);
        assert!(!state.is_starting(), "the next daemon needs the record of a running container");
    }

    #[test]
    fn containers_exit_when_their_sandbox_is_lost() {
        let mut state = PodState::default();
        state.container_mut("a").set_running("id".into(), Timestamp::UNIX_EPOCH);
        state.sandbox_lost(Timestamp::from_second(5).unwrap());
        let container_state = state.container("a");
        assert_eq!(container_state.exit().map(|exit| exit.code), Some(137));
        assert!(container_state.lost);
    }
}
