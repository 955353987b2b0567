//! The taint eviction controller: evicts pods that do not tolerate the NoExecute taints of their
//! node, or whose toleration has expired. [`failover`] has the times.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;

use crate::edit;
use crate::failover;
use crate::plan::{EventType, Plan, PlanAction};

/// The pod, if its node's taints may evict it, or the pods whose time of eviction may have changed.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if !change.key.is(resource::PODS) {
        let pods = failover::affected_pods(change, cache);
        return pods.into_iter().map(|pod| Key::of_pod(pod)).collect();
    }
    let pod = change.new.as_ref().and_then(|e| e.get::<Pod>());
    let any_time = Timestamp::UNIX_EPOCH;
    let time = pod.and_then(|pod| failover::eviction_time(any_time, cache, pod));
    time.map(|_| change.key.clone()).into_iter().collect()
}

/// Deletes the pod once its toleration has expired.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let pod = cache.get::<Pod>(key.namespace.as_deref(), &key.name);
    let Some(pod) = pod.filter(|pod| pod.is_active()) else { return plan };
    let Some(time) = failover::eviction_time(now, cache, pod) else { return plan };
    let left = time.duration_since(now);
    if left > SignedDuration::ZERO {
        plan.requeue_in(left.unsigned_abs());
        return plan;
    }
    plan.subject = Some(Box::new(edit::object_reference(cache, key)));
    evict(pod, cache, &mut plan);
    plan
}

/// Evicts a pod because of its node's taints.
pub(crate) fn evict(pod: &Pod, cache: &Cache, plan: &mut Plan) {
    let key = Key::of_pod(pod);
    let regarding = edit::object_reference(cache, &key);
    let message = format!("Marking for deletion Pod {}/{}", key.namespace(), key.name);
    plan.push(PlanAction::Evict {
        key,
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        grace_seconds: None,
        reason: "DeletionByTaintManager",
        message: "Taint manager: deleting due to NoExecute taint",
    });
    plan.event(&regarding, EventType::Normal, "TaintManagerEviction", message);
}
