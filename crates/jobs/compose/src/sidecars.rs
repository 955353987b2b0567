//! Services with `network_mode: service:NAME`. Each becomes a further container in the tasks of that
//! service, its host.

use std::collections::BTreeSet;

use pontoon_docker_types::app::{AppContainer, AppService};
use pontoon_docker_types::spec::{is_default, restart_policy};
use pontoon_model::docker::{TaskRestartCondition, TaskRestartPolicy};

use crate::error::{ComposeError, ComposeResult};
use crate::service::{DependencyCondition, ServiceDependency, StackService};

/// The beginning of the labels that Docker's clients give to all services.
const DOCKER_LABELS: &str = "com.docker.";

/// Takes the sidecars out of the services. Their hosts get their dependencies and dependents.
pub(crate) fn separate(
    services: &mut Vec<StackService>,
    notices: &mut Vec<String>,
) -> ComposeResult<Vec<StackService>> {
    mark_awaited(services);
    crate::semantics::order_sidecars(services)?;
    let mut sidecars: Vec<_> = services.extract_if(.., |service| service.host.is_some()).collect();
    for sidecar in &mut sidecars {
        let Some(host) = sidecar.host.clone() else { continue };
        let (name, place) = (&host.service, &host.place);
        let error = |why: String| ComposeError::new(format!("{place}: {why}"));

        let found = services.iter_mut().find(|service| service.name == *name).ok_or_else(|| {
            error(format!("{name} must be an active service with a network of its own"))
        })?;
        if let Some(field) = field_of_host(sidecar) {
            return Err(error(format!(
                "this service runs as a sidecar of {name}; move {field} to the service {name}"
            )));
        }
        found.dependencies.append(&mut sidecar.dependencies);

        if sidecar.spec.container.config.stop_grace_period.take().is_some() {
            notices.push(format!(
                "{place}: as a sidecar, this service uses the grace period of {name}"
            ));
        }
    }

    for service in services {
        for needed in &mut service.dependencies {
            let Some(sidecar) = sidecars.iter().find(|one| one.name == needed.service) else {
                continue;
            };
            if let Some(host) = &sidecar.host {
                needed.service.clone_from(&host.service);
            }
            // The task keeps running, and is ready once this sidecar has succeeded.
            if needed.condition == DependencyCondition::Completed && is_awaited(sidecar) {
                needed.condition = DependencyCondition::Healthy;
            }
        }

        // A service that needs itself and has no sidecars is a mistake, which is reported later.
        let is_host = sidecars.iter().flat_map(|one| &one.host).any(|h| h.service == service.name);
        let is_own = |needed: &mut ServiceDependency| is_host && needed.service == service.name;
        let own = service.dependencies.extract_if(.., is_own);
        for needed in own.filter(|needed| needed.condition != DependencyCondition::Started) {
            let why = "has no effect: services that share a network start together";
            notices.push(format!("{}: {why}", needed.place));
        }
    }
    Ok(sidecars)
}

fn is_awaited(sidecar: &StackService) -> bool {
    sidecar.spec.container.compose.as_ref().is_some_and(|compose| compose.is_awaited)
}

/// Marks the sidecars whose end a service waits for. If the host ends too, a service outside the
/// task waits for the end of the whole task instead.
fn mark_awaited(services: &mut [StackService]) {
    let awaits = |service: &StackService, name: &str| {
        let mut all = service.dependencies.iter();
        all.any(|it| it.service == name && it.condition == DependencyCondition::Completed)
    };
    let ends = |service: &StackService| {
        service.spec.is_job()
            || service.spec.restart_condition() == "none"
            || services.iter().any(|other| awaits(other, &service.name))
    };

    let mut awaited = BTreeSet::new();
    for host in services.iter() {
        for sidecar in of(host, services) {
            let is_awaited_by = |other: &StackService| awaits(other, &sidecar.name);
            if of(host, services).any(is_awaited_by)
                || (!ends(host) && services.iter().any(is_awaited_by))
            {
                awaited.insert(sidecar.name.clone());
            }
        }
    }
    for sidecar in services.iter_mut().filter(|service| awaited.contains(&service.name)) {
        sidecar.spec.container.compose.iter_mut().for_each(|compose| compose.is_awaited = true);
    }
}

