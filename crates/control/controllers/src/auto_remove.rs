//! Deletes the pods of `docker run --rm` soon after they have ended.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, Key, time};
use pontoon_model::names::ANNOTATION_AUTO_REMOVE;
use pontoon_model::pod_state::PodExt;
use pontoon_model::task_runs;

use crate::plan::Plan;
use crate::replica_set::delete_pod;

/// How long a pod stays after its end, so that `docker wait` and the events still find its exit
/// code.
const DELAY: SignedDuration = SignedDuration::from_secs(10);

/// The changed pod, if it has ended and is to be removed.
pub(crate) fn keys(change: &CacheChange, _cache: &Cache) -> Vec<Key> {
    let pod = change.new.as_ref().and_then(|entry| entry.get::<Pod>());
    pod.is_some_and(|pod| must_be_removed(pod)).then(|| change.key.clone()).into_iter().collect()
}

/// Whether the pod has ended and is to be removed. Pods with a controller are left to it.
fn must_be_removed(pod: &Pod) -> bool {
    let annotations = pod.metadata.annotations.as_ref();
    let has_controller =
        pod.metadata.owner_references.iter().flatten().any(|owner| owner.controller == Some(true));
    annotations.and_then(|all| all.get(ANNOTATION_AUTO_REMOVE)).is_some_and(|value| value == "true")
        && !has_controller
        && pod.is_finished()
        && !pod.is_terminating()
}

/// Deletes the pod [`DELAY`] after it has ended.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let pod = cache.get::<Pod>(key.namespace.as_deref(), &key.name);
    let Some(pod) = pod.filter(|pod| must_be_removed(pod)) else { return plan };
    // If no container of the pod has run, no client waits for an exit code.
    let ended = task_runs::ended(pod).pop().and_then(|run| run.end.finished_at);
    let left = ended.map_or(SignedDuration::ZERO, |at| DELAY - time::age(at.0, now));
    if left.is_positive() {
        // The clock of the node may be ahead.
        plan.requeue_in(left.min(DELAY).unsigned_abs());
    } else {
        plan.push(delete_pod(pod));
    }
    plan
}
