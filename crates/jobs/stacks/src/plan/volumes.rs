//! A stack's volumes, which behave as they do under Compose on one machine, and their part of the
//! plan. Pure.

pub(crate) mod destructive_changes;
mod foreign;
pub(crate) mod groups;
mod splits;
mod steps;
#[cfg(test)]
mod tests;
mod unnamed;
pub(crate) mod unsaved;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::volumes::{is_split, nodes_meeting, services_by_node};
use pontoon_docker_types::app::AppService;
use pontoon_image::ImageConfig;
use pontoon_services::mounted::{Mounted, Storage, constraints};
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};

use self::unnamed::Naming;
use crate::plan::{file_copies, uploads};
use crate::shared::lines::list;
use crate::shared::workloads::{present_spec, present_specs};

/// The defaults of the images that could be read, by their names in the specifications.
pub(crate) type ImageConfigs = BTreeMap<String, ImageConfig>;

/// Names the unnamed volumes, groups the services that share volumes, and gives the pre-deploy
/// commands those volumes. Returns notices.
pub(crate) fn complete(
    desired: &mut DesiredStack,
    configs: &ImageConfigs,
    is_way_back: bool,
    cache: &Cache,
) -> Result<Vec<String>, String> {
    let (stack, mut notices) = (&desired.name, Vec::new());
    let is_new_to_users = !(is_way_back || desired.is_rollback || desired.is_preview);
    for service in &mut desired.services {
        let present = present_spec(&stack.namespace, &service.spec.name, cache);
        let naming = Naming { stack, configs, present: present.as_ref(), is_way_back };
        if is_new_to_users && let Some(why) = naming.refusal(service) {
            return Err(why);
        }
        let (spec, own_notices) = naming.apply(service);
        service.spec = spec;
        notices.extend(own_notices);
    }

    let present = present_specs(desired, cache);
    if !is_way_back {
        unsaved::check(desired, &present, configs, cache)?;
    }
    destructive_changes::release_nodes(desired, is_way_back, cache);
    groups::label(desired);
    if !is_way_back {
        steps::share_volumes(desired, configs, cache)?;
    }
    uploads::number(desired, &present, None);
    notices.extend(file_copies::keep_running(desired, cache));
    Ok(notices)
}

/// A line for each volume, and the data that would be left behind or taken from another stack. The
/// destructive changes do not depend on whether the stack was [completed](complete).
pub(crate) fn plan(
    desired: &DesiredStack,
    cache: &Cache,
) -> (Vec<PlannedChange>, Vec<DestructiveChange>) {
    let present = present_specs(desired, cache);
    let destructive_changes = [
        destructive_changes::find(desired, &present, cache),
        foreign::find(desired, &present, cache),
        splits::find(desired, &present, cache),
    ];
    (lines(desired, &present, cache), destructive_changes.concat())
}

fn lines(desired: &DesiredStack, present: &[AppService], cache: &Cache) -> Vec<PlannedChange> {
    let namespace = &desired.name.namespace;
    let mut users: BTreeMap<_, (Mounted, Vec<&DesiredService>)> = BTreeMap::new();
    for service in &desired.services {
        for (id, volume) in Mounted::by_id([&service.spec]) {
            users.entry(id).or_insert((volume, Vec::new())).1.push(service);
        }
    }

    let (mut former, mut lines) = (Mounted::by_id(present), Vec::new());
    for (id, (volume, services)) in &users {
        let is_known = former.remove(id).is_some() || volume.storage() == Storage::Elsewhere;
        let nodes = volume.nodes(namespace, cache).or_else(|| is_known.then(BTreeSet::new));
        let (action, detail) = match nodes {
            None => (PlannedAction::Add, describe_new(volume, services, cache)),
            Some(nodes)
                if volume.storage() == Storage::Node
                    && is_split(&services_by_node(cache, &volume.name())) =>
            {
                (PlannedAction::Keep, format!("split: different files {}", on_nodes(&nodes)))
            }
            Some(nodes) => {
                (PlannedAction::Keep, on_nodes(&nodes) + &describe_use(volume, services, present))
            }
        };
        lines.push(PlannedChange::new(action, PlannedKind::Volume, &volume.name(), &detail));
    }

    // A service whose profile is off stays as it is, and so does a job in a rollback.
    let is_untouched = |spec: &&AppService| {
        desired.declared.contains(&spec.name)
            && desired.services.iter().all(|service| service.spec.name != spec.name)
    };
    let untouched = Mounted::by_id(present.iter().filter(is_untouched));
    for (id, volume) in &former {
        let nodes = on_nodes(&volume.nodes(namespace, cache).unwrap_or_default());
        let (action, detail) = match untouched.contains_key(id) {
            true => (PlannedAction::Keep, nodes),
            false => (PlannedAction::Remove, format!("no longer used, stays {nodes}")),
        };
        lines.push(PlannedChange::new(action, PlannedKind::Volume, &volume.name(), detail.trim()));
    }
    lines
}

/// How the replicas of a volume's only service divide it; empty if they do not.
fn of_replicas(volume: &Mounted, service: &DesiredService) -> &'static str {
    let has_several = volume.storage() == Storage::Node
        && service.spec.mode.tasks_at_once().is_none_or(|count| count > 1);
    match has_several {
        true if volume.is_per_slot() => ", one for each replica",
        true if !groups::has_all_replicas(&service.spec) => ", one for each replica's node",
        _ => "",
    }
}

/// What to know about a volume that exists, besides its nodes. It is mounted by the first service.
fn describe_use(volume: &Mounted, services: &[&DesiredService], present: &[AppService]) -> String {
    let Some(service) = services.first() else { return String::new() };
    let old = present.iter().find(|old| old.name == service.spec.name);
    let is_moved =
        Mounted::by_id(old).get(&volume.id()).is_some_and(|old| old.path() != volume.path());
    let mut text = if is_moved { format!(", now at {}", volume.path()) } else { String::new() };

    let each = of_replicas(volume, service);
    let count = |spec: &AppService| spec.mode.tasks_at_once();
    text += each;
    if !each.is_empty() && old.is_some_and(|old| count(old) < count(&service.spec)) {
        text += "; a new one starts empty";
    }
    text
}

fn describe_new(volume: &Mounted, services: &[&DesiredService], cache: &Cache) -> String {
    let names = list(services.iter().map(|service| &service.name));
    let is_local = volume.storage() == Storage::Node;
    if let [service] = services {
        return format!("new, at {} of {names}{}", volume.path(), of_replicas(volume, service));
    }

    let all = services.iter().flat_map(|service| constraints(&service.spec)).cloned();
    let is_apart = !volume.is_shared_on_node()
        || !services.iter().all(|service| service.spec.fits_one_node())
        || nodes_meeting(cache, &Vec::from_iter(all)).is_empty();
    match (is_apart, is_local) {
        (true, true) => format!("new, one on each node of {names}"),
        (true, false) => format!("new, shared by {names}"),
        (false, _) => format!("new, shared by {names} on one node"),
    }
}

/// Empty if there is no node.
fn on_nodes(nodes: &BTreeSet<String>) -> String {
    match nodes.len() {
        0 => String::new(),
        1 => format!("on node {}", list(nodes)),
        _ => format!("on nodes {}", list(nodes)),
    }
}
