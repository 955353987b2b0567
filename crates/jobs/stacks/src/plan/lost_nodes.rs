//! Finds the services for which a deployment would wait until a lost node returns. Pure.
//!
//! Only a new request is refused. A deployment that has begun waits for a node that restarts,
//! because it may already have stopped the stack, and gives up once the node is declared off.

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::fencing::{is_out_of_service, recover_command};
use pontoon_docker_types::app::AppService;
use pontoon_model::docker_volumes::may_leave;
use pontoon_model::node_state::NodeExt;
use pontoon_services::mounted::Mounted;
use pontoon_services::{UpdateEffect, effect, named};
use pontoon_stack_types::plan::DestructiveChange;
use pontoon_stack_types::{Adjustment, StackVersion};

use crate::shared::workloads::present_spec;

/// A volume that only a lost node has.
struct LostVolume {
    name: String,
    node: String,
    /// Whether the node was declared off, so that its replicas count as stopped.
    is_off: bool,
}

impl LostVolume {
    fn explain(&self, service: &DesiredService) -> String {
        let Self { name, node, .. } = self;
        format!(
            "{} can't start, because its volume {name} is on node {node}, which is not responding; \
             start the node, or if it is powered off for good, run `{}`",
            service.name,
            recover_command(node)
        )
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
    if matches!(adjustment, Some(Adjustment::Database(_))) {
        return Vec::new();
    }
    let conflict = |service: &DesiredService| {
        let volume = awaited(&desired.name.namespace, &service.spec, adjustment.is_some(), cache)?;
        Some(DestructiveChange::conflict(format!("node={}", volume.node), volume.explain(service)))
    };
    desired.services.iter().chain(&desired.steps).filter_map(conflict).collect()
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
    // Most clusters have no lost node, and reading each service is costly.
    if !waits(new) || !cache.list::<Node>(None).any(|node| node.is_recorded_lost()) {
        return None;
    }
    let old = present_spec(namespace, &new.name, cache).filter(has_replicas);
    // The replica on the lost node can't stop, and its successor waits for that.
    let held = || lost_volume(old.as_ref()?, namespace, cache).filter(|volume| !volume.is_off);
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
    let volume = lost_volume(spec, namespace, cache).filter(|_| waits(spec))?;
    (!may_leave(&spec.labels, &format!("{}@{}", volume.name, volume.node))).then_some(volume)
}

fn waits(spec: &AppService) -> bool {
    has_replicas(spec) && spec.options.waits_for_node != Some(false)
}

/// A global service needs no particular node, and no deployment waits for a scheduled one.
fn has_replicas(spec: &AppService) -> bool {
    spec.mode.tasks_at_once().is_some_and(|count| count > 0) && !spec.is_scheduled()
}

fn lost_volume(spec: &AppService, namespace: &str, cache: &Cache) -> Option<LostVolume> {
    let is_lost = |node: &String| cache.node(node).is_some_and(|node| node.is_recorded_lost());
    Mounted::all(spec).into_iter().find_map(|volume| {
        let mut nodes = volume.nodes(namespace, cache).filter(|nodes| nodes.iter().all(is_lost))?;
        let node = nodes.pop_first()?;
        Some(LostVolume { name: volume.name(), is_off: is_out_of_service(cache, &node), node })
    })
}