/// Gives sidecars their own restart policies. None is restarted in more cases than its host, since
/// it would keep a task alive whose service has ended.
pub(crate) fn set_restart_policies(
    services: &[StackService],
    sidecars: &mut [StackService],
    notices: &mut Vec<String>,
) {
    for sidecar in sidecars {
        let Some(link) = &sidecar.host else { continue };
        let Some(host) = services.iter().find(|host| host.name == link.service) else { continue };
        let of_host = stated_policy(host).unwrap_or_default();
        let Some(own) = wanted_policy(sidecar, &of_host).filter(|own| *own != of_host) else {
            continue;
        };
        let is_possible = persistence(own.condition) <= persistence(of_host.condition);
        match &mut sidecar.spec.container.compose {
            Some(compose) if is_possible => compose.restart = Some(own),
            _ => notices.push(format!(
                "{}: as a sidecar, this service uses the restart policy of {}",
                link.place, host.name
            )),
        }
    }
}

/// Without `restart`, a sidecar may end with success like any other service that isn't a server.
fn wanted_policy(sidecar: &StackService, of_host: &TaskRestartPolicy) -> Option<TaskRestartPolicy> {
    use TaskRestartCondition::{Any, OnFailure};
    let with = |condition| TaskRestartPolicy { condition, ..TaskRestartPolicy::default() };
    let may_end = sidecar.spec.container.compose.is_some() && !sidecar.is_server();
    match stated_policy(sidecar) {
        Some(own) if own.condition == Any && is_awaited(sidecar) => {
            Some(TaskRestartPolicy { condition: OnFailure, ..own })
        }
        Some(own) => Some(own),
        None if is_awaited(sidecar) => Some(with(TaskRestartCondition::None)),
        None => (may_end && of_host.condition == Any).then(|| with(OnFailure)),
    }
}

fn stated_policy(service: &StackService) -> Option<TaskRestartPolicy> {
    restart_policy(service.spec.restart_policy.as_ref()?).ok()
}

fn persistence(condition: TaskRestartCondition) -> u8 {
    match condition {
        TaskRestartCondition::None => 0,
        TaskRestartCondition::OnFailure => 1,
        TaskRestartCondition::Any => 2,
    }
}

/// A field of a sidecar that is about its whole task.
fn field_of_host(sidecar: &StackService) -> Option<&'static str> {
    let spec = &sidecar.spec;
    let has_labels = !spec.labels.keys().all(|name| name.starts_with(DOCKER_LABELS))
        || !spec.routes.is_empty()
        || !spec.sidecars.is_empty()
        || !is_default(&spec.options);
    let fields = [
        ("`ports`", !is_default(&spec.endpoint) || spec.bound_ports().next().is_some()),
        ("`x-ports` and `deploy.labels`", has_labels),
        ("the mode and the replicas", !spec.mode.replicated.as_ref().is_some_and(is_default)),
        ("`platform` and `deploy.placement`", !is_default(&spec.placement)),
        ("`deploy.update_config`", spec.update_config.is_some()),
        ("`deploy.rollback_config`", spec.rollback_config.is_some()),
        ("`pre_start`", !sidecar.pre_start.is_empty()),
        ("`x-pre_deploy`", sidecar.pre_deploy.is_some()),
    ];
    fields.into_iter().find(|(_, is_set)| *is_set).map(|(field, _)| field)
}

/// The sidecars of a service.
pub(crate) fn of<'s>(
    service: &'s StackService,
    sidecars: &'s [StackService],
) -> impl Iterator<Item = &'s StackService> {
    sidecars.iter().filter(|one| one.host.as_ref().is_some_and(|host| host.service == service.name))
}

/// The specification of a service with those of its sidecars.
pub(crate) fn spec_with(service: &StackService, sidecars: &[StackService]) -> AppService {
    let mut spec = service.spec.clone();
    let container = |sidecar: &StackService| AppContainer {
        name: sidecar.spec.name.clone(),
        ..sidecar.spec.container.clone()
    };
    let containers = Vec::from_iter(of(service, sidecars).map(container));
    if containers.iter().any(AppContainer::has_files) {
        spec.options.restarts_on_change.get_or_insert(true);
    }
    if !containers.is_empty() {
        spec.sidecars = containers;
    }
    spec
}
