//! Lets new defaults wait for a service's next restart. Pure.
//!
//! A version has two forms: the current one, and the one that earlier releases rendered. A service
//! that still runs in the former form keeps it, unless its replicas are replaced anyway.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::{DesiredObject, DesiredService, DesiredStack, Lifetime};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::stack::StackName;
use pontoon_services::{UpdateEffect, effect, named};
use pontoon_stack_types::ServiceRecord;

use crate::shared::workloads::spec_of;

/// Chooses each service's form, once the images are pinned. Returns a notice for each service that
/// lacks something until its restart.
///
/// `restored` has the services as they were before a deployment that is being rolled back. They get
/// their form back, because a new default may be the reason for the failure.
pub(crate) fn choose_forms(
    desired: &mut DesiredStack,
    restored: &[ServiceRecord],
    cache: &Cache,
) -> Vec<String> {
    let Some(former) = desired.former.take() else { return Vec::new() };
    let mut notices = Vec::new();
    let mut replaced = BTreeSet::new();
    for (service, former) in desired.services.iter_mut().zip(former.services) {
        if !keeps_former(&desired.name, service, &former.spec, restored, cache) {
            continue;
        }
        if let Some(changes) = desired.deferred.get(&service.name).filter(|_| !desired.is_rollback)
        {
            notices.push(notice(&desired.name, service, changes));
        }
        replaced.extend(contents(&service.spec));
        service.spec = former.spec;
    }

    let services = desired.services.iter().chain(&desired.steps);
    let used = BTreeSet::from_iter(services.flat_map(|service| contents(&service.spec)));
    let key = |object: &DesiredObject| (object.kind, object.object_name().to_owned());
    desired
        .objects
        .retain(|object| used.contains(&key(object)) || !replaced.contains(&key(object)));
    for object in former.objects {
        if used.contains(&key(&object)) && !desired.has_object(object.kind, object.object_name()) {
            desired.objects.push(object);
        }
    }
    notices
}

fn keeps_former(
    stack: &StackName,
    service: &DesiredService,
    former: &AppService,
    restored: &[ServiceRecord],
    cache: &Cache,
) -> bool {
    let found = named(cache, &stack.namespace, &former.name).filter(|_| !service.runs_once());
    let Some(found) = found else { return false };
    let replaces = |spec: &AppService| effect(&found, spec, cache) == UpdateEffect::Tasks;
    let is_former = |revision: u32| revision < ComposeSettings::REVISION;

    if restored.iter().any(|record| record.name == former.name && is_former(record.revision)) {
        return replaces(&service.spec);
    }
    let running = spec_of(&found.workload, cache);
    let compose = running.and_then(|running| running.container.compose);
    compose.is_some_and(|compose| is_former(compose.revision)) && !replaces(former)
}

fn notice(stack: &StackName, service: &DesiredService, changes: &[&str]) -> String {
    let name = &service.name;
    let changes = changes.join(" and ");
    // `pontoon restart` refuses jobs.
    if service.spec.is_job() || service.lifetime == Lifetime::Ends {
        return format!("{name} gets {changes} the next time that you change it");
    }
    format!(
        "{name} keeps running, and gets {changes} at its next restart; to restart it now, run \
         `pontoon restart {name} --stack {}`",
        stack.argument()
    )
}

/// The Kubernetes names of the secrets and configs that a service uses.
fn contents(spec: &AppService) -> Vec<(ReferenceKind, String)> {
    let mut names = Vec::new();
    for container in spec.containers() {
        let config = &container.config;
        let secrets = config.secrets.iter().map(|used| object_name(&used.secret_name));
        let directories = container.directories.iter().map(|directory| directory.secret.clone());
        let secrets = secrets.chain(directories).chain(container.variables_secret.clone());
        names.extend(secrets.map(|name| (ReferenceKind::Secret, name)));
        let configs = config.configs.iter().map(|used| object_name(&used.config_name));
        names.extend(configs.map(|name| (ReferenceKind::Config, name)));
    }
    names
}
