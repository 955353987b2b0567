//! Finds the data that a node holds, and which of it must end up on the same node. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_admin_types::data::lost_nodes::LostVolume;
use pontoon_cache::Cache;
use pontoon_controllers::volumes::binds::BindRecord;
use pontoon_controllers::volumes::{
    claims_used_by, node_of_claim, pair_of_volume, pin_of, pins_of, pods_using_claim,
    records_named, why_pods_avoid,
};
use pontoon_data_wire::host_directory::configures_host;
use pontoon_model::docker_volumes::{VolumeUse, is_record, is_worth_restoring, recorded_name};
use pontoon_model::mounted_paths::MountedPath;
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::replicated::is_replicated;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::volumes::{is_kept_by_node, only_node};

use crate::coordinator::named::shown_name;
use crate::source::LostData;

/// A volume or a saved bind mount on the lost node.
#[derive(Clone, Debug)]
pub(super) struct HeldData {
    pub lost: LostData,
    /// The name that users know, or the path of a bind mount.
    pub name: String,
    pub is_bind: bool,
    /// The UIDs of the pods that use it or wait for it.
    pub pods: BTreeSet<String>,
    /// Another node that has a volume of those pods.
    pub beside: Option<String>,
    /// Whether its loss is worth reporting even if it has no backup.
    pub is_missed: bool,
    /// Why only the user can recover it.
    pub obstacle: Option<String>,
}

impl HeldData {
    /// Why its pods can't start on the node that it was recovered on.
    pub(super) fn obstacle_on(&self, cache: &Cache, node: Option<&str>) -> Option<String> {
        let claim = &self.lost.claim;
        let why = why_pods_avoid(cache, node?, &claim.namespace, &claim.name)?;
        Some(format!("its pods can't start on node {} yet: {why}", node?))
    }
}

pub(super) fn held_by(cache: &Cache, node: &str) -> Vec<HeldData> {
    let volumes = cache.list::<PersistentVolume>(None);
    let own = volumes.filter(|volume| only_node(volume) == Some(node));
    own.filter_map(|volume| describe(cache, volume, node)).collect()
}

fn describe(cache: &Cache, volume: &Arc<PersistentVolume>, node: &str) -> Option<HeldData> {
    let lost = LostData::with_links(cache, volume)?;
    let namespace = &lost.claim.namespace;
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), &lost.claim.name)?;
    // A retained volume still names its deleted claim.
    if claim.metadata.uid.as_ref() != Some(&lost.uid) || is_per_node(cache, volume) {
        return None;
    }

    let pair = pair_of_volume(cache, volume);
    // The primary has everything that a lost standby had.
    if pair.is_some_and(|pair| pair.primary_seat().node != node) {
        return None;
    }

    let bind = BindRecord::of(volume);
    // A service that isn't pinned has a directory on each node, and doesn't wait for this one.
    let has_twin = |own: &BindRecord| {
        BindRecord::all(cache).any(|other| {
            other.node != node
                && other.bind.path == own.bind.path
                && !other.automatic.users.is_disjoint(&own.automatic.users)
        })
    };
    let mut pods = match &bind {
        Some(record) => pods_mounting(cache, record),
        None => pods_using_claim(cache, namespace, &lost.claim.name),
    };
    pods.retain(|pod| !pod.is_finished());
    let is_awaited = pods.iter().any(|pod| pin_of(cache, pod).is_some());
    if !is_awaited && bind.as_ref().is_some_and(|own| own.is_automatic() && has_twin(own)) {
        return None;
    }
    let beside = pods.iter().find_map(|pod| {
        let namespace = pod.metadata.namespace.as_deref()?;
        let claims = claims_used_by(cache, pod);
        let mut nodes = claims.iter().filter_map(|claim| node_of_claim(cache, namespace, claim));
        nodes.find(|other| *other != node).map(str::to_owned)
    });

    let name = bind.as_ref().map_or(shown_name(claim), |record| &record.bind.path).to_owned();
    let obstacle = match &bind {
        Some(BindRecord { bind, .. }) => (configures_host(&bind.path)
            || configures_host(&bind.resolved))
        .then(|| {
            format!(
                "its files would configure the new host; if you trust them, run `pontoon volume \
                     restore {name}@{node} --node NODE`"
            )
        }),
        // Its other copy is probably newer than any backup.
        None if is_replicated(volume) => Some(format!(
            "it is replicated, and fails over by itself if its other copy is up to date; \
             otherwise, run `pontoon volume promote {name} NODE -n {namespace} --accept-loss`"
        )),
        None if !is_kept_by_node(volume) => Some(format!(
            "Pontoon doesn't provision this volume; restore its backup into a new volume with \
             `pontoon volume restore {name} -n {namespace} --as NAME`"
        )),
        None => pair.map(standby_obstacle),
    };
    Some(HeldData {
        name,
        is_bind: bind.is_some(),
        is_missed: !pods.is_empty() || !is_record(volume) || is_worth_restoring(volume),
        pods: pods.iter().filter_map(|pod| pod.metadata.uid.clone()).collect(),
        beside,
        obstacle,
        lost,
    })
}

