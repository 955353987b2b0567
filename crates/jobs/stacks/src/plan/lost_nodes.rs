//! Finds the services for which a deployment would wait until a lost node returns. A node also
//! counts as lost if it was removed, or if only its daemon is down. Pure.
//!
//! Only a new request is refused. A deployment that has begun waits for a node that restarts,
//! because it may already have stopped the stack, and gives up once the node is declared off.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::fencing::{is_out_of_service, recover_command};
use pontoon_controllers::volumes::{nodes_of_slots, records_named};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::docker_volumes::may_leave;
use pontoon_model::node_state::NodeExt;
use pontoon_model::volumes::only_node;
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_services::{UpdateEffect, effect, named};
use pontoon_stack_types::plan::DestructiveChange;
use pontoon_stack_types::{Adjustment, StackVersion};

use crate::read::databases::pair::as_primary;
use crate::shared::workloads::present_spec;

/// A volume has no record of more replicas.
const REPLICAS_MAX: u64 = 256;

/// Why a node starts and stops no task.
#[derive(Clone, Copy)]
pub(crate) enum Outage {
    NotResponding,
    /// Its containers may still run.
    DaemonDown,
    Removed,
}

impl Outage {
    pub(crate) fn of(node: &str, cache: &Cache) -> Option<Self> {
        match cache.node(node) {
            None => Some(Self::Removed),
            Some(node) if node.is_recorded_lost() => Some(Self::NotResponding),
            Some(node) => node.is_recorded_down().then_some(Self::DaemonDown),
        }
    }

    /// Continues "the volume is on", and names the way out.
    pub(crate) fn explain(self, node: &str) -> String {
        let recover = recover_command(node);
        match self {
            Self::NotResponding => format!(
                "node {node}, which is not responding; start the node, or if it is powered off for \
                 good, run `{recover}`"
            ),
            Self::DaemonDown => format!(
                "node {node}, whose daemon is not responding; run `systemctl restart pontoon` \
                 there, or power the node off and run `{recover}`"
            ),
            Self::Removed => format!(
                "node {node}, which is no longer in the cluster; join the node again, or restore \
                 its data on the other nodes with `{recover}`"
            ),
        }
    }
}

/// A volume that only a lost node has.
struct LostVolume {
    name: String,
    node: String,
    outage: Outage,
    /// Whether the node was declared off or removed, so that its replicas count as stopped.
    is_off: bool,
}

impl LostVolume {
    fn explain(&self, service: &DesiredService) -> String {
        let (name, place) = (&self.name, self.outage.explain(&self.node));
        format!("{} can't start, because its volume {name} is on {place}", service.name)
    }
}

/// Why a new request for this version is refused.
pub(crate) fn conflicts(
    desired: &DesiredStack,
    version: &StackVersion,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let adjustment = version.controls.adjustment.as_ref();
    // A `db` command checks the nodes itself, before the first of its deployments.
    if matches!(adjustment, Some(Adjustment::Database(_))) || !has_lost_volume(cache) {
        return Vec::new();
    }
    let conflict = |service: &DesiredService| {
        let service = &*as_primary(desired, service, cache);
        let volume = awaited(&desired.name.namespace, &service.spec, adjustment.is_some(), cache)?;
        Some(DestructiveChange::conflict(format!("node={}", volume.node), volume.explain(service)))
    };
    desired.services.iter().chain(&desired.steps).filter_map(conflict).collect()
}

/// Names the services that a deployment leaves unchanged on a lost node. They don't stop it, so that
/// the other services can still be deployed.
pub(crate) fn notices(desired: &DesiredStack, cache: &Cache) -> Vec<String> {
    if !has_lost_volume(cache) {
        return Vec::new();
    }
    let notice = |service: &DesiredService| {
        let service = &*as_primary(desired, service, cache);
        let LostVolume { name, node, outage, .. } =
            needed(&service.spec, &desired.name.namespace, cache)?;
        let place = outage.explain(&node);
        Some(format!("{} may be down, because its volume {name} is on {place}", service.name))
    };
    desired.services.iter().filter_map(notice).collect()
}

/// Most clusters have none, and reading each service is costly.
fn has_lost_volume(cache: &Cache) -> bool {
    let mut nodes = cache.list::<PersistentVolume>(None).filter_map(|volume| only_node(volume));
    nodes.any(|node| Outage::of(node, cache).is_some())
}

/// Why a rollout can stop waiting for this service.
pub(crate) fn why_hopeless(
    service: &DesiredService,
    namespace: &str,
    cache: &Cache,
) -> Option<String> {
    let volume = needed(&service.spec, namespace, cache).filter(|volume| volume.is_off)?;
    Some(volume.explain(service))
}

fn awaited(
    namespace: &str,
    new: &AppService,
    is_adjustment: bool,
    cache: &Cache,
) -> Option<LostVolume> {
    if !waits(new) {
        return None;
    }
    let old = present_spec(namespace, &new.name, cache).filter(has_replicas);
    // The replica on the lost node can't stop, and its successor waits for that.
    let held = || lost_volumes(old.as_ref()?, namespace, cache).into_iter().find(|it| !it.is_off);
    let volume = needed(new, namespace, cache).or_else(held)?;

    let has_new_replicas = old.is_none()
        || named(cache, namespace, &new.name)
            .is_some_and(|found| effect(&found, new, cache) == UpdateEffect::Tasks);
    // Until its node is off, an unchanged replica counts as running. An adjustment only waits for
    // the services that it changes.
    (has_new_replicas || (volume.is_off && !is_adjustment)).then_some(volume)
}

