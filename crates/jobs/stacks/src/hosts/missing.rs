//! Warns about the devices and external volumes that a stack expects, but no node has. Pure.
//!
//! Neither stops a deployment: another service may load the device's driver, and a node creates a
//! missing volume.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::{nodes_meeting, records_named};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_services::mounted::{Mounted, constraints};
use pontoon_stack_types::Takeover;

use super::{Facts, HostNeeds};

pub(super) fn devices(desired: &DesiredStack, facts: &Facts, cache: &Cache) -> Vec<String> {
    let lacks = |node: &String, device: &String| {
        facts.get(node).and_then(|it| it.paths.get(device)).is_some_and(|path| path.missing > 0)
    };
    let mut warnings = Vec::new();
    for service in &desired.services {
        for device in HostNeeds::of(&service.spec).devices {
            let nodes = nodes_meeting(cache, constraints(&service.spec));
            if nodes.iter().all(|node| lacks(node, &device)) {
                warnings.push(format!(
                    "{}: the service won't start, because none of the nodes it can run on has \
                     {device}; connect the device, or remove it from `devices`",
                    service.place
                ));
            }
        }
    }
    warnings
}

pub(super) fn external_volumes(
    desired: &DesiredStack,
    takeover: Option<&Takeover>,
    cache: &Cache,
) -> Vec<String> {
    if desired.name.namespace != NAMESPACE_DEFAULT {
        return Vec::new();
    }
    let mounted = desired.services.iter().flat_map(|service| Mounted::all(&service.spec));
    // The stack labels the volumes that it owns.
    let external = mounted.filter(|it| it.mount.volume_options.labels.is_empty());
    let mut names = BTreeSet::from_iter(external.map(|volume| volume.name()));
    names.retain(|name| {
        let is_copied = takeover.iter().flat_map(|it| &it.volumes).any(|it| it.volume == *name);
        !name.is_empty() && !is_copied && records_named(cache, name).is_empty()
    });
    names
        .iter()
        .map(|name| format!("no node has the external volume {name}, so it starts empty"))
        .collect()
}
