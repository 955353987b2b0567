//! Keeps the owners and modes of read-only copies from replacing replicas. They differ between
//! checkouts of one commit, and an older client doesn't send them. Pure.

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::pod_state::PodExt;
use pontoon_services::mounted::tasks;
use pontoon_services::{FoundService, UpdateEffect, effect, named};

use crate::plan::runs::needs_restart;
use crate::shared::workloads::spec_of;

fn has_copies(service: &AppService) -> bool {
    service.containers().flat_map(|it| &it.compose).any(|it| !it.exact_copies.is_empty())
}

/// Another owner may be the user's fix for a service that keeps crashing. One that runs is left
/// alone even if it isn't ready, because it may be a database in recovery.
fn is_failing(service: &DesiredService, namespace: &str, cache: &Cache) -> bool {
    let tasks = tasks(namespace, &service.spec, cache);
    let is_running = |task: &Pod| {
        let containers = task.status.iter().flat_map(|it| it.container_statuses.iter().flatten());
        containers.flat_map(|it| &it.state).any(|state| state.running.is_some())
    };
    let has_crashed = tasks.iter().any(|task| task.restarts() > 0);
    !tasks.iter().any(|task| is_running(task))
        && (has_crashed || needs_restart(service, namespace, cache))
}

fn is_similar(running: &ComposeSettings, wanted: &ComposeSettings) -> bool {
    wanted.exact_copies.iter().all(|(path, copy)| {
        running.exact_copies.get(path).is_none_or(|running| running.is_similar(copy))
    })
}

pub(crate) fn has_writable_data(service: &AppService) -> bool {
    service.mounts().any(|mount| !mount.read_only && (mount.is_volume() || mount.is_bind()))
}

/// The service with the copies that it runs with; `None` if one of them has really changed. Git
/// keeps neither private modes nor empty directories, so those never replace a service with data.
fn with_running_copies(wanted: &AppService, running: &AppService) -> Option<AppService> {
    let mut kept = wanted.clone();
    for (own, running) in kept.containers_mut().zip(running.containers()) {
        let (own, running) = own.compose.as_mut().zip(running.compose.as_ref())?;
        if !is_similar(running, own) && !has_writable_data(wanted) {
            return None;
        }
        if !own.exact_copies.is_empty() {
            own.private_files.clone_from(&running.private_files);
        }
        own.exact_copies.clone_from(&running.exact_copies);
    }
    Some(kept)
}

/// Whether a service's own settings replace its replicas. The digests of its dependencies are
/// filled in later, because they depend on the copies.
fn is_replaced(
    found: &FoundService,
    wanted: &AppService,
    running: &AppService,
    cache: &Cache,
) -> bool {
    let mut wanted = wanted.clone();
    if let Some((own, running)) =
        wanted.container.compose.as_mut().zip(running.container.compose.as_ref())
    {
        own.restarts_with.clone_from(&running.restarts_with);
    }
    effect(found, &wanted, cache) == UpdateEffect::Tasks
}

