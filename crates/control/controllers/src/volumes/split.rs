//! Finds the volumes that have one name but different files, although one volume is meant.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{PersistentVolume, PodTemplateSpec};
use pontoon_cache::{Cache, Key};
use pontoon_model::docker::{self, ContainerSettings, docker_name};
use pontoon_model::docker_volumes::{VolumeUse, recorded_name};
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_PLACEMENT, NAMESPACE_DEFAULT};
use pontoon_model::resource::DEPLOYMENTS;
use pontoon_model::volumes::only_node;

use super::named::records_named;
use crate::failover;
use crate::placement::{NodeConstraints, is_of_kept_stack};

/// The volume that a service uses in place of another one with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    pub service: String,
    /// `None` if it is a claim, because the volume has got another driver.
    pub node: Option<String>,
}

/// A service that still has a slot, and a volume's name among its mounts.
struct User {
    name: String,
    has_claim: bool,
    is_of_kept_stack: bool,
    /// Whether it has one replica, which is meant to stay with its data.
    is_single: bool,
    has_constraints: bool,
}

/// For each slot that has had a volume with this name, the node of the last one. It is read from
/// the records, so it holds while tasks are replaced.
#[must_use]
pub fn nodes_of_slots(cache: &Cache, volume: &str) -> BTreeMap<String, String> {
    let records = records_named(cache, volume);
    let mut last_uses: BTreeMap<String, (i64, &str)> = BTreeMap::new();
    for record in &records {
        let Some(node) = only_node(record) else { continue };
        for (slot, time) in VolumeUse::of(record).slots {
            let last = last_uses.entry(slot).or_insert((time, node));
            *last = (time, node).max(*last);
        }
    }
    last_uses.into_iter().map(|(slot, (_, node))| (slot, node.to_owned())).collect()
}

/// The services that should share the volume with this name, by node. Outside kept stacks, replicas
/// and constraints are Swarm's ways to ask for a volume on each node.
#[must_use]
pub fn services_by_node(cache: &Cache, volume: &str) -> BTreeMap<String, BTreeSet<String>> {
    let shares = |user: &User| {
        !user.has_claim && (user.is_of_kept_stack || (user.is_single && !user.has_constraints))
    };

    let mut services: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (slot, node) in nodes_of_slots(cache, volume) {
        if let Some(user) = user_of(cache, &slot, volume).filter(shares) {
            services.entry(node).or_default().insert(user.name);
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

/// The volume in use, if this record has the same name and files that nothing uses.
#[must_use]
pub fn duplicate_in_use(cache: &Cache, record: &PersistentVolume) -> Option<Duplicate> {
    let (name, own_node, used) =
        (recorded_name(record)?, only_node(record)?, VolumeUse::of(record));
    if used.bytes == Some(0) || !used.containers.is_empty() {
        return None;
    }

    let mut duplicate = None;
    for (slot, node) in nodes_of_slots(cache, name) {
        match user_of(cache, &slot, name) {
            Some(user) if user.has_claim => {
                duplicate = Some(Duplicate { service: user.name, node: None })
            }
            // It is in use, or waits for the return of its replica.
            _ if node == own_node => return None,
            Some(user) if user.is_single => {
                duplicate = Some(Duplicate { service: user.name, node: Some(node) });
            }
            _ => {}
        }
    }
    duplicate.filter(|_| !is_of_global_service(cache, name))
}

fn is_of_global_service(cache: &Cache, volume: &str) -> bool {
    let services = cache.list::<DaemonSet>(Some(NAMESPACE_DEFAULT));
    let mut all = services.filter_map(|service| settings_of(&service.spec.template));
    all.any(|settings| settings.volumes.values().any(|mounted| mounted.name == volume))
}

fn user_of(cache: &Cache, slot: &str, volume: &str) -> Option<User> {
    let (name, number) = slot.rsplit_once('.')?;
    let workload = cache.entry(&Key::new(DEPLOYMENTS, Some(NAMESPACE_DEFAULT), name))?;
    let (meta, spec) = (workload.meta(), &workload.get::<Deployment>()?.spec);
    let replicas = spec.replicas.unwrap_or(1);
    if number.parse::<i32>().ok()? > replicas {
        return None;
    }

    let mut mounts = settings_of(&spec.template)?.volumes.into_values();
    let mount = mounts.find(|mount| mount.name.replace("{{.Task.Slot}}", number) == volume)?;
    let placement =
        spec.template.metadata.as_ref()?.annotations.as_ref()?.get(ANNOTATION_PLACEMENT);
    Some(User {
        name: docker_name(name, Some(&meta.annotations)).to_owned(),
        has_claim: mount.class.is_some(),
        is_of_kept_stack: is_of_kept_stack(cache, NAMESPACE_DEFAULT, &meta.labels),
        is_single: replicas == 1 && failover::waits_for_node(workload),
        has_constraints: placement.is_some_and(|text| NodeConstraints::parse(text).is_some()),
    })
}

fn settings_of(template: &PodTemplateSpec) -> Option<ContainerSettings> {
    docker::annotation(template.metadata.as_ref()?.annotations.as_ref(), ANNOTATION_CONTAINER)
}
