//! Services with `network_mode: service:NAME`. Each becomes a further container in the tasks of that
//! service, its host.

use pontoon_docker_types::app::{AppContainer, AppService};
use pontoon_docker_types::spec::is_default;

use crate::error::{ComposeError, ComposeResult};
use crate::service::{DependencyCondition, ServiceDependency, StackService};

/// The beginning of the labels that Docker's clients give to all services.
const DOCKER_LABELS: &str = "com.docker.";

/// Takes the sidecars out of the services. Their hosts get their dependencies and dependents.
pub(crate) fn separate(
    services: &mut Vec<StackService>,
    notices: &mut Vec<String>,
) -> ComposeResult<Vec<StackService>> {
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

        let grace = sidecar.spec.container.config.stop_grace_period.take();
        if grace.is_some() || sidecar.spec.restart_condition() != "any" {
            notices.push(format!(
                "{place}: as a sidecar, this service uses the restart policy and grace period of \
                 {name}"
            ));
        }
    }

    for service in services {
        let host_of = |name: &str| sidecars.iter().find(|one| one.name == name)?.host.as_ref();
        for needed in &mut service.dependencies {
            if let Some(host) = host_of(&needed.service) {
                needed.service.clone_from(&host.service);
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
