//! What every manager does for the users of stacks: admission of their writes, remote builds, logins
//! to registries, `db` commands, and the webhooks of Git forges. `pontoon_stacks` rolls the stacks
//! out.

mod builds;
mod databases;
mod guard;
mod logins;
mod projects;
mod stack_api;
mod stack_edits;
mod tasks;
mod upgrade;
mod volume_guard;
mod webhook;

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_admin_types::databases::DATABASES_PATH;
use pontoon_build_wire::BUILDS_PATH;
use pontoon_builder::Builder;
use pontoon_databases::DatabaseHost;
use pontoon_dialect::{ManagerContext, WEBHOOKS_PATH};
use pontoon_model::one_off::TASKS_PATH;
use pontoon_model::registry_logins::LOGINS_PATH;
use pontoon_stack_types::requests::PROJECTS_PATH;
use pontoon_stacks::StackHost;

pub use guard::StackGuard;
pub use volume_guard::VolumeGuard;

/// Serves the requests beside the Kubernetes API, until the future is dropped.
pub fn serve(
    manager: &ManagerContext,
    guard: &Arc<StackGuard>,
    host: Arc<StackHost>,
    databases: Arc<DatabaseHost>,
    builder: Builder,
) -> BoxFuture<'static, ()> {
    let ManagerContext { kube, objects, view, .. } = manager.clone();
    guard.connect(&kube, &host);

    let builds = Arc::new(builds::RemoteBuilds {
        kube: Arc::clone(&kube),
        view: Arc::clone(&view),
        builder,
        stop: host.stop.clone(),
    });
    let tasks = Arc::new(tasks::OneOffTasks {
        kube: Arc::clone(&kube),
        guard: Arc::clone(guard),
        host: Arc::clone(&host),
    });
    let databases = Arc::new(databases::Databases {
        kube: Arc::clone(&kube),
        guard: Arc::clone(guard),
        host: databases,
    });
    let edits =
        Arc::new(stack_edits::StackEdits { kube: Arc::clone(&kube), objects: objects.clone() });
    let projects = Arc::new(projects::Projects::new(Arc::clone(&builds), Arc::clone(&host)));
    let registries = Arc::clone(&host.images.images().registries);
    let logins = Arc::new(logins::Logins { kube, objects, view, registries });
    let webhooks = Arc::new(webhook::Webhooks(manager.objects.clone()));
    manager.kube.mount(BUILDS_PATH, Arc::downgrade(&builds) as _);
    manager.kube.mount(DATABASES_PATH, Arc::downgrade(&databases) as _);
    manager.kube.mount(LOGINS_PATH, Arc::downgrade(&logins) as _);
    manager.kube.mount(stack_edits::STACK_EDITS_PATH, Arc::downgrade(&edits) as _);
    manager.kube.mount(TASKS_PATH, Arc::downgrade(&tasks) as _);
    manager.kube.mount(PROJECTS_PATH, Arc::downgrade(&projects) as _);
    manager.kube.mount(WEBHOOKS_PATH, Arc::downgrade(&webhooks) as _);

    Box::pin(async move {
        let _mounted = (builds, databases, edits, logins, projects, tasks, webhooks, host);
        std::future::pending().await
    })
}
