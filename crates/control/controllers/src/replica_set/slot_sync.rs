//! The pods of a ReplicaSet whose slots its Deployment assigns, because it is updated as in Swarm:
//! each slot has one pod.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key, Liveness};
use pontoon_model::docker::{self, ContainerSettings};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_SLOT, ANNOTATION_SLOTS, ANNOTATION_STOP_FIRST,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_model::volumes::Sharing;
use serde_json::json;

use super::{MAX_BURST, create_pods, delete_pods};
use crate::deployment::revision;
use crate::edit;
use crate::plan::{PatchedPart, Plan, PlanAction};
use crate::slots::{self, Slots};

/// The pause between two checks whether replaced pods have stopped. Usually a change says so.
const STOP_PAUSE: Duration = Duration::from_secs(10);

/// Creates the missing pods of the assigned slots, and deletes those of other slots.
pub(super) fn sync(
    key: &Key,
    meta: &ObjectMeta,
    assigned: &Slots,
    pods: &[Arc<Pod>],
    cache: &Cache,
    plan: &mut Plan,
) {
    let (with_slot, others): (Vec<_>, Vec<_>) = pods
        .iter()
        .partition(|pod| slots::of_pod(pod).is_some_and(|slot| assigned.contains(&slot)));
    let mut by_slot: BTreeMap<u32, &Arc<Pod>> = BTreeMap::new();
    let mut surplus: Vec<&Arc<Pod>> = Vec::new();
    for pod in with_slot {
        let Some(slot) = slots::of_pod(pod) else { continue };
        let best = by_slot.entry(slot).or_insert(pod);
        if order_to_keep(pod) < order_to_keep(best) {
            surplus.push(std::mem::replace(best, pod));
        } else if !Arc::ptr_eq(best, pod) {
            surplus.push(pod);
        }
    }
    let mut missing = assigned.iter().copied().filter(|slot| !by_slot.contains_key(slot));
    for pod in others {
        // A pod without a slot was adopted, or an earlier version has created it.
        let slot = if slots::of_pod(pod).is_none() { missing.next() } else { None };
        match slot {
            // The plan adopts the pod already, and cannot change it twice.
            Some(_) if !is_controlled(pod, meta) => {}
            Some(slot) => plan.push(assign_slot(pod, slot)),
            None => surplus.push(pod),
        }
    }
    let taken = taken_slots(meta, cache);
    let (waiting, startable): (Vec<u32>, Vec<u32>) = missing.partition(|slot| taken.contains(slot));
    if !waiting.is_empty() {
        plan.requeue_in(STOP_PAUSE);
    }
    if surplus.len() > MAX_BURST {
        surplus.truncate(MAX_BURST);
        plan.requeue_in(Duration::ZERO);
    }
    delete_pods(key, &surplus, cache, plan);
    create_pods(key, meta, &startable, cache, plan);
}

/// Sorts the pods of one slot, of which the first is kept.
fn order_to_keep(pod: &Pod) -> (bool, bool, Option<Timestamp>, &str) {
    let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    (pod.is_finished(), !pod.is_ready(), created, name)
}

fn is_controlled(pod: &Pod, owner: &ObjectMeta) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.any(|reference| Some(&reference.uid) == owner.uid.as_ref())
}

/// Gives a pod its slot.
fn assign_slot(pod: &Pod, slot: u32) -> PlanAction {
    let meta = &pod.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    let key = Key::new(resource::PODS, meta.namespace.as_deref(), name);
    let patch = json!({"metadata": {"annotations": {ANNOTATION_SLOT: slot.to_string()}}});
    edit::conditional_patch(&key, meta, PatchedPart::Whole, patch)
}

/// Whether the pods of a ReplicaSet start only after their predecessors have stopped.
pub(super) fn stops_first(meta: &ObjectMeta) -> bool {
    meta.annotations.as_ref().is_some_and(|all| all.contains_key(ANNOTATION_STOP_FIRST))
}

