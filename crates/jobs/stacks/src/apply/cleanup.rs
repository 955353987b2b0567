//! Removes what a stack no longer has. Volumes always stay.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_compose::databases::service_name;
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_docker_types::app::{AppService, LABEL_STEP};
use pontoon_docker_types::names::{object_name, shown_labels};
use pontoon_docker_types::spec::{self, ReferenceKind};
use pontoon_model::docker::{ComposeSettings, PreviousService, previous_revision};
use pontoon_model::names::{ANNOTATION_REVISION, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::pod_references;
use pontoon_model::resource::SERVICES;
use pontoon_model::stack::StackName;
use pontoon_services::{FoundService, named, previous, workloads_in};
use pontoon_stack_types::VARIABLE_COMMIT;

use crate::apply::account::Account;
use crate::apply::pairs::{self, PairError, StoredPair};
use crate::read::databases::pair;
use crate::shared::workloads::{own_name, present_specs, workloads_of};

/// Removes the jobs of steps, also those that still run.
pub(crate) async fn remove_steps(account: &Account<'_>, report: &StackReporter<'_>) {
    let is_step = |workload: &CachedObject| shown_labels(workload.meta()).contains_key(LABEL_STEP);
    for why in remove_services(account, is_step, &drop).await {
        report(StackEvent::Notice(why));
    }
}

/// Removes the service with this name in Docker, if the stack has it.
pub(crate) async fn remove_service(
    account: &Account<'_>,
    name: &str,
    report: &StackReporter<'_>,
) -> Result<(), String> {
    let is_named = |workload: &CachedObject| own_name(workload) == name;
    remove_services(account, is_named, report).await.pop().map_or(Ok(()), Err)
}

/// Removes the services, secrets and configs that a version does not have. What cannot be removed
/// gets a notice.
pub(crate) async fn remove_others(
    account: &Account<'_>,
    desired: &DesiredStack,
    report: &StackReporter<'_>,
) {
    let is_other = |workload: &CachedObject| !desired.declared.contains(own_name(workload));
    let mut failures = remove_services(account, is_other, report).await;
    let is_gone = |database: &str| desired.databases.iter().all(|it| it.name != database);
    failures.extend(Box::pin(remove_pairs(account, &is_gone)).await.err().map(String::from));
    let mut kept = previous_variables(account.stack, &account.access.view.read());
    // A job that a rollback leaves alone has the files and variables of another version.
    kept.extend(used_contents(account.stack, &account.access.view.read()));
    for kind in [ReferenceKind::Secret, ReferenceKind::Config] {
        let is_other = |entry: &CachedObject| {
            !desired.has_object(kind, &entry.meta().name) && !kept.contains(&entry.meta().name)
        };
        failures.extend(remove_objects(account, kind, is_other, report).await);
    }
    failures.into_iter().for_each(|why| report(StackEvent::Notice(why)));
}

/// Removes the Services that are left of these services, because `kubectl` has deleted only their
/// workloads. They would keep their names, ports and networks.
pub(crate) async fn remove_leftovers(
    account: &Account<'_>,
    services: &BTreeSet<&str>,
) -> Result<(), String> {
    let leftovers = {
        let (cache, namespace) = (account.access.view.read(), &account.stack.namespace);
        let gone = services.iter().filter(|name| named(&cache, namespace, name).is_none());
        let keys = gone.map(|name| Key::new(SERVICES, Some(namespace), &object_name(name)));
        let entries = keys.filter_map(|key| cache.entry(&key).cloned());
        Vec::from_iter(
            entries.filter(|entry| entry.meta().labels.contains_key(LABEL_DOCKER_SERVICE)),
        )
    };

    for entry in &leftovers {
        let deleted = delete(account, "service", entry).await;
        deleted.map_err(|why| format!("remove the Service {}: {why}", entry.meta().name))?;
    }
    Ok(())
}

/// Removes all objects of a stack. The error names one that is left.
pub(crate) async fn remove_all(account: &Account<'_>) -> Result<(), String> {
    let mut failures = remove_services(account, |_| true, &drop).await;
    if failures.is_empty() {
        Box::pin(remove_pairs(account, &|_| true)).await?;
    }
    for kind in [ReferenceKind::Secret, ReferenceKind::Config, ReferenceKind::Network] {
        failures.extend(remove_objects(account, kind, |_| true, &drop).await);
    }
    failures.into_iter().next().map_or(Ok(()), Err)
}

/// Removes the standbys of a stack that is being removed, so that its primaries no longer change.
pub(crate) async fn remove_standbys(account: &Account<'_>) -> Result<(), PairError> {
    let Account { host, stack, .. } = *account;
    host.view.wait_until_synced().await;
    let all = pair::of_stack(stack, &host.view.read());
    for pair in all {
        let standby = pair::standby_service(&pair);
        let name = service_name(&stack.name, &standby);
        remove_service(account, &name, &drop).await.map_err(PairError::Seat)?;
        pairs::wait_for_stop(host, stack, &standby).await;
    }
    Ok(())
}

/// Deletes the pairs of databases whose services were removed. A server that outlived its pair could
/// restart as a writable one.
async fn remove_pairs(
    account: &Account<'_>,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Result<(), PairError> {
    let Account { host, stack, .. } = *account;
    let mut all = pair::of_stack(stack, &host.view.read());
    all.retain(|pair| is_wanted(&pair.spec.database));
    for pair in all {
        pairs::wait_for_stop(host, stack, &pair::standby_service(&pair)).await;
        StoredPair { host, stack, database: &pair.spec.database }.delete().await?;
    }
    Ok(())
}

/// Returns the failures.
pub(crate) async fn remove_services(
    account: &Account<'_>,
    is_wanted: impl Fn(&CachedObject) -> bool,
    report: &StackReporter<'_>,
) -> Vec<String> {
    let services = {
        let cache = account.access.view.read();
        let wanted = workloads_of(account.stack, &cache).filter(|workload| is_wanted(workload));
        Vec::from_iter(wanted.map(|workload| FoundService::of(&cache, workload)))
    };

    let mut failures = Vec::new();
    for found in &services {
        let name = own_name(&found.workload);
        let remove =
            || async { Ok(pontoon_services::remove(&account.access, found).await.map(|()| true)?) };
        match account.write("delete", "service", name, remove).await {
            Ok(_) => report(StackEvent::Done(format!("removed service {name}"))),
            Err(why) => failures.push(format!("remove service {name}: {why}")),
        }
    }
    failures
}

/// Returns the failures.
async fn remove_objects(
    account: &Account<'_>,
    kind: ReferenceKind,
    is_wanted: impl Fn(&CachedObject) -> bool,
    report: &StackReporter<'_>,
) -> Vec<String> {
    let (stack, label) = (account.stack, account.stack.label());
    let entries = {
        let cache = account.access.view.read();
        let all = cache.entries(kind.resource(), Some(&stack.namespace)).map(|(_, entry)| entry);
        let own = all.filter(|entry| entry.meta().labels.get(LABEL_DOCKER_STACK) == Some(&label));
        Vec::from_iter(
            own.filter(|entry| !entry.meta().is_terminating() && is_wanted(entry)).cloned(),
        )
    };

    let mut failures = Vec::new();
    for entry in &entries {
        let (what, name) = (kind.name(), own_name(entry));
        let user = user_of(entry, &stack.namespace, &account.access.view.read());
        let removed = match user {
            Some(service) => Err(format!("it is in use by the service {service}")),
            None => delete(account, what, entry).await,
        };
        match removed {
            Ok(()) => report(StackEvent::Done(format!("removed {what} {name}"))),
            Err(why) => failures.push(format!("remove {what} {name}: {why}")),
        }
    }
    failures
}

async fn delete(account: &Account<'_>, kind: &str, entry: &CachedObject) -> Result<(), String> {
    let delete =
        || async { Ok(pontoon_services::delete(&account.access, entry).await.map(|()| true)?) };
    account
        .write("delete", kind, own_name(entry), delete)
        .await
        .map(drop)
        .map_err(|why| why.message)
}

/// The secrets and configs that the services of a stack have.
fn used_contents(stack: &StackName, cache: &Cache) -> Vec<String> {
    let pods = workloads_of(stack, cache)
        .filter_map(|workload| spec::pod_template(workload)?.spec.as_ref());
    pods.flat_map(pod_references::of_content).map(|used| used.name.to_owned()).collect()
}

/// A service whose tasks get the content of a secret or config.
fn user_of(object: &CachedObject, namespace: &str, cache: &Cache) -> Option<String> {
    let uses = |workload: &&Arc<CachedObject>| {
        let pod = spec::pod_template(workload).and_then(|template| template.spec.as_ref());
        let mut used = pod.into_iter().flat_map(pod_references::of_content);
        used.any(|used| used.resource == object.object.resource && used.name == object.meta().name)
    };
    workloads_in(cache, Some(namespace)).find(uses).map(|workload| own_name(workload).to_owned())
}

/// Whether a rollout moves the environment variables of a service into a Secret.
pub(crate) fn moves_variables(desired: &DesiredStack, cache: &Cache) -> bool {
    present_specs(desired, cache).iter().any(|old| {
        let new = desired.services.iter().find(|new| new.spec.name == old.name);
        new.is_some_and(|new| hides_variables(old, &new.spec))
    })
}

/// A Swarm service has all values in its specification, and one in its former form has those that
/// the file writes directly.
fn hides_variables(old: &AppService, new: &AppService) -> bool {
    let Some(compose) = &old.container.compose else {
        return old.container.variables_secret.is_none()
            && new.container.variables_secret.is_some();
    };
    let lines = BTreeSet::from_iter(new.configs().flat_map(|it| &it.env));
    let is_gone = |line: &String| !lines.contains(line) && !line.starts_with(VARIABLE_COMMIT);
    compose.revision < ComposeSettings::REVISION
        && old.configs().flat_map(|it| &it.env).any(is_gone)
}

/// Deletes the earlier revisions of the stack's workloads, which have variables in plain text.
pub(crate) async fn forget_revisions(
    account: &Account<'_>,
    desired: &DesiredStack,
    report: &StackReporter<'_>,
) {
    for name in idle_services(desired, &account.access.view.read()) {
        let why =
            "its profile is disabled, so its existing environment variables stay in plain text";
        report(StackEvent::Notice(format!("the service {name} is not deployed: {why}")));
    }

    let revisions = old_revisions(account.stack, &account.access.view.read());
    for revision in &revisions {
        if let Err(why) = delete(account, "revision", revision).await {
            report(StackEvent::Notice(format!("remove {}: {why}", revision.meta().name)));
        }
    }
}

/// The existing services that a version does not deploy.
fn idle_services(desired: &DesiredStack, cache: &Cache) -> Vec<String> {
    let names = workloads_of(&desired.name, cache).map(|workload| own_name(workload));
    let is_deployed = |name: &str| desired.services.iter().any(|service| service.spec.name == name);
    let idle = names.filter(|name| desired.declared.contains(*name) && !is_deployed(name));
    idle.map(str::to_owned).collect()
}

/// The Secrets with the variables that `docker service rollback` would go back to.
fn previous_variables(stack: &StackName, cache: &Cache) -> BTreeSet<String> {
    let names = |previous: PreviousService| {
        let containers = previous.workload.spec["template"]["spec"]["containers"].as_array();
        let sources = containers
            .into_iter()
            .flatten()
            .filter_map(|container| container["envFrom"].as_array());
        let names = sources.flatten().filter_map(|source| source["secretRef"]["name"].as_str());
        Vec::from_iter(names.map(str::to_owned))
    };
    let previous =
        workloads_of(stack, cache).filter_map(|workload| previous::find(workload, cache));
    previous.flat_map(names).collect()
}

fn old_revisions(stack: &StackName, cache: &Cache) -> Vec<Arc<CachedObject>> {
    let mut old = Vec::new();
    for workload in workloads_of(stack, cache) {
        let meta = workload.meta();
        let numbers =
            cache.controlled::<ControllerRevision>(&meta.uid).map(|revision| revision.revision);
        let newest = BTreeSet::from_iter(numbers).pop_last();

        let is_old = |entry: &CachedObject| {
            if let Some(set) = entry.get::<ReplicaSet>() {
                let revision = entry.meta().annotations.get(ANNOTATION_REVISION);
                set.spec.replicas == Some(0)
                    && revision != meta.annotations.get(ANNOTATION_REVISION)
            } else if let Some(revision) = entry.get::<ControllerRevision>() {
                entry.meta().name == previous_revision(&meta.name)
                    || Some(revision.revision) != newest
            } else {
                // The past runs of a service with a schedule.
                let status = entry.get::<Job>().and_then(|job| job.status.as_ref());
                status.is_some_and(|status| {
                    status.active.unwrap_or(0) == 0 && status.start_time.is_some()
                })
            }
        };
        old.extend(
            cache
                .dependents(&meta.uid)
                .map(|(_, entry)| entry)
                .filter(|entry| is_old(entry))
                .cloned(),
        );
    }
    old
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::deferred::tests::{render, version};

    #[test]
    fn revisions_with_written_values_go_when_a_service_hides_them() {
        let with = |value: &str| {
            render("shop", &version(&format!("{{db: {{image: a, environment: [{value}]}}}}")))
        };
        let current = with("A=1");
        let hidden = &current.services[0].spec;
        let former = &current.former.as_ref().unwrap().services[0].spec;
        assert!(hides_variables(former, hidden));
        assert!(!hides_variables(former, former));
        assert!(!hides_variables(hidden, &with("A=2").services[0].spec));
    }
}
