//! Chooses the slots of new pods of a ReplicaSet, if its Deployment does not assign them. All
//! ReplicaSets of a Deployment share the slots, so that a rolling update keeps them.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::Cache;
use pontoon_model::pod_state::PodExt;

use super::MAX_BURST;
use crate::slots::{self, Slots};

/// The slots for the missing pods, up to one more than a plan creates. First come the slots that
/// no pod has, and then those of pods that the new ones will replace.
pub(super) fn next_slots(
    meta: &ObjectMeta,
    pods: &[Arc<Pod>],
    desired: usize,
    cache: &Cache,
) -> Vec<u32> {
    let missing = desired.saturating_sub(pods.len()).min(MAX_BURST + 1);
    let own: Slots = pods.iter().filter_map(|pod| slots::of_pod(pod)).collect();
    let (others, replicas) = match deployment(meta, cache) {
        Some(deployment) => (slots_of_others(meta, deployment, cache), deployment.spec.replicas),
        None => (Slots::new(), None),
    };
    let last = replicas.map_or(desired, |count| usize::try_from(count).unwrap_or(0));
    let last = u32::try_from(last).unwrap_or(u32::MAX);
    let used = [&own, &others];
    let unused = slots::free(&used).take_while(|slot| *slot <= last);
    let shared = others.iter().copied().filter(|slot| *slot <= last && !own.contains(slot));
    let further = slots::free(&used).filter(|slot| *slot > last);
    unused.chain(shared).chain(further).take(missing).collect()
}

/// The Deployment that controls the ReplicaSet.
fn deployment<'c>(meta: &ObjectMeta, cache: &'c Cache) -> Option<&'c Arc<Deployment>> {
    let mut owners = meta.owner_references.iter().flatten();
    let controller = owners.find(|owner| owner.controller == Some(true))?;
    cache.by_uid(&controller.uid)?.1.get()
}

/// The slots of the pods of the Deployment's other ReplicaSets.
fn slots_of_others(meta: &ObjectMeta, deployment: &Deployment, cache: &Cache) -> Slots {
    let uid = deployment.metadata.uid.as_deref().unwrap_or_default();
    let sets = cache.controlled::<ReplicaSet>(uid).filter(|set| set.metadata.uid != meta.uid);
    let pods = sets
        .flat_map(|set| cache.controlled::<Pod>(set.metadata.uid.as_deref().unwrap_or_default()));
    pods.filter(|pod| pod.keeps_its_place()).filter_map(|pod| slots::of_pod(pod)).collect()
}