/// Leaves each service its copies unless it is replaced anyway. Returns notices.
pub(crate) fn keep_running(desired: &mut DesiredStack, cache: &Cache) -> Vec<String> {
    let mut notices = Vec::new();
    let namespace = &desired.name.namespace;
    for service in &mut desired.services {
        if let Some(found) = named(cache, namespace, &service.spec.name)
            && let Some(running) = spec_of(&found.workload, cache)
            && let Some(kept) = with_running_copies(&service.spec, &running)
            && kept != service.spec
            && !(has_copies(&running) && is_failing(service, namespace, cache))
            && !is_replaced(&found, &kept, &running, cache)
        {
            let name = &service.name;
            if has_copies(&service.spec) && !desired.is_rollback && !service.spec.is_job() {
                notices.push(format!(
                    "{name} keeps running, and gets the owners and modes of your files at its next \
                     restart; to restart it now, run `pontoon restart {name} --stack {}`",
                    desired.name.argument()
                ));
            }
            service.spec = kept;
        }
    }
    notices
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use pontoon_compose::{LocalFiles, ProjectOptions, snapshot};
    use pontoon_docker_types::names::object_name;
    use pontoon_model::names::LABEL_DOCKER_SERVICE;
    use pontoon_model::resource::PODS;
    use pontoon_model::stack::StackName;
    use pontoon_stack_types::StackVersion;
    use serde_json::json;

    use super::*;
    use crate::plan::deferred::choose_forms;
    use crate::plan::deferred::tests::render;
    use crate::plan::dependents::follow_dependencies;
    use crate::read::needs::tests::{cache_with, insert};

    const FILE: &str = "services:
  db: {image: postgres, secrets: [key], volumes: ['./init:/init:ro', 'data:/data']}
  web: {image: a, secrets: [key], depends_on: {db: {restart: true}}}
secrets: {key: {file: key}}
volumes: {data: {}}";

    fn version() -> StackVersion {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("init/empty")).unwrap();
        for (path, text) in [("compose.yaml", FILE), ("init/a.sql", "a"), ("key", "key")] {
            fs::write(root.path().join(path), text).unwrap();
        }
        fs::set_permissions(root.path().join("key"), Permissions::from_mode(0o600)).unwrap();

        let options = ProjectOptions { directory: root.path().into(), ..ProjectOptions::default() };
        let earlier = StackVersion::default();
        snapshot(&StackName::new("default", "shop"), &options, &LocalFiles, &earlier).unwrap().1
    }

    /// The version as the last release, or an older client, stores it.
    fn without_entries(version: &StackVersion) -> StackVersion {
        StackVersion { copied_entries: [].into(), ..version.clone() }
    }

    /// The services that a deployment replaces, and what it leaves running.
    fn deploy(running: &[&DesiredStack], version: &StackVersion) -> (String, DesiredStack) {
        let cache = cache_with(running);
        let mut desired = render("shop", version);
        keep_running(&mut desired, &cache);
        choose_forms(&mut desired, &[], &cache);
        follow_dependencies(&mut desired, &cache);

        let replaced = desired.services.iter().filter(|service| {
            let found = named(&cache, "default", &service.spec.name);
            found.is_none_or(|found| effect(&found, &service.spec, &cache) == UpdateEffect::Tasks)
        });
        (Vec::from_iter(replaced.map(|service| service.name.as_str())).join(" "), desired)
    }

    #[test]
    fn a_database_gets_exact_copies_only_when_the_user_restarts_it() {
        let new = version();
        let old = without_entries(&new);
        let released = *render("shop", &old).former.unwrap();
        // The user may also have restarted it between the upgrade and the next deploy.
        let (_, restarted) = deploy(&[], &old);

        for running in [released, restarted] {
            let (replaced, after) = deploy(&[&running], &new);
            assert_eq!(replaced, "");

            let mut restart = new.clone();
            restart.controls.restarts.insert("db".to_owned(), 1);
            let (replaced, after) = deploy(&[&after], &restart);
            assert!(replaced.starts_with("db") && has_copies(&after.services[0].spec));
        }
    }

    #[test]
    fn new_owners_reach_a_crashing_service_but_not_a_recovering_one() {
        let stack = render("shop", &version());
        for (state, expected) in [("waiting", true), ("running", false)] {
            let mut cache = cache_with(&[&stack]);
            let labels = json!({LABEL_DOCKER_SERVICE: object_name("shop_db")});
            let container = json!({
                "name": "db", "image": "a", "imageID": "a", "ready": false, "restartCount": 1,
                "state": {state: {}},
            });
            let pod = json!({
                "metadata": {"namespace": "default", "name": "db", "labels": labels},
                "spec": {"nodeName": "a", "containers": [{"name": "db"}]},
                "status": {"phase": "Running", "containerStatuses": [container]},
            });
            insert(&mut cache, PODS, pod);
            assert_eq!(is_failing(&stack.services[0], "default", &cache), expected, "{state}");
        }
    }

    #[test]
    fn another_checkout_or_client_never_restarts_a_database() {
        let own = version();
        let (_, running) = deploy(&[], &own);
        let replaced = |version: &StackVersion| deploy(&[&running], version).0;
        assert_eq!(replaced(&without_entries(&own)), "");

        let mut colleague = own.clone();
        for entry in colleague.copied_entries.values_mut().flat_map(|all| all.values_mut()) {
            entry.uid += 1;
            entry.mode ^= 0o020;
        }
        assert_eq!(replaced(&colleague), "");

        let mut without_directory = own.clone();
        without_directory.copied_entries.get_mut("init").unwrap().remove("empty").unwrap();
        assert_eq!(replaced(&without_directory), "");

        let mut public = own.clone();
        public.copied_entries.get_mut("key").unwrap().get_mut("").unwrap().mode = 0o644;
        assert_eq!(replaced(&public), "web");
    }
}
