//! One-off tasks: the pods of `pontoon exec --new`, which run one command for one client.
//!
//! The node starts the command only when the client attaches, and stops it when the client
//! disconnects. The client also renews a lease, without which the leader deletes the pod.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::names::ANNOTATION_ONE_OFF_UNTIL;

/// `POST NAMESPACE/SERVICE` after it creates a task. `PUT NAMESPACE/POD` renews the task's lease,
/// and `DELETE` removes the task.
pub const TASKS_PATH: &str = "/tasks/";
/// How long a task stays after the last renewal.
pub const LEASE: Duration = Duration::from_secs(120);
/// The reason for which a task's container waits when all but its client is there.
pub const REASON_AWAITS_CLIENT: &str = "AwaitsClient";

/// The body of the request for a task.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OneOffCommand {
    pub command: Vec<String>,
    pub stdin: bool,
    pub tty: bool,
}

/// The end of a one-off task's lease; `None` for other pods.
#[must_use]
pub fn leased_until(pod: &Pod) -> Option<Timestamp> {
    pod.metadata.annotations.as_ref()?.get(ANNOTATION_ONE_OFF_UNTIL)?.parse().ok()
}

#[must_use]
pub fn is_one_off(pod: &Pod) -> bool {
    leased_until(pod).is_some()
}

/// The value of [`ANNOTATION_ONE_OFF_UNTIL`] for a lease that begins now.
#[must_use]
pub fn lease_from(now: Timestamp) -> String {
    format!("{:.0}", now.checked_add(LEASE).unwrap_or(now))
}