/// The slots in which this ReplicaSet must not start pods yet, mostly because another one has them.
/// Its pods have to stop first: a port of the host or a volume may be free only then. While an
/// update moves a slot, two ReplicaSets have it, and it belongs to the newer one.
fn taken_slots(meta: &ObjectMeta, cache: &Cache) -> Slots {
    if !stops_first(meta) {
        return Slots::new();
    }
    let mut owners = meta.owner_references.iter().flatten();
    let Some(deployment) = owners.find(|owner| owner.controller == Some(true)) else {
        return Slots::new();
    };
    let sets = cache.controlled::<ReplicaSet>(&deployment.uid);
    let own = cache.controlled::<Pod>(meta.uid.as_deref().unwrap_or_default());
    let writing = own.filter(|pod| is_stopping(pod, cache) && writes_to_shared_storage(pod, cache));
    let mut taken: Slots = writing.filter_map(|pod| slots::of_pod(pod)).collect();
    for other in sets.map(|set| &set.metadata).filter(|other| other.uid != meta.uid) {
        let pods = cache.controlled::<Pod>(other.uid.as_deref().unwrap_or_default());
        let running = pods.filter(|pod| pod.may_run());
        taken.extend(running.filter_map(|pod| slots::of_pod(pod)));
        if revision::of(other) > revision::of(meta) {
            taken.extend(slots::in_annotation(other, ANNOTATION_SLOTS).unwrap_or_default());
        }
    }
    taken
}

/// Whether the pod is deleted, and its node will report its exit. Pods on other nodes are left to
/// the rules of [`crate::failover`].
fn is_stopping(pod: &Pod, cache: &Cache) -> bool {
    let responds = |node: &str| matches!(cache.liveness(node), None | Some(Liveness::Alive));
    pod.is_terminating() && pod.may_run() && pod.node_name().is_some_and(responds)
}

/// Whether a successor on another node would write to the same files, as on NFS. A node can only
/// make a task wait for a predecessor that runs on the same node.
fn writes_to_shared_storage(pod: &Pod, cache: &Cache) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let settings: ContainerSettings =
        docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)
            .unwrap_or_default();

    let is_shared = |volume: &&Volume| match &volume.persistent_volume_claim {
        Some(source) => {
            let namespace = pod.metadata.namespace.as_deref();
            let claim = cache.get::<PersistentVolumeClaim>(namespace, &source.claim_name);
            let modes = claim.and_then(|claim| claim.spec.as_ref()?.access_modes.as_ref());
            Sharing::of(modes) == Sharing::Cluster
        }
        None => {
            let device = settings.volumes.get(&volume.name).and_then(|it| it.options.get("device"));
            device.is_some_and(|device| !device.starts_with("/dev/"))
        }
    };
    let is_written = |volume: &Volume| {
        let mut mounts = spec.containers.iter().flat_map(|it| it.volume_mounts.iter().flatten());
        mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true))
    };
    spec.volumes.iter().flatten().filter(is_shared).any(is_written)
}

/// The ReplicaSets that may have waited for a pod of another one to stop.
pub(super) fn successors(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let may_run = |state: &Option<Arc<CachedObject>>| {
        let pod = state.as_ref().and_then(|entry| entry.get::<Pod>());
        pod.is_some_and(|pod| pod.may_run())
    };
    if !may_run(&change.old) || may_run(&change.new) {
        return Vec::new();
    }
    let has_slots = |set: &CachedObject| set.meta().annotations.contains_key(ANNOTATION_SLOTS);
    let set = change.old.as_ref().and_then(|pod| cache.by_uid(pod.controller()?));
    let deployment = set.filter(|(_, set)| has_slots(set)).and_then(|(_, set)| set.controller());
    let sets = deployment.into_iter().flat_map(|uid| cache.dependents(uid));
    let others = sets.filter(|(key, set)| key.is(resource::REPLICA_SETS) && has_slots(set));
    others.map(|(key, _)| key.clone()).collect()
}
