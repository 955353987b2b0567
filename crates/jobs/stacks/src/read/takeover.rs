//! Finds the containers, volumes and services that a new stack would replace.

pub(crate) mod swarm;

use std::collections::BTreeSet;
use std::path::Path;

use pontoon_compose::{DesiredStack, ProjectPath};
use pontoon_data_wire::host::HostQuery;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::{OriginalContainer, OriginalMount};
use pontoon_model::stack_volumes::is_system_path;
use pontoon_stack_types::{
    COMPOSE_ONLY_PROTOCOL, Stack, StackDeployment, StackVersion, Takeover, TakeoverOutcome,
};
use pontoon_volumes::Hosts;

use crate::read::history;
use crate::read::host::DataOptions;
use crate::shared::workloads;

/// Whether one of these deployments has let outside requests reach the copied data.
pub(crate) fn is_committed(deployments: &[StackDeployment]) -> bool {
    deployments.iter().any(|it| it.status.takeover == Some(TakeoverOutcome::Committed))
}

/// The takeover of a deployment after these.
pub(crate) fn pending<'v>(
    version: &'v StackVersion,
    earlier: &[StackDeployment],
) -> Option<&'v Takeover> {
    version
        .takeover
        .as_ref()
        .filter(|_| history::current(earlier).is_none() && !is_committed(earlier))
}

/// Looks for the containers and volumes that a stack which has never run would replace.
pub(crate) async fn find(
    options: &DataOptions,
    desired: &DesiredStack,
    paths: &[ProjectPath],
) -> Result<Option<Takeover>, String> {
    let found = search(options, desired, paths).await?;
    // A leader of 0.6.0 would undo a committed takeover, and remove Swarm services after a failure.
    if found.is_some() && options.host.objects.store().protocol() < COMPOSE_ONLY_PROTOCOL {
        return Err(format!(
            "the data of {} can't be taken over while the cluster's upgrade can still be rolled \
             back; deploy again one hour after the upgrade",
            desired.name.name
        ));
    }
    Ok(found)
}

async fn search(
    options: &DataOptions,
    desired: &DesiredStack,
    paths: &[ProjectPath],
) -> Result<Option<Takeover>, String> {
    let name = &desired.name;
    if !options.may_take_over || desired.is_preview {
        return Ok(None);
    }
    match options.host.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await {
        Ok(stack) if stack.status.current > 0 => return Ok(None),
        Err(status) if !status.is_not_found() => return Err(status.message),
        _ => {}
    }
    if workloads::workloads_of(name, &options.host.view.read()).next().is_some() {
        return swarm::find(desired, paths, &options.host.view.read());
    }
    let mut query = writers_query(desired, &[]);
    query.paths = paths.iter().map(|path| path.source.display().to_string()).collect();

    let mut found: Option<Takeover> = None;
    for (node, mut facts) in Hosts::new(&options.host.volumes).inspect_hosts(&query).await {
        for mount in facts.containers.iter_mut().flat_map(|container| &mut container.mounts) {
            mount.is_in_project = query.paths.contains(&mount.source);
        }
        let is_default = name.namespace == NAMESPACE_DEFAULT;
        let (containers, others): (Vec<_>, Vec<_>) = facts
            .containers
            .into_iter()
            .partition(|it| is_default && it.project == name.name && !it.service.is_empty());
        for other in others.iter().filter(|other| other.is_running) {
            if let Some(mount) = other.mounts.iter().find(|it| it.is_in_project && it.is_writable) {
                return Err(still_writes(other, &node, &mount.source));
            }
        }
        if !is_default || (containers.is_empty() && facts.volumes.is_empty()) {
            continue;
        }
        match &found {
            None => {
                let volumes = facts.volumes;
                found = Some(Takeover { node, containers, volumes, ..Takeover::default() });
            }
            // Nodes on one machine see the same dockerd.
            Some(first) if !containers.is_empty() && first.containers == containers => {}
            Some(first) => {
                return Err(format!(
                    "the nodes {} and {node} both have a Compose project {}; remove one, or \
                     choose another --name",
                    first.node, name.name
                ));
            }
        }
    }
    Ok(found)
}

