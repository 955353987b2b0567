//! The causes of pods and their containers.

use pontoon_model::pod_state::NODE_NOT_READY;
use pontoon_model::waiting_reason::WaitingReason;

use crate::words::{self, because, clause, sentence};

/// An unnamed text is the message of the pod's status or of an event, and may be empty.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum PodCause {
    Evicted(String),
    Failed(String),
    NodeLost {
        node: String,
        message: String,
    },
    Stopping,
    AwaitsFinalizer {
        finalizer: String,
    },
    StopUnconfirmed,
    AwaitsScheduler,
    Gated(String),
    /// No node has room yet, but the scheduler evicts pods from this one.
    Preempting {
        node: String,
        message: String,
    },
    /// The amounts are the pod's requests of the resources that nodes lack.
    Unschedulable {
        message: String,
        cpu_millis: Option<i64>,
        memory_bytes: Option<i64>,
    },
    MountFailed(String),
    SandboxFailed(String),
    AwaitsInitContainer {
        container: String,
    },
    AwaitsReadinessGate {
        gate: String,
    },
    Starting {
        node: String,
    },
    /// The cause of the container with this name.
    Container(String, ContainerCause),
}

#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum ContainerCause {
    NoImage {
        image: String,
        reason: WaitingReason,
        message: String,
    },
    CannotStart {
        reason: WaitingReason,
        message: String,
    },
    /// `exit` is the last of so many. A container that backs off waits for its next restart.
    Exited {
        exit: Exit,
        times: i64,
        is_backing_off: bool,
    },
    /// The node restarts it. The text is the probe's.
    LivenessFailed(String),
    /// With the text of the failed probe, if an event has it.
    NotReady(Option<String>),
}

/// How a run of a container has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    pub kind: ExitKind,
    pub code: i32,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitKind {
    /// The kernel has killed it. Without a limit of its own, the node lacked memory.
    OutOfMemory { limit_bytes: Option<i64> },
    /// Its program could not be executed.
    NotStarted,
    /// Docker's health check has failed.
    Unhealthy,
    /// Its program has exited.
    Plain,
}

impl PodCause {
    /// The word that `kubectl` shows for an obstacle. `None` if the cause passes by itself, or the
    /// pod's phase says it all.
    pub fn kubernetes_reason(&self) -> Option<&str> {
        Some(match self {
            Self::Unschedulable { .. } | Self::Preempting { .. } => "Unschedulable",
            Self::NodeLost { .. } => NODE_NOT_READY,
            Self::Gated(_) => "SchedulingGated",
            Self::MountFailed(_) => "FailedMount",
            Self::SandboxFailed(_) => "FailedCreatePodSandBox",
            Self::Container(_, cause) => match cause {
                ContainerCause::NoImage { reason, .. }
                | ContainerCause::CannotStart { reason, .. } => reason.as_str(),
                ContainerCause::LivenessFailed(_) | ContainerCause::NotReady(Some(_)) => {
                    "Unhealthy"
                }
                ContainerCause::Exited { is_backing_off: true, .. } => "CrashLoopBackOff",
                ContainerCause::Exited { .. } | ContainerCause::NotReady(None) => return None,
            },
            _ => return None,
        })
    }

    pub(super) fn sentence(&self, is_task: bool) -> String {
        let noun = if is_task { "task" } else { "pod" };
        match self {
            Self::Evicted(why) => format!("The {noun} was evicted{}", because(why)),
            Self::Failed(why) => format!("The {noun} has failed{}", because(why)),
            Self::NodeLost { node, message } => {
                format!("Node {node} is not responding{}", because(message))
            }
            Self::Stopping => format!("The {noun} is being stopped"),
            Self::AwaitsFinalizer { finalizer } => {
                format!("The deleted {noun} is waiting for the finalizer {finalizer}")
            }
            Self::StopUnconfirmed => {
                format!("The node has not confirmed that the deleted {noun} has stopped")
            }
            Self::AwaitsScheduler => format!("The {noun} is waiting to be scheduled"),
            Self::Gated(_) => format!("The {noun} is waiting for its scheduling gates"),
            Self::Preempting { node, .. } => {
                format!("Lower-priority pods are being evicted from node {node}")
            }
            Self::Unschedulable { message, cpu_millis, memory_bytes } => {
                let memory = memory_bytes.map(|bytes| format!("{} of memory", words::bytes(bytes)));
                let amounts = Vec::from_iter(cpu_millis.map(words::cpu).into_iter().chain(memory));
                no_node(message, &amounts.join(" and "), is_task)
            }
            Self::MountFailed(why) => format!("A volume cannot be mounted{}", because(why)),
            Self::SandboxFailed(why) => format!("The {noun} cannot be set up{}", because(why)),
            Self::AwaitsInitContainer { container } => {
                format!("The init container {container} has not finished")
            }
            Self::AwaitsReadinessGate { gate } => {
                format!("The {noun} is waiting for its readiness gate {gate}")
            }
            Self::Starting { node } => format!("The {noun} is starting on node {node}"),
            Self::Container(name, cause) => cause.sentence(name, is_task),
        }
    }
}

