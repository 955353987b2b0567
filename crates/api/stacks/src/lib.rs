//! Stacks: Compose projects that the cluster keeps. The README of this crate says how they are
//! built and deployed.

mod builds;
mod deployment;
mod follow;
mod history;
mod keeper;
mod leader;
mod log;
mod site;
mod source;
mod webhook;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_builder::Builder;
use pontoon_dialect::{ManagerContext, WEBHOOKS_PATH};
use pontoon_distribution::changes::ImageNode;
use tokio_util::sync::CancellationToken;

pub use builds::BUILDS_PATH;
pub use follow::{KEY_CA, KEY_PASSWORD, KEY_USERNAME};
pub use history::{deployment_name, rollback_target};
pub use log::BuildLines;
pub use source::{Source, SourceBuilder, SourceTree, build_of, read_dockerfile};
pub use webhook::{KEY_WEBHOOK, webhook_path};

/// What stacks use of a manager.
pub struct StackHost {
    pub manager: ManagerContext,
    /// Where users reach this node.
    pub address: IpAddr,
    pub builder: Builder,
    pub docker_socket: PathBuf,
    pub images: Arc<dyn ImageNode>,
    pub stop: CancellationToken,
}

/// Serves builds and webhooks, and keeps the stacks while this manager leads, until the future is
/// dropped.
pub fn run(host: StackHost) -> BoxFuture<'static, ()> {
    let host = Arc::new(host);
    let builds = Arc::new(builds::RemoteBuilds(Arc::clone(&host)));
    let webhooks = Arc::new(webhook::Webhooks(host.manager.objects.clone()));
    host.manager.kube.mount(BUILDS_PATH, Arc::downgrade(&builds) as _);
    host.manager.kube.mount(WEBHOOKS_PATH, Arc::downgrade(&webhooks) as _);

    Box::pin(async move {
        let _mounted = (builds, webhooks);
        leader::run(host).await;
    })
}
