//! Finds the changes of replicas that would split a volume, or leave a part of a split one behind.

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::nodes_meeting;
use pontoon_docker_types::app::AppService;
use pontoon_services::mounted::{Mounted, Storage, constraints};
use pontoon_stack_types::plan::DestructiveChange;

use super::{groups, on_nodes};

/// Whether a stack's service replaces the replicas of a Swarm service, which had a volume per node.
fn was_spread_by_swarm(old: Option<&AppService>, new: &AppService) -> bool {
    let is_spread = |old: &AppService| {
        old.container.compose.is_none()
            && old.mode.tasks_at_once() != Some(1)
            && !groups::has_all_replicas(old)
    };
    new.container.compose.is_some() && old.is_some_and(is_spread)
}

pub(super) fn find(
    desired: &DesiredStack,
    present: &[AppService],
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let namespace = &desired.name.namespace;
    let mut destructive_changes = Vec::new();
    for service in &desired.services {
        let spec = &service.spec;
        let old = present.iter().find(|old| old.name == spec.name);
        let tasks = |spec: &AppService| spec.mode.tasks_at_once().unwrap_or(u64::MAX);
        for volume in Mounted::by_id([spec])
            .into_values()
            .filter(|it| it.is_shared_on_node() && it.storage() == Storage::Node)
        {
            let Some(nodes) = volume.nodes(namespace, cache) else { continue };
            let old = old.filter(|old| Mounted::by_id([*old]).contains_key(&volume.id()));
            // A stopped stack returns to the replicas that it had.
            let before = old.map(tasks).filter(|count| *count > 0).unwrap_or(nodes.len() as u64);
            let was_together = before == 1 || old.is_none_or(groups::has_all_replicas);
            let is_together = tasks(spec) <= 1
                || groups::keeps_replicas_together(
                    spec,
                    groups::linked_services(desired, service).len(),
                );
            let (name, user, place) = (volume.name(), &service.name, on_nodes(&nodes));
            let message = if nodes.len() > 1 && (1..before).contains(&tasks(spec)) {
                format!(
                    "the volume {name} has different files {place}, so scaling down {user} may \
                     lose files; first export each node's files with `pontoon volume export \
                     {name}@NODE`, and merge them"
                )
            } else if nodes.len() > 1 && is_together && was_spread_by_swarm(old, spec) {
                format!(
                    "the volume {name} has different files {place}, but all replicas of {user} \
                     would now use the files on one node; first export each node's files with \
                     `pontoon volume export {name}@NODE`, and merge them"
                )
            } else if nodes.len() == 1
                && was_together
                && !is_together
                && !nodes_meeting(cache, constraints(spec)).is_subset(&nodes)
            {
                let advice = if spec.fits_one_node() {
                    "first deploy a change to the stack's files"
                } else {
                    "don't spread them"
                };
                format!(
                    "the volume {name} is {place}, so replicas of {user} on other nodes would get \
                     an empty volume; to share the volume, {advice}"
                )
            } else {
                continue;
            };
            destructive_changes.push(DestructiveChange::new(format!("split={name}"), message));
        }
    }
    destructive_changes
}