/// The standby is probably newer than any backup.
fn standby_obstacle(pair: &PostgresPair) -> String {
    let namespace = pair.metadata.namespace.as_deref().unwrap_or_default();
    format!(
        "its database has a standby, which takes over by itself if it has every commit; \
         otherwise, run `pontoon db failover {} --stack {} --force`",
        pair.spec.database,
        StackName::new(namespace, &pair.spec.stack).argument()
    )
}

/// Whether other nodes have their own volume with this name, as for a global service. No replica
/// waits for such a volume, and it couldn't move there.
fn is_per_node(cache: &Cache, volume: &PersistentVolume) -> bool {
    recorded_name(volume).is_some_and(|name| records_named(cache, name).len() > 1)
        && VolumeUse::of(volume).slots.is_empty()
}

/// Includes the pods that have no node yet, which replace those of a node that is off.
fn pods_mounting(cache: &Cache, record: &BindRecord) -> Vec<Arc<Pod>> {
    let is_own = |mount: &MountedPath| record.is_used_by(mount);
    let pods = cache.list::<Pod>(None).filter(|pod| {
        pod.node_name().is_none_or(|node| node == record.node)
            && MountedPath::of_pod(pod).iter().any(is_own)
    });
    pods.cloned().collect()
}

/// The host paths that services write to on this node only, and that no backup has.
pub(super) fn unsaved_paths(cache: &Cache, node: &str) -> Vec<LostVolume> {
    let saved = BTreeSet::from_iter(BindRecord::all(cache).map(|record| record.bind.path));
    let mut found = BTreeMap::new();
    for (key, _) in cache.entries(STACKS, None) {
        let stack = StackName::new(key.namespace(), &key.name);
        for (service, pin) in pins_of(cache, &stack).unwrap_or_default() {
            if pin.nodes.iter().any(|other| other != node) {
                continue;
            }
            for path in pin.data.difference(&saved) {
                let problem = format!(
                    "this bind mount isn't backed up, so {service} waits for node {node}; to start \
                     it elsewhere without the files, give it the label pontoon.wait-for-node=false"
                );
                let volume = LostVolume {
                    namespace: stack.namespace.clone(),
                    name: path.clone(),
                    problem: Some(problem),
                    ..LostVolume::default()
                };
                found.insert(path.clone(), volume);
            }
        }
    }
    found.into_values().collect()
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_PINS;
    use pontoon_model::object::Object;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_host_path_is_lost_if_only_this_node_has_it() {
        let pins = json!({
            "shop_db": {"nodes": ["a"], "data": ["/srv/db"], "needs": ["/etc/db"]},
            "shop_web": {"nodes": ["a", "b"], "data": ["/mnt/share"]},
        });
        let metadata = json!({
            "namespace": "default", "name": "shop", "uid": "u",
            "annotations": {ANNOTATION_PINS: pins.to_string()},
        });
        let stack = Object::from_value(STACKS, json!({"metadata": metadata}), 1).unwrap();
        let mut cache = Cache::default();
        cache.apply(STACKS, Some("default"), "shop", Some(stack)).unwrap();

        let lost = |node| Vec::from_iter(unsaved_paths(&cache, node).into_iter().map(|it| it.name));
        assert_eq!(lost("a"), ["/srv/db"]);
        assert!(lost("b").is_empty());
    }
}