fn no_node(message: &str, amounts: &str, is_task: bool) -> String {
    match (is_task, amounts.is_empty()) {
        (true, true) => sentence(message),
        (true, false) => format!("{}: each replica reserves {amounts}", sentence(message)),
        (false, false) => format!("No node has enough capacity: each pod requests {amounts}"),
        (false, true) => {
            let reasons = message.split_once("available: ").map_or(message, |(_, rest)| rest);
            let reasons = reasons.split_once(" preemption:").map_or(reasons, |(first, _)| first);
            format!("No node can run the pod: {}", clause(reasons))
        }
    }
}

impl ContainerCause {
    fn sentence(&self, name: &str, is_task: bool) -> String {
        let subject = if is_task { "The task".to_owned() } else { format!("Container {name}") };
        let not_started = |why: &str| match is_task {
            true => format!("The task was rejected: {}", clause(why)),
            false => format!("{subject} cannot start: {}", clause(why)),
        };
        match self {
            Self::NoImage { image, reason, message } => {
                let why = no_image(image, message_or(message, reason));
                if is_task { not_started(&why) } else { why }
            }
            Self::CannotStart { reason, message } => not_started(message_or(message, reason)),
            Self::Exited { exit: Exit { kind, code, message }, times, .. } => match kind {
                ExitKind::OutOfMemory { limit_bytes: Some(limit) } => {
                    let limit = words::bytes(*limit);
                    format!("{subject} was killed for exceeding its memory limit of {limit}")
                }
                ExitKind::OutOfMemory { limit_bytes: None } => {
                    format!("{subject} was killed because its node ran out of memory")
                }
                ExitKind::NotStarted => not_started(message),
                ExitKind::Unhealthy if *times > 1 => {
                    format!("{subject} was stopped {times} times because it was unhealthy")
                }
                ExitKind::Unhealthy => format!("{subject} was stopped as unhealthy"),
                ExitKind::Plain if *times > 1 => {
                    format!("{subject} has exited {times} times, most recently with code {code}")
                }
                ExitKind::Plain => format!("{subject} exited with code {code}"),
            },
            Self::LivenessFailed(probe) => format!("{subject} is restarted{}", because(probe)),
            Self::NotReady(Some(probe)) => format!("{subject} is not ready{}", because(probe)),
            Self::NotReady(None) => format!("{subject} is running, but is not ready"),
        }
    }
}

fn message_or<'t>(message: &'t str, reason: &'t WaitingReason) -> &'t str {
    if message.is_empty() { reason.as_str() } else { message }
}

/// The node's message about an image, without the parts that repeat the image's name.
fn no_image(image: &str, message: &str) -> String {
    let why = message.strip_prefix(&format!("Back-off pulling image \"{image}\": "));
    let why = clause(why.unwrap_or(message));
    if why.contains(" has no image `") {
        return format!("The registry has no image {image}");
    }
    if why.starts_with(&format!("image `{image}` ")) {
        return format!("The {}", why.replacen('`', "", 2));
    }

    let reason = why.strip_prefix("cannot pull `").and_then(|rest| rest.split_once("`: "));
    let why = reason.map_or(why.as_str(), |(_, reason)| reason);
    format!("The image {image} cannot be pulled: {why}")
}
