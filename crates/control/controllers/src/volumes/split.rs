//! Finds the named volumes that services of a stack should share, but have on different nodes.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::Deployment;
use pontoon_cache::Cache;
use pontoon_model::docker::{self, ContainerSettings, docker_name};
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::names::{ANNOTATION_CONTAINER, NAMESPACE_DEFAULT};
use pontoon_model::volumes::only_node;

use super::named::records_named;
use crate::placement::is_of_kept_stack;

/// The services of kept stacks whose replicas have the volume with this name, by node. It is read
/// from the records, so it holds while tasks are replaced.
#[must_use]
pub fn services_by_node(cache: &Cache, volume: &str) -> BTreeMap<String, BTreeSet<String>> {
    let records = records_named(cache, volume);
    let mut last_uses: BTreeMap<String, (i64, &str)> = BTreeMap::new();
    for record in &records {
        let Some(node) = only_node(record) else { continue };
        for (slot, time) in VolumeUse::of(record).slots {
            let last = last_uses.entry(slot).or_insert((time, node));
            *last = (time, node).max(*last);
        }
    }

    let mut services: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (slot, (_, node)) in last_uses {
        if let Some(service) = service_with(cache, &slot, volume) {
            services.entry(node.to_owned()).or_default().insert(service);
        }
    }
    services
}

/// Whether one of these services does not see what another writes. The replicas of a single service
/// are meant to have a volume each.
#[must_use]
pub fn is_split(services_by_node: &BTreeMap<String, BTreeSet<String>>) -> bool {
    BTreeSet::from_iter(services_by_node.values()).len() > 1
}

/// The name of the slot's service, if that still has the slot and the volume.
fn service_with(cache: &Cache, slot: &str, volume: &str) -> Option<String> {
    let (name, number) = slot.rsplit_once('.')?;
    let service = cache.get::<Deployment>(Some(NAMESPACE_DEFAULT), name)?;
    let annotations = service.spec.template.metadata.as_ref()?.annotations.as_ref();
    let settings: ContainerSettings = docker::annotation(annotations, ANNOTATION_CONTAINER)?;

    let has_volume = is_of_kept_stack(cache, NAMESPACE_DEFAULT, service.metadata.labels.as_ref()?)
        && number.parse::<i32>().ok()? <= service.spec.replicas.unwrap_or(1)
        && settings.volumes.values().any(|mounted| mounted.name == volume);
    has_volume.then(|| docker_name(name, service.metadata.annotations.as_ref()).to_owned())
}
