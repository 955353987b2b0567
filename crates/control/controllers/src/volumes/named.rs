//! Relates the records of Docker's named volumes to the tasks and containers that mount them. Their
//! pods name no claim: only the name in Docker and the node lead to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_model::docker_volumes::{VolumeUse, mounted_by, recorded_name, slot_of};
use pontoon_model::names::{ANNOTATION_RECORDS_VOLUMES, LABEL_DOCKER_SERVICE, NAMESPACE_DEFAULT};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::{claim_names, only_node, volume_name};

use super::{annotation, claim_ref};

/// The records of the volumes with this name in Docker, on all nodes.
#[must_use]
pub fn records_named(cache: &Cache, name: &str) -> Vec<Arc<PersistentVolume>> {
    cache.related::<PersistentVolume>(&Relation::RecordOf(name.to_owned())).cloned().collect()
}

/// The record of the volume with this name on a node.
#[must_use]
pub fn record_on(cache: &Cache, node: &str, name: &str) -> Option<Arc<PersistentVolume>> {
    records_named(cache, name).into_iter().find(|record| only_node(record) == Some(node))
}

/// Whether a node reports its named volumes, and can take them from other nodes.
#[must_use]
pub fn records_volumes(cache: &Cache, node: &str) -> bool {
    cache
        .node(node)
        .is_some_and(|it| annotation(&it.metadata, ANNOTATION_RECORDS_VOLUMES).is_some())
}

/// The names of all claims that a pod uses, with those of its named volumes. A task that has no
/// node yet uses the volumes of its slot.
#[must_use]
pub fn claims_used_by(cache: &Cache, pod: &Pod) -> Vec<String> {
    let records: Vec<Arc<PersistentVolume>> = match (pod.node_name(), slot_of(pod)) {
        (Some(node), _) => {
            let names = names_on(cache, pod, node);
            names.iter().filter_map(|name| record_on(cache, node, name)).collect()
        }
        (None, Some(slot)) => {
            let relation = Relation::UsedInSlot(slot);
            let records = cache.related::<PersistentVolume>(&relation);
            records.filter(|record| would_mount(cache, pod, record)).cloned().collect()
        }
        (None, None) => Vec::new(),
    };
    let named = records.iter().filter_map(|record| claim_ref(record)?.name.clone());
    claim_names(pod).chain(named).collect()
}

/// Whether a pod has the volume of this record if it runs on the volume's node.
#[must_use]
pub fn would_mount(cache: &Cache, pod: &Pod, record: &PersistentVolume) -> bool {
    let (Some(name), Some(node)) = (recorded_name(record), only_node(record)) else { return false };
    names_on(cache, pod, node).iter().any(|mounted| mounted == name)
}

/// The names of the volumes that a pod has on a node's disk if it runs there.
pub(super) fn names_on(cache: &Cache, pod: &Pod, node: &str) -> Vec<String> {
    let uid = cache.node(node).and_then(|node| node.metadata.uid.as_deref());
    mounted_by(pod, node, uid).into_iter().map(|volume| volume.name).collect()
}

/// The tasks and containers that have the named volume of a claim, and the tasks that wait for it.
pub(super) fn users(cache: &Cache, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), claim);
    let volume = claim.and_then(|claim| cache.get::<PersistentVolume>(None, volume_name(claim)?));
    let Some(record) = volume.filter(|volume| recorded_name(volume).is_some()) else {
        return Vec::new();
    };

    let on_node = only_node(record).into_iter().flat_map(|node| cache.pods_on(node));
    let mut pods: Vec<Arc<Pod>> = on_node.cloned().collect();
    for slot in VolumeUse::of(record).slots.into_keys() {
        let Some((service, _)) = slot.rsplit_once('.') else { continue };
        let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), service.to_owned())]);
        let tasks = cache.pods_labelled(NAMESPACE_DEFAULT, &labels);
        let waits =
            |pod: &&Arc<Pod>| pod.node_name().is_none() && slot_of(pod).as_ref() == Some(&slot);
        pods.extend(tasks.filter(waits).cloned());
    }

    pods.retain(|pod| would_mount(cache, pod, record));
    pods
}
