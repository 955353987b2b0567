//! When a pod becomes available: after it has been ready for its workload's `minReadySeconds`.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::time;
use pontoon_model::pod_state::PodExt;

/// The time until a ready pod is available. It is zero for an available pod, and `None` for a pod
/// that is not ready.
pub(crate) fn available_in(
    pod: &Pod,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Option<SignedDuration> {
    if !pod.is_ready() {
        return None;
    }
    if min_ready_seconds <= 0 {
        return Some(SignedDuration::ZERO);
    }

    let ready_for = time::age(pod.ready_since()?, now);
    let left = SignedDuration::from_secs(i64::from(min_ready_seconds)) - ready_for;
    Some(left.max(SignedDuration::ZERO))
}

/// Whether the pod has been ready for `min_ready_seconds`.
pub(crate) fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    available_in(pod, min_ready_seconds, now).is_some_and(|left| left.is_zero())
}
