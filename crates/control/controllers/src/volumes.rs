//! The persistent volume controller: binds claims to volumes, provisions and resizes volumes, and
//! deletes those whose claim is gone. A volume of the provisioner `pontoon.io/local` is a directory
//! on a node. The node creates, limits and deletes it as the PersistentVolume says, and reports the
//! [`VolumeState`](pontoon_model::volumes::VolumeState).

pub mod binds;
mod choice;
mod claim;
mod classes;
pub(crate) mod conditions;
mod drivers;
pub(crate) mod ephemeral;
mod groups;
mod identity;
mod named;
mod needs;
mod pins;
pub(crate) mod protection;
pub(crate) mod provisioning;
mod reclaim;
mod resizing;
mod seats;
mod split;
mod tasks;
mod waiting;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::names::{STORAGE_CLASS_K3S, STORAGE_CLASS_LOCAL};
use pontoon_model::pod_state::PodExt;
use pontoon_model::{resource, volumes};
use pontoon_scheduler::{NodeInfo, PodInfo};

use crate::placement::NodeConstraints;
use crate::plan::Plan;
pub use classes::storage_class;
pub use drivers::missing_driver;
pub use groups::{node_of_claim, nodes_meeting};
pub use identity::{MountState, RecordedVolume, VolumeUser, recorded_volumes};
pub use named::{claims_used_by, record_on, records_named, records_volumes, would_mount};
pub use needs::{ClaimsOfPod, claims_of_pod, prepare_scheduling, storage_shortage, why_unbound};
pub use pins::{pin_of, pins_of};
pub use seats::{
    claim_fits_seat, has_room_for_copy, pair_of_volume, volume_of_seat, volumes_named_by,
};
pub use split::{Duplicate, duplicate_in_use, is_split, nodes_of_slots, services_by_node};
pub use waiting::where_volumes_are;

/// The pods that use a claim, finished ones included. For one of Docker's named volumes, these are
/// tasks and the mirrors of containers.
#[must_use]
pub fn pods_using_claim(cache: &Cache, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
    let mut pods = pods_naming_claim(cache, namespace, claim);
    pods.extend(named::users(cache, namespace, claim));
    pods
}

/// The pods that have a claim among their volumes.
#[must_use]
pub fn pods_naming_claim(cache: &Cache, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
    let relation = Relation::UserOf(namespace.to_owned(), claim.to_owned());
    cache.related::<Pod>(&relation).cloned().collect()
}

/// Whether a pod on the node uses the claim.
#[must_use]
pub fn is_claim_used_on(cache: &Cache, node: &str, namespace: &str, claim: &str) -> bool {
    let pods = pods_naming_claim(cache, namespace, claim);
    pods.iter().any(|pod| pod.node_name() == Some(node))
}

/// Why none of the pods that use a claim could start on a node: its taints or its labels. `None` if
/// one could, or if there is none. During an update, that may be the pod of the new template only.
#[must_use]
pub fn why_pods_avoid(cache: &Cache, node: &str, namespace: &str, claim: &str) -> Option<String> {
    let mut info = NodeInfo::unknown(node);
    let object = cache.node(node)?;
    info.refresh(object);
    let obstacle = |pod: &Arc<Pod>| {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let mut replacement = Pod::clone(pod);
        replacement.spec.get_or_insert_default().node_name = None;
        let needs = PodInfo::of(&replacement);
        if let Some(taint) = info.untolerated_taint(&needs.tolerances) {
            return Some(format!("the pod {name} does not tolerate its taint {}", taint.key));
        }
        if NodeConstraints::of_pod(pod).is_some_and(|rules| !rules.accept(object)) {
            return Some(format!("it does not meet the constraints of the task {name}"));
        }
        (!needs.matches_node(node, &info.labels))
            .then(|| format!("it does not match the node selector or affinity of the pod {name}"))
    };
    let pods = pods_using_claim(cache, namespace, claim);
    let obstacles = pods.iter().filter(|pod| pod.is_active()).map(obstacle);
    obstacles.collect::<Option<Vec<_>>>()?.into_iter().next()
}

/// The volumes that a node has created on its disk, or has to create.
#[must_use]
pub fn volumes_on(cache: &Cache, node: &str) -> Vec<Key> {
    let on_node = cache.related::<PersistentVolume>(&Relation::On(node.to_owned()));
    let created = on_node.filter(|volume| volumes::is_kept_by_node(volume));
    created.map(|volume| volume_key(volume)).collect()
}

