//! Finds the services for which a deployment would wait until a lost node returns. Pure.

use pontoon_cache::Cache;
use pontoon_compose::DesiredService;
use pontoon_controllers::fencing::{is_out_of_service, recover_command};
use pontoon_docker_types::app::AppService;
use pontoon_model::docker_volumes::may_leave;
use pontoon_model::node_state::NodeExt;
use pontoon_services::mounted::Mounted;
use pontoon_services::{UpdateEffect, effect, named};
use pontoon_stack_types::plan::DestructiveChange;

use super::{Specs, Transition};

/// A volume that only a lost node has.
struct LostVolume {
    name: String,
    node: String,
    /// Whether the node was declared off, so that its replicas count as stopped.
    is_off: bool,
}

pub(super) fn find(
    transition: &Transition<'_>,
    before: &Specs<'_>,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let desired = transition.desired;
    let conflict = |service: &DesiredService| {
        let old = before.get(service.spec.name.as_str()).copied();
        let LostVolume { name, node, .. } = awaited(transition, old, &service.spec, cache)?;
        let message = format!(
            "{} can't start, because its volume {name} is on node {node}, which is not responding; \
             start the node, or if it is powered off for good, run `{}`",
            service.name,
            recover_command(&node)
        );
        Some(DestructiveChange::conflict(format!("node={node}"), message))
    };
    desired.services.iter().chain(&desired.steps).filter_map(conflict).collect()
}

fn awaited(
    transition: &Transition<'_>,
    old: Option<&AppService>,
    new: &AppService,
    cache: &Cache,
) -> Option<LostVolume> {
    if !has_replicas(new) || new.options.waits_for_node == Some(false) {
        return None;
    }
    let namespace = &transition.desired.name.namespace;
    let old = old.filter(|old| has_replicas(old));
    let needed = lost_volume(new, namespace, cache)
        .filter(|volume| !may_leave(&new.labels, &format!("{}@{}", volume.name, volume.node)));
    // The replica on the lost node can't stop, and its successor waits for that.
    let held = || lost_volume(old?, namespace, cache).filter(|volume| !volume.is_off);
    let volume = needed.or_else(held)?;

    let has_new_replicas = old.is_none()
        || named(cache, namespace, &new.name)
            .is_some_and(|found| effect(&found, new, cache) == UpdateEffect::Tasks);
    // Until its node is off, an unchanged replica counts as running. An adjustment only waits for
    // the services that it changes.
    let is_missed = volume.is_off && transition.new.controls.adjustment.is_none();
    (has_new_replicas || is_missed).then_some(volume)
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
