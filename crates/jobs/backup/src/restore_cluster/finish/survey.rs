//! Reads from the cache what the placement needs to know. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_controllers::volumes::{records_volumes, why_pods_avoid};
use pontoon_model::docker_volumes::{directory, recorded_name};
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, TAINT_NETWORK_UNAVAILABLE, TAINT_NOT_READY, TAINT_UNREACHABLE,
    TAINT_UNSCHEDULABLE,
};
use pontoon_model::node_state::NodeExt;
use pontoon_volumes::restore::awaited::{AwaitedVolume, NodeDisk};

use crate::restore_cluster::placement::{Load, Site};

/// The nodes that can get volumes. The taints of one that is starting would look like a user's.
pub(super) fn ready_nodes(cache: &Cache) -> BTreeSet<String> {
    let passing =
        [TAINT_NOT_READY, TAINT_UNREACHABLE, TAINT_NETWORK_UNAVAILABLE, TAINT_UNSCHEDULABLE];
    let is_ready = |node: &Node| {
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        node.is_ready() && !taints.any(|taint| passing.contains(&taint.key.as_str()))
    };
    let names = cache.list::<Node>(None).filter(|it| is_ready(it)).flat_map(|it| &it.metadata.name);
    names.filter(|name| records_volumes(cache, name)).cloned().collect()
}

pub(super) fn sites(cache: &Cache, disks: &BTreeMap<String, NodeDisk>) -> BTreeMap<String, Site> {
    let site = |node: String| {
        let docker_names = docker_volumes_on(cache, &node).into_keys().collect();
        let site = Site { free_bytes: disks.get(&node)?.free_bytes, docker_names };
        Some((node, site))
    };
    ready_nodes(cache).into_iter().filter_map(site).collect()
}

/// Docker's volumes that have their data on a node, each with the directory of that.
pub(super) fn docker_volumes_on(cache: &Cache, node: &str) -> BTreeMap<String, String> {
    let relation = Relation::On(node.to_owned());
    let records = cache.related::<PersistentVolume>(&relation).filter(|it| !is_awaiting(it));
    let describe =
        |it: &PersistentVolume| Some((recorded_name(it)?.to_owned(), directory(it)?.to_owned()));
    records.filter_map(|it| describe(it)).collect()
}

fn is_awaiting(volume: &PersistentVolume) -> bool {
    volume.metadata.annotations.iter().any(|all| all.contains_key(ANNOTATION_AWAITS_RESTORE))
}

/// What a set of volumes asks of a node. It has at least one.
pub(super) fn load(cache: &Cache, set: &[AwaitedVolume], sites: &BTreeMap<String, Site>) -> Load {
    let snapshots: BTreeMap<&str, u64> = set.iter().filter_map(AwaitedVolume::backup).collect();
    let is_back = |(name, _): &(String, String)| {
        cache.get::<PersistentVolume>(None, name).is_some_and(|volume| !is_awaiting(volume))
    };
    let beside = set.iter().flat_map(|volume| volume.neighbours(cache)).find(is_back);

    Load {
        former_node: set[0].former_node.clone(),
        bytes: snapshots.values().sum(),
        docker_names: set.iter().filter_map(|volume| volume.docker_name.clone()).collect(),
        has_containers: set.iter().any(|volume| volume.has_containers),
        beside: beside.map(|(_, node)| node),
        avoided: sites
            .keys()
            .filter(|node| why_avoided(cache, set, node).is_some())
            .cloned()
            .collect(),
    }
}

/// Why the pods of a set could not start on a node.
pub(super) fn why_avoided(cache: &Cache, set: &[AwaitedVolume], node: &str) -> Option<String> {
    set.iter().find_map(|it| why_pods_avoid(cache, node, &it.claim.namespace, &it.claim.name))
}
