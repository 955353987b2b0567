//! Deletes the pods of `docker run --rm` soon after they have ended. The same holds for one-off
//! tasks, which are also deleted when their lease ends.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, Key, time};
use pontoon_model::names::ANNOTATION_AUTO_REMOVE;
use pontoon_model::one_off::{self, LEASE};
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::task_runs;

use crate::plan::Plan;
use crate::replica_set::delete_pod;

/// How long a pod stays after its end, so that `docker wait` and the events still find its exit
/// code.
const DELAY: SignedDuration = SignedDuration::from_secs(10);
/// How long a running command outlasts its lease, which nobody can renew without a quorum.
const LEASE_GRACE: SignedDuration = SignedDuration::from_mins(13);

/// The changed pod, if it has a lease, or has ended and is to be removed.
pub(crate) fn keys(change: &CacheChange, _cache: &Cache) -> Vec<Key> {
    let pod = change.new.as_ref().and_then(|entry| entry.get::<Pod>());
    let pod = pod.filter(|pod| must_be_removed(pod) || one_off::is_one_off(pod));
    pod.map(|_| change.key.clone()).into_iter().collect()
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

/// Deletes the pod when its time is over.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(pod) = cache.get::<Pod>(key.namespace.as_deref(), &key.name) else { return plan };
    match time_left(pod, now) {
        Some(left) if left.is_positive() => plan.requeue_in(left.unsigned_abs().min(LEASE)),
        Some(_) => plan.push(delete_pod(pod)),
        None => {}
    }
    plan
}

/// `None` if the pod stays.
fn time_left(pod: &Pod, now: Timestamp) -> Option<SignedDuration> {
    if !must_be_removed(pod) {
        let lease = one_off::leased_until(pod).filter(|_| !pod.is_terminating());
        let grace =
            if pod.phase() == PodPhase::Running { LEASE_GRACE } else { SignedDuration::ZERO };
        return lease.map(|until| until.duration_since(now) + grace);
    }

    // If no container of the pod has run, no client waits for an exit code.
    let ended = task_runs::ended(pod).pop().and_then(|run| run.end.finished_at);
    let left = ended.map_or(SignedDuration::ZERO, |at| DELAY - time::age(at.0, now));
    // The clock of the node may be ahead.
    Some(left.min(DELAY))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_ONE_OFF_UNTIL;

    use super::*;

    #[test]
    fn a_one_off_task_stays_until_its_lease_ends() {
        let (mut pod, start) = (Pod::default(), Timestamp::UNIX_EPOCH);
        assert_eq!(time_left(&pod, start), None);

        let lease = (ANNOTATION_ONE_OFF_UNTIL.to_owned(), one_off::lease_from(start));
        pod.metadata.annotations = Some([lease].into());
        assert_eq!(time_left(&pod, start), LEASE.try_into().ok());
        assert_eq!(time_left(&pod, start + LEASE), Some(SignedDuration::ZERO));

        pod.status.get_or_insert_default().phase = Some("Running".to_owned());
        assert_eq!(time_left(&pod, start + LEASE), Some(LEASE_GRACE));
    }
}
