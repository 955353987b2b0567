//! Warns about the devices and external volumes that a stack expects, but no node has. Pure.
//!
//! Neither stops a deployment: another service may load the device's driver, and a node creates a
//! missing volume. A missing external network, secret or config does stop it.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::{nodes_meeting, records_named};
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::{InNamespace, ReferenceKind, References};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_services::mounted::{Mounted, constraints};
use pontoon_stack_types::Takeover;

use crate::plan::host_needs::{Facts, HostNeeds};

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

/// Fails unless the objects exist that the services name, and the stack does not make.
pub(crate) fn check_external(
    desired: &DesiredStack,
    provided_networks: &BTreeSet<String>,
    cache: &Cache,
) -> Result<(), String> {
    for service in &desired.services {
        let networks = service.spec.networks.iter().map(|network| &network.target);
        let networks = networks
            .filter(|name| !builtin::is_reserved(name) && !provided_networks.contains(*name));
        let mut named = Vec::from_iter(networks.map(|name| (ReferenceKind::Network, name.clone())));
        for container in service.spec.configs() {
            named.extend(
                container
                    .secrets
                    .iter()
                    .map(|used| (ReferenceKind::Secret, used.secret_name.clone())),
            );
            named.extend(
                container
                    .configs
                    .iter()
                    .map(|used| (ReferenceKind::Config, used.config_name.clone())),
            );
        }

        let existing = InNamespace { cache, namespace: &desired.name.namespace };
        let is_missing = |(kind, name): &&(ReferenceKind, String)| {
            existing.find(*kind, name).is_none() && !desired.has_object(*kind, &object_name(name))
        };
        if let Some((kind, name)) = named.iter().find(is_missing) {
            let command = match kind {
                ReferenceKind::Network => {
                    format!("docker network create --driver overlay --attachable {name}")
                }
                _ => format!("docker {} create {name} FILE", kind.name()),
            };
            let (place, kind) = (&service.place, kind.name());
            return Err(format!(
                "{place}: the external {kind} {name} was not found: create it first, for example \
                 with `{command}`"
            ));
        }
    }
    Ok(())
}