/// The changed claim or volume, and what it is bound to or may be bound to now.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    if key.is(resource::STORAGE_CLASSES) {
        let mut waiting = vec![Relation::Unbound(Some(key.name.clone())), Relation::Unbound(None)];
        if key.name == STORAGE_CLASS_LOCAL {
            waiting.push(Relation::Unbound(Some(STORAGE_CLASS_K3S.to_owned())));
        }
        return claims_with(&waiting, cache);
    }
    if key.is(resource::NODES) {
        // Its volumes wait for a node that responds, or are lost with one that was deleted.
        if change.new.is_some() && !change.liveness_changed {
            return Vec::new();
        }
        let volumes = cache.related::<PersistentVolume>(&Relation::On(key.name.clone()));
        let keys = |volume: &Arc<PersistentVolume>| {
            [volume_key(volume)].into_iter().chain(owner_key(volume))
        };
        return volumes.flat_map(keys).collect();
    }
    let mut keys: Vec<Key> = change.states().flat_map(|entry| related_keys(entry, cache)).collect();
    keys.push(key.clone());
    keys.sort();
    keys.dedup();
    keys
}

/// The claims of a volume, or the volumes of a claim.
fn related_keys(entry: &Arc<CachedObject>, cache: &Cache) -> Vec<Key> {
    if let Some(claim) = entry.get::<PersistentVolumeClaim>() {
        let (namespace, name) = name_of(&claim.metadata);
        let reserved = cache.related::<PersistentVolume>(&Relation::VolumeOf(namespace, name));
        let requested = volumes::volume_name(claim);
        let requested = requested.map(|name| Key::new(resource::PERSISTENT_VOLUMES, None, name));
        return reserved.map(|volume| volume_key(volume)).chain(requested).collect();
    }
    let Some(volume) = entry.get::<PersistentVolume>() else { return Vec::new() };
    let (_, name) = name_of(&volume.metadata);
    let mut relations = vec![Relation::ClaimOf(name)];
    if claim_ref(volume).is_none() {
        let class = volumes::class_of_volume(volume);
        relations.push(Relation::Unbound(Some(class.to_owned())));
        if class.is_empty() {
            relations.push(Relation::Unbound(None));
        }
    }
    let mut keys = claims_with(&relations, cache);
    keys.extend(owner_key(volume));
    keys
}

fn claims_with(relations: &[Relation], cache: &Cache) -> Vec<Key> {
    let claims = relations.iter().flat_map(|r| cache.related::<PersistentVolumeClaim>(r));
    claims.map(|claim| claim_key(claim)).collect()
}

/// Plans what the claim or the volume needs.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    if key.is(resource::PERSISTENT_VOLUMES) {
        reclaim::reconcile(now, key, cache)
    } else {
        claim::reconcile(now, key, cache)
    }
}

/// The namespace and name of an object.
fn name_of(meta: &ObjectMeta) -> (String, String) {
    (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
}

pub(crate) fn claim_key(claim: &PersistentVolumeClaim) -> Key {
    let (namespace, name) = name_of(&claim.metadata);
    Key::new(resource::PERSISTENT_VOLUME_CLAIMS, Some(&namespace), &name)
}

fn volume_key(volume: &PersistentVolume) -> Key {
    Key::new(resource::PERSISTENT_VOLUMES, None, &name_of(&volume.metadata).1)
}

/// The claim that a volume is bound to, or reserved for.
fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

pub(crate) fn owner_key(volume: &PersistentVolume) -> Option<Key> {
    let owner = claim_ref(volume)?;
    let name = owner.name.as_deref().unwrap_or_default();
    Some(Key::new(resource::PERSISTENT_VOLUME_CLAIMS, owner.namespace.as_deref(), name))
}

/// The uid of the claim that has a volume; `None` if the volume is only reserved for a name.
fn owner_uid(owner: &ObjectReference) -> Option<&str> {
    owner.uid.as_deref().filter(|uid| !uid.is_empty())
}

fn annotation<'m>(meta: &'m ObjectMeta, name: &str) -> Option<&'m str> {
    meta.annotations.as_ref()?.get(name).map(String::as_str)
}
