//! The requests for stacks that are not writes of objects: remote builds, and the webhooks of Git
//! forges. Every manager serves them. `pontoon_stacks` rolls the stacks out.

mod builds;
mod webhook;

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_builder::Builder;
use pontoon_dialect::{ManagerContext, WEBHOOKS_PATH};
use tokio_util::sync::CancellationToken;

pub use builds::BUILDS_PATH;
pub use webhook::{KEY_WEBHOOK, webhook_path};

/// Serves the requests beside the Kubernetes API, until the future is dropped. `stop` ends the
/// running builds.
pub fn serve(
    manager: &ManagerContext,
    builder: Builder,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let builds = Arc::new(builds::RemoteBuilds { kube: Arc::clone(&manager.kube), builder, stop });
    let webhooks = Arc::new(webhook::Webhooks(manager.objects.clone()));
    manager.kube.mount(BUILDS_PATH, Arc::downgrade(&builds) as _);
    manager.kube.mount(WEBHOOKS_PATH, Arc::downgrade(&webhooks) as _);

    Box::pin(async move {
        let _mounted = (builds, webhooks);
        std::future::pending().await
    })
}
