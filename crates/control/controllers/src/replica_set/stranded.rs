//! The stranded pods of a ReplicaSet: those on nodes that do not respond (see [`failover`]). They
//! do not count as replicas, and are evicted when others have taken their place.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, Key};
use pontoon_model::pod_state::PodExt;

use super::failure;
use crate::plan::Plan;
use crate::slots::{self, Slots};
use crate::{failover, taint_eviction};

/// Takes the stranded pods out of `pods`, and evicts those that are replaced. If the ReplicaSet
/// cannot create pods it evicts all: they may hold the quota or the addresses that it lacks.
pub(super) fn take_out(
    now: Timestamp,
    key: &Key,
    pods: &mut Vec<Arc<Pod>>,
    desired: usize,
    cache: &Cache,
    plan: &mut Plan,
) {
    let is_stranded = |pod: &mut Arc<Pod>| {
        let Some(time) = failover::stranding_time(now, cache, pod) else { return false };
        if time > now {
            plan.requeue_in(time.duration_since(now).unsigned_abs());
        }
        time <= now
    };
    let stranded: Vec<Arc<Pod>> = pods.extract_if(.., is_stranded).collect();
    if stranded.is_empty() {
        return;
    }
    let ready = || pods.iter().filter(|pod| pod.is_ready());
    let are_all_replaced = ready().count() >= desired || failure::is_reported(key, cache);
    let served: Slots = ready().filter_map(|pod| slots::of_pod(pod)).collect();
    for pod in stranded {
        if are_all_replaced || slots::of_pod(&pod).is_some_and(|slot| served.contains(&slot)) {
            taint_eviction::evict(&pod, cache, plan);
        }
    }
}