/// A lost volume without which the service doesn't start.
fn needed(spec: &AppService, namespace: &str, cache: &Cache) -> Option<LostVolume> {
    let mut volumes = lost_volumes(spec, namespace, cache).into_iter().filter(|_| waits(spec));
    volumes.find(|volume| !may_leave(&spec.labels, &format!("{}@{}", volume.name, volume.node)))
}

fn waits(spec: &AppService) -> bool {
    has_replicas(spec) && spec.options.waits_for_node != Some(false)
}

/// A global service needs no particular node, and no deployment waits for a scheduled one.
fn has_replicas(spec: &AppService) -> bool {
    spec.mode.tasks_at_once().is_some_and(|count| count > 0) && !spec.is_scheduled()
}

/// The volumes of the service's replicas that no working node has.
fn lost_volumes(spec: &AppService, namespace: &str, cache: &Cache) -> Vec<LostVolume> {
    let replicas = spec.mode.tasks_at_once().unwrap_or(1).min(REPLICAS_MAX);
    let mut places = BTreeSet::new();
    for volume in Mounted::all(spec) {
        if volume.storage() != Storage::Node {
            places.extend(volume.nodes(namespace, cache).map(|nodes| (volume.name(), nodes)));
            continue;
        }
        for replica in 1..=replicas {
            let name = volume.name_in(&replica.to_string());
            let nodes = nodes_for(&format!("{}.{replica}", object_name(&spec.name)), &name, cache);
            places.insert((name, nodes));
        }
    }

    let lost = |(name, mut nodes): (String, BTreeSet<String>)| {
        let node = nodes.pop_first()?;
        let outage = Outage::of(&node, cache)?;
        let is_off = is_out_of_service(cache, &node);
        let are_all_lost = nodes.iter().all(|other| Outage::of(other, cache).is_some());
        are_all_lost.then_some(LostVolume { name, node, outage, is_off })
    };
    places.into_iter().filter_map(lost).collect()
}

/// The nodes on which a replica can get a Docker volume. One that has run stays with its own.
fn nodes_for(slot: &str, volume: &str, cache: &Cache) -> BTreeSet<String> {
    if let Some(node) = nodes_of_slots(cache, volume).remove(slot) {
        return [node].into();
    }
    let records = records_named(cache, volume);
    records.iter().filter_map(|record| only_node(record)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{
        ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PROVISIONED_BY,
        LABEL_HOSTNAME, PROVISIONER_DOCKER,
    };
    use pontoon_model::node_state::{DAEMON_DOWN, LOST};
    use pontoon_model::resource::{NODES, PERSISTENT_VOLUMES};
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, desired, insert};

    fn version(replicas: u32, volume: &str) -> DesiredStack {
        let service = format!("{{image: a, volumes: ['data:/data'], scale: {replicas}}}");
        let file = format!("services: {{db: {service}}}\nvolumes: {{data: {{name: '{volume}'}}}}");
        desired("default", "shop", &file)
    }

    /// The first replica has had its volume on `a`, and the second on `b`, which may be missing.
    fn cluster(volumes: [&str; 2], ready_of_b: Option<(&str, &str)>) -> Cache {
        let mut cache = cache_with(&[]);
        for (node, ready) in [("a", Some(("True", ""))), ("b", ready_of_b)] {
            let Some((status, reason)) = ready else { continue };
            let ready = json!({"type": "Ready", "status": status, "reason": reason});
            let node = json!({"metadata": {"name": node}, "status": {"conditions": [ready]}});
            insert(&mut cache, NODES, node);
        }
        for (replica, node, name) in [(1, "a", volumes[0]), (2, "b", volumes[1])] {
            let used = json!({"slots": {format!("{}.{replica}", object_name("shop_db")): 1}});
            let annotations = json!({
                ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: name,
                ANNOTATION_DOCKER_VOLUME_USE: used.to_string(),
            });
            let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [node]});
            let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [host]}]});
            let record = json!({
                "metadata": {"name": node, "annotations": annotations},
                "spec": {"local": {"path": "/v"}, "nodeAffinity": {"required": terms}},
            });
            insert(&mut cache, PERSISTENT_VOLUMES, record);
        }
        cache
    }

    #[test]
    fn no_replica_waits_for_a_node_that_is_lost_removed_or_without_its_daemon() {
        for (name, volumes) in [("v{{.Task.Slot}}", ["v1", "v2"]), ("v", ["v", "v"])] {
            let refusals = |replicas, cache: &Cache| {
                conflicts(&version(replicas, name), &StackVersion::default(), cache)
            };
            assert_eq!(refusals(2, &cluster(volumes, Some(("True", "")))), []);

            for (ready, advice) in [
                (Some(("Unknown", LOST)), "start the node"),
                (Some(("False", DAEMON_DOWN)), "systemctl restart pontoon"),
                (None, "no longer in the cluster"),
            ] {
                let cache = cluster(volumes, ready);
                assert_eq!(refusals(1, &cache), []);
                assert_eq!(
                    [1, 2].map(|count| notices(&version(count, name), &cache).len()),
                    [0, 1]
                );
                let message = &refusals(2, &cache)[0].message;
                assert!(message.contains(advice) && message.contains("recover b"), "{message}");

                // A rollout that has begun still waits for a node that may restart.
                let gives_up = why_hopeless(&version(2, name).services[0], "default", &cache);
                assert_eq!(gives_up.is_some(), ready.is_none());
            }
        }
    }
}
