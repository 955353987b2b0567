//! Accessors for the state of a pod: phase, conditions, availability, node and address.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use pontoon_model::names::ANNOTATION_RESTART;
use pontoon_model::resource;

use crate::key::Key;

pub fn key(pod: &Pod) -> Key {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    Key::new(resource::PODS, pod.metadata.namespace.as_deref(), name)
}

/// The phase of the pod; by default Pending.
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or("Pending")
}

/// Whether all containers of the pod have terminated for good.
pub fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the pod was deleted, but still exists: its node has to stop it first.
pub fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Whether the pod counts as a replica of its workload.
pub fn is_active(pod: &Pod) -> bool {
    !is_finished(pod) && !is_terminating(pod)
}

/// Whether the pod has ended, and its restart policy as in Swarm says that no other one follows.
/// One that its node has evicted is replaced all the same.
pub fn has_ended_for_good(pod: &Pod) -> bool {
    let annotations = pod.metadata.annotations.as_ref();
    let has_policy = annotations.is_some_and(|all| all.contains_key(ANNOTATION_RESTART));
    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    has_policy && is_finished(pod) && !is_terminating(pod) && reason != Some("Evicted")
}

/// Whether the pod counts as one of its workload's, or has done its work.
pub fn keeps_its_place(pod: &Pod) -> bool {
    is_active(pod) || has_ended_for_good(pod)
}

/// Whether containers of the pod may still run. A terminating pod with a grace period of 0 has
/// none: its node has stopped them, or was lost.
pub fn may_run(pod: &Pod) -> bool {
    let is_gone = is_terminating(pod) && pod.metadata.deletion_grace_period_seconds == Some(0);
    !is_finished(pod) && !is_gone
}

/// The condition of the pod with this type.
pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|c| c.type_ == type_)
}

/// Whether the pod has this condition, and its status is True.
pub fn has_true_condition(pod: &Pod, type_: &str) -> bool {
    condition(pod, type_).is_some_and(|c| c.status == "True")
}

pub fn is_ready(pod: &Pod) -> bool {
    has_true_condition(pod, "Ready")
}

/// The name of the node that the pod is bound to.
pub fn node(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|n| !n.is_empty())
}

/// When the pod became ready; `None` if it is not ready.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let ready = condition(pod, "Ready").filter(|c| c.status == "True")?;
    ready.last_transition_time.as_ref().map(|t| t.0)
}

/// The time until a ready pod has been ready for `min_ready_seconds`, which makes it available. It
/// is zero for an available pod, and `None` for one that is not ready.
pub fn available_in(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> Option<SignedDuration> {
    if !is_ready(pod) {
        return None;
    }
    if min_ready_seconds <= 0 {
        return Some(SignedDuration::ZERO);
    }
    let ready_for = crate::time::age(ready_since(pod)?, now);
    let left = SignedDuration::from_secs(i64::from(min_ready_seconds)) - ready_for;
    Some(left.max(SignedDuration::ZERO))
}

/// Whether the pod has been ready for `min_ready_seconds`.
pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    available_in(pod, min_ready_seconds, now).is_some_and(|left| left.is_zero())
}

/// The highest restart count of the pod's containers.
pub fn restarts(pod: &Pod) -> i32 {
    let statuses = pod.status.iter().flat_map(|s| s.container_statuses.iter().flatten());
    statuses.map(|s| s.restart_count).max().unwrap_or(0)
}

/// The IP address of the pod.
pub fn address(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.pod_ip.as_deref().filter(|ip| !ip.is_empty())
}
