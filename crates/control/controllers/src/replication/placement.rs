//! Which nodes can keep the copies of a volume.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, Key, Liveness};
use pontoon_model::names::LABEL_ZONE;
use pontoon_model::quantity::format_bytes;
use pontoon_model::replicated::{
    BYTES_MAX, COPIES_MAX, Phase, Replication, is_replicated, why_unsupported,
};
use pontoon_model::volumes;

use super::{claim_key, is_down};
use crate::volumes::provisioning::{free_storage, is_in};
use crate::volumes::{pods_using_claim, why_pods_avoid};

/// The most nodes whose obstacles a message names.
const OBSTACLES_MAX: usize = 3;

/// A volume that needs a mirror.
pub struct Wanted<'a> {
    pub namespace: String,
    pub claim: String,
    pub class: Option<&'a StorageClass>,
    pub bytes: i64,
    pub writer: &'a str,
    /// The nodes that have a copy of it, or had one and have not given that up.
    pub taken: BTreeSet<&'a str>,
}

impl<'a> Wanted<'a> {
    pub fn of(
        cache: &'a Cache,
        volume: &PersistentVolume,
        writer: &'a str,
        taken: BTreeSet<&'a str>,
    ) -> Self {
        let claim = claim_key(volume).map(|key| (key.namespace().to_owned(), key.name));
        let (namespace, claim) = claim.unwrap_or_default();
        let class = cache.get(None, volumes::class_of_volume(volume)).map(|class| &**class);
        Self { namespace, claim, class, bytes: volumes::capacity(volume), writer, taken }
    }
}

/// The best node for the second copy, or why there is none. It is one on which the pods can run,
/// and with their other volumes: otherwise they could not follow. Then come another zone, and room.
pub fn choose_mirror(cache: &Cache, wanted: &Wanted<'_>) -> Result<String, String> {
    let siblings = siblings(cache, wanted);
    let writers_zone = cache.node(wanted.writer).and_then(|node| zone(node));
    let rank = |node: &&Node| {
        let name = name(node);
        (
            why_pods_avoid(cache, name, &wanted.namespace, &wanted.claim).is_none(),
            siblings.iter().any(|sibling| sibling.record.members().any(|it| it == name)),
            zone(node) != writers_zone,
            free_storage(cache, node),
        )
    };

    let is_other = |node: &&Node| name(node) != wanted.writer && !wanted.taken.contains(name(node));
    let others = || cache.list::<Node>(None).map(|node| &**node).filter(is_other);
    let best = others().filter(|node| obstacle(cache, node, wanted).is_none()).max_by_key(rank);
    best.map(|node| name(node).to_owned()).ok_or_else(|| {
        let obstacles = others().filter_map(|node| Some((node, obstacle(cache, node, wanted)?)));
        explain("no node can keep a second copy", obstacles)
    })
}

/// The records of all claims of the volume's pods, also of those that are not bound yet.
fn siblings(cache: &Cache, wanted: &Wanted<'_>) -> Vec<Replication> {
    let pods = pods_using_claim(cache, &wanted.namespace, &wanted.claim);
    let claims = pods.iter().flat_map(|pod| volumes::claim_names(pod));
    let reserved = claims.flat_map(|claim| {
        let relation = Relation::VolumeOf(wanted.namespace.clone(), claim);
        Vec::from_iter(cache.related::<PersistentVolume>(&relation))
    });
    reserved.filter_map(|volume| Replication::of(volume)).collect()
}

/// Why a node cannot get a copy of the volume.
pub fn obstacle(cache: &Cache, node: &Node, wanted: &Wanted<'_>) -> Option<String> {
    if let Some(why) = why_unsupported(node) {
        return Some(why.to_owned());
    }

    let topologies = wanted.class.and_then(|class| class.allowed_topologies.as_deref());
    let topologies = topologies.unwrap_or_default();
    let is_alive = matches!(cache.liveness(name(node)), None | Some(Liveness::Alive));
    let why = if !is_alive || is_down(cache, name(node)) {
        "it does not respond"
    } else if is_cordoned(node) {
        "it is cordoned"
    } else if !topologies.is_empty() && !topologies.iter().any(|term| is_in(node, term)) {
        "the storage class does not allow its topology"
    } else if free_storage(cache, node) < wanted.bytes {
        "it does not have enough free storage"
    } else if copies_on(cache, name(node)) >= usize::from(COPIES_MAX) {
        "it has as many copies as a node can have"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// The nodes that can keep copies, or why the cluster cannot serve the claim.
pub(crate) fn capable_nodes(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
) -> Result<Vec<String>, String> {
    if volumes::requested_size(claim) > BYTES_MAX {
        return Err(too_large());
    }

    let nodes = || cache.list::<Node>(None).map(|node| &**node);
    let capable = nodes().filter(|node| why_unsupported(node).is_none());
    let capable: Vec<String> = capable.map(|node| name(node).to_owned()).collect();
    if capable.len() >= 2 {
        return Ok(capable);
    }
    let obstacles = nodes().filter_map(|node| Some((node, why_unsupported(node)?.to_owned())));
    Err(explain("a replicated volume needs two nodes with DRBD", obstacles))
}

/// A claim whose replicated volume has its only current copy on the node.
pub fn only_copy_on(cache: &Cache, node: &str) -> Option<Key> {
    let relation = Relation::On(node.to_owned());
    let is_only = |volume: &&Arc<PersistentVolume>| {
        let replication = Replication::of(volume).filter(|_| is_replicated(volume));
        replication.is_some_and(|it| it.record.phase == Phase::Syncing && it.record.writer == node)
    };
    claim_key(cache.related::<PersistentVolume>(&relation).find(is_only)?)
}

pub fn too_large() -> String {
    format!("a replicated volume can have at most {}", format_bytes(BYTES_MAX))
}

fn explain<'n>(lack: &str, obstacles: impl Iterator<Item = (&'n Node, String)>) -> String {
    let each =
        obstacles.take(OBSTACLES_MAX).map(|(node, why)| format!("node {}: {why}", name(node)));
    match Vec::from_iter(each).join("; ") {
        none if none.is_empty() => format!("{lack}; add a node"),
        obstacles => format!("{lack} ({obstacles})"),
    }
}

fn copies_on(cache: &Cache, node: &str) -> usize {
    let relation = Relation::On(node.to_owned());
    let records = cache.related::<PersistentVolume>(&relation).filter_map(|it| Replication::of(it));
    records.filter(|replication| replication.nodes().contains(node)).count()
}

pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
}

fn zone(node: &Node) -> Option<&String> {
    node.metadata.labels.as_ref()?.get(LABEL_ZONE)
}

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}