/// The original's mount at this path of a service. A running container counts before a stopped one.
pub(crate) fn original<'t>(
    takeover: &'t Takeover,
    service: &str,
    target: &str,
) -> Option<(&'t OriginalContainer, &'t OriginalMount)> {
    let containers = takeover.containers.iter().filter(|container| container.service == service);
    let container = containers.min_by_key(|container| (!container.is_running, &container.name))?;
    Some((
        container,
        container.mounts.iter().find(|it| Path::new(&it.target) == Path::new(target))?,
    ))
}

pub(crate) fn has_path(takeover: &Takeover, path: &ProjectPath) -> bool {
    path.users.iter().any(|(service, target)| original(takeover, service, target).is_some())
}

/// Each mount of a stack, with its container's name in the file and its service.
pub(crate) fn mounts(
    desired: &DesiredStack,
) -> impl Iterator<Item = (&String, &AppService, &TaskMount)> {
    desired.services.iter().flat_map(|service| {
        let containers =
            std::iter::once(&service.name).chain(&service.sidecars).zip(service.spec.configs());
        containers.flat_map(move |(name, config)| {
            config.mounts.iter().map(move |mount| (name, &service.spec, mount))
        })
    })
}

/// The writable volumes and host paths that the stack doesn't have yet.
pub(crate) fn new_data<'d>(
    desired: &'d DesiredStack,
    present: &[AppService],
) -> Vec<(&'d AppService, &'d TaskMount)> {
    let known =
        BTreeSet::from_iter(present.iter().flat_map(AppService::mounts).map(|it| &it.source));
    let is_new = |mount: &TaskMount| {
        !mount.read_only
            && !mount.source.is_empty()
            && !is_system_path(&mount.source)
            && !known.contains(&mount.source)
            && mount.storage_class().is_none()
    };
    mounts(desired)
        .filter(|(_, _, mount)| is_new(mount))
        .map(|(_, service, mount)| (service, mount))
        .collect()
}

/// Asks for the containers that may have the data which a deployment adds.
pub(crate) fn writers_query(desired: &DesiredStack, present: &[AppService]) -> HostQuery {
    let mut query = HostQuery::default();
    if present.is_empty() || !new_data(desired, present).is_empty() {
        query.project = Some(desired.name.name.clone());
        for (_, _, mount) in mounts(desired).filter(|(_, _, mount)| !mount.source.is_empty()) {
            let sources = if mount.is_bind() { &mut query.paths } else { &mut query.volumes };
            sources.insert(mount.source.clone());
        }
    }
    query
}

pub(crate) fn still_writes(container: &OriginalContainer, node: &str, data: &str) -> String {
    let advice = match container.service.is_empty() {
        true => String::new(),
        false => format!(
            ", or have a cluster admin take it over with `pontoon deploy --name {}` in its \
             directory",
            container.project
        ),
    };
    format!(
        "the container {} on node {node} still writes to {data}; stop and remove it{advice}",
        container.name
    )
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::DeploymentPhase;

    use super::*;

    #[test]
    fn a_committed_takeover_is_never_repeated() {
        let version = StackVersion { takeover: Some(Takeover::default()), ..Default::default() };
        let mut failed = [StackDeployment::default()];
        failed[0].status.phase = DeploymentPhase::Failed;
        for (outcome, is_pending) in [
            (TakeoverOutcome::Undone, true),
            (TakeoverOutcome::UndoFailed, true),
            (TakeoverOutcome::Committed, false),
        ] {
            failed[0].status.takeover = Some(outcome);
            assert_eq!(pending(&version, &failed).is_some(), is_pending, "{outcome:?}");
        }
    }
}
