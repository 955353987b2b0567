//! What every manager does for the users of stacks: admission of their writes, remote builds, logins
//! to registries, and the webhooks of Git forges. `pontoon_stacks` rolls the stacks out.

mod builds;
mod guard;
mod logins;
mod webhook;

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_dialect::{ManagerContext, WEBHOOKS_PATH};
use pontoon_model::registry_logins::LOGINS_PATH;
use pontoon_stacks::StackHost;

pub use builds::BUILDS_PATH;
pub use guard::StackGuard;
pub use webhook::{KEY_WEBHOOK, webhook_path};

/// Serves the requests beside the Kubernetes API, until the future is dropped.
pub fn serve(
    manager: &ManagerContext,
    guard: &StackGuard,
    host: Arc<StackHost>,
) -> BoxFuture<'static, ()> {
    let ManagerContext { kube, objects, view, .. } = manager.clone();
    guard.connect(&kube, &host);

    let builds = Arc::new(builds::RemoteBuilds {
        kube: Arc::clone(&kube),
        view: Arc::clone(&view),
        builder: host.builder.clone(),
        stop: host.stop.clone(),
    });
    let registries = Arc::clone(&host.images.images().registries);
    let logins = Arc::new(logins::Logins { kube, objects, view, registries });
    let webhooks = Arc::new(webhook::Webhooks(manager.objects.clone()));
    manager.kube.mount(BUILDS_PATH, Arc::downgrade(&builds) as _);
    manager.kube.mount(LOGINS_PATH, Arc::downgrade(&logins) as _);
    manager.kube.mount(WEBHOOKS_PATH, Arc::downgrade(&webhooks) as _);

    Box::pin(async move {
        let _mounted = (builds, logins, webhooks, host);
        std::future::pending().await
    })
}
