//! Finds what a stack expects, but the cluster doesn't have. Pure.
//!
//! A missing external volume, network, secret or config stops a deployment. A missing device only
//! gets a warning, because another service may load its driver.

use std::collections::BTreeSet;
use std::path::Path;

use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::{nodes_meeting, records_named};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::{InNamespace, ReferenceKind, References};
use pontoon_model::names::{ANNOTATION_VOLUMES_DIRECTORY, DOCKER_VOLUMES_DIRECTORY};
use pontoon_services::mounted::{Mounted, Storage, constraints};
use pontoon_stack_types::Takeover;

use crate::plan::host_needs::{Facts, HostNeeds};
use crate::plan::takeover::imports;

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

/// The external volumes that a deployment starts to use, and that the cluster has no record of.
pub(super) struct UnknownVolumes(Vec<Mounted>);

impl UnknownVolumes {
    pub(super) fn new(
        desired: &DesiredStack,
        present: &[AppService],
        takeover: Option<&Takeover>,
        cache: &Cache,
    ) -> Self {
        let has_tasks = |spec: &&AppService| spec.mode.tasks_at_once() != Some(0);
        let in_use = Mounted::by_id(present.iter().filter(has_tasks));
        let copied = takeover.map(|it| imports(desired, it, "")).unwrap_or_default();
        let is_known = |volume: &Mounted| match volume.storage() {
            Storage::Claim => {
                let claim = object_name(&volume.name());
                cache.get::<PersistentVolumeClaim>(Some(&desired.name.namespace), &claim).is_some()
            }
            _ => !records_named(cache, &volume.name()).is_empty(),
        };

        let specs = desired.services.iter().chain(&desired.steps).map(|service| &service.spec);
        let mut volumes = Mounted::by_id(specs.filter(has_tasks));
        volumes.retain(|id, volume| {
            // The stack labels the volumes that it owns.
            volume.mount.volume_options.labels.is_empty()
                && !volume.name().contains("{{")
                && !in_use.contains_key(id)
                && !copied.iter().any(|import| import.volume == volume.name())
                && !is_known(volume)
        });
        Self(volumes.into_values().collect())
    }

    /// The paths to ask the nodes for. A volume that mounts a share never gets a record, and a new
    /// one may not have it yet.
    pub(super) fn paths(&self, cache: &Cache) -> Vec<String> {
        let on_nodes = |volume| cache.list::<Node>(None).filter_map(move |it| path_on(it, volume));
        self.0.iter().flat_map(on_nodes).collect()
    }

    /// Fails unless the nodes have them all. A task would create an empty one.
    pub(super) fn check(&self, facts: &Facts, cache: &Cache) -> Result<(), String> {
        let exists = |volume: &Mounted| {
            facts.iter().any(|(node, facts)| {
                let path = cache.node(node).and_then(|node| path_on(node, volume));
                path.and_then(|path| facts.paths.get(&path)).is_some_and(|it| it.missing == 0)
            })
        };
        let Some(volume) = self.0.iter().find(|volume| !exists(volume)) else { return Ok(()) };
        let name = volume.name();
        let creation = match volume.storage() {
            Storage::Claim => format!("the PersistentVolumeClaim {}", object_name(&name)),
            _ => format!("it with `docker volume create {name}`"),
        };
        Err(format!(
            "the external volume {name} was not found: check its name with `pontoon volume ls`, or \
             to start with an empty volume, create {creation}"
        ))
    }
}

/// The directory that a node has if it has this Docker volume.
fn path_on(node: &Node, volume: &Mounted) -> Option<String> {
    let of_claims = node.metadata.annotations.as_ref()?.get(ANNOTATION_VOLUMES_DIRECTORY)?;
    let path = Path::new(of_claims).with_file_name(DOCKER_VOLUMES_DIRECTORY).join(volume.name());
    (volume.storage() == Storage::Node).then(|| path.display().to_string())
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
