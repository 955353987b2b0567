//! Finds the services that volumes link, also through other services, and tells the scheduler.

use std::collections::BTreeSet;

use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::stack_volumes::VolumeGroup;

use pontoon_services::mounted::{Mounted, Storage, VolumeId, constraints};

pub(crate) struct Group {
    pub volumes: BTreeSet<VolumeId>,
    /// Positions in the list of services.
    pub members: Vec<usize>,
}

/// A global service is in no group: it has the volume on every node.
pub(crate) fn find(services: &[DesiredService]) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (position, service) in services.iter().enumerate() {
        let shared = Mounted::all(&service.spec).into_iter().filter(Mounted::is_shared_on_node);
        let volumes = BTreeSet::from_iter(shared.map(|volume| volume.id()));
        if volumes.is_empty() || service.spec.mode.tasks_at_once().is_none() {
            continue;
        }

        let mut group = Group { volumes: volumes.clone(), members: vec![position] };
        for linked in groups.extract_if(.., |other| !other.volumes.is_disjoint(&volumes)) {
            group.volumes.extend(linked.volumes);
            group.members.extend(linked.members);
        }
        group.members.sort_unstable();
        groups.push(group);
    }
    groups
}

/// The label is the service's own, so that a change of it replaces no task.
pub(crate) fn label(desired: &mut DesiredStack) {
    for Group { volumes, members } in find(&desired.services) {
        let mut group = VolumeGroup::default();
        for (name, storage) in volumes {
            match storage {
                Storage::Claim => group.claims.insert(object_name(&name)),
                _ => group.volumes.insert(name),
            };
        }
        let specs = members.iter().map(|member| &desired.services[*member].spec);
        group.constraints = specs.flat_map(constraints).cloned().collect();

        for member in &members {
            let DesiredService { name, spec, .. } = &mut desired.services[*member];
            group.all_replicas = keeps_replicas_together(spec, members.len());
            spec.marks.volume_group = Some(group.clone());
            for step in desired.steps.iter_mut().filter(|step| step.name == *name) {
                step.spec.marks.volume_group = Some(group.clone());
            }
        }
    }
}

/// Whether its label puts all replicas of a service on one node.
pub(crate) fn has_all_replicas(spec: &AppService) -> bool {
    spec.marks.volume_group.as_ref().is_some_and(|group| group.all_replicas)
}

/// Whether all replicas share the volumes of a group with this many services. Those of a Swarm
/// service that has its volumes to itself are spread.
pub(crate) fn keeps_replicas_together(spec: &AppService, services: usize) -> bool {
    spec.fits_one_node() && (services > 1 || spec.container.compose.is_some())
}

/// A service, and the others in its group.
pub(crate) fn linked_services<'d>(
    desired: &'d DesiredStack,
    service: &'d DesiredService,
) -> Vec<&'d AppService> {
    let specs = |group: Group| {
        Vec::from_iter(group.members.into_iter().map(|member| &desired.services[member].spec))
    };
    let mut groups = find(&desired.services).into_iter().map(specs);
    groups
        .find(|specs| specs.iter().any(|spec| spec.name == service.spec.name))
        .unwrap_or_else(|| vec![&service.spec])
}
