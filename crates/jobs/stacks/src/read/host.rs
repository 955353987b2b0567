//! What stacks use of the manager that they run on.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_apiserver::Objects;
use pontoon_build_wire::{BuildGuest, BuildSummary};
use pontoon_distribution::changes::ImageNode;
use pontoon_http::BoxedStream;
use pontoon_image::Keychain;
use pontoon_manager::view::View;
use pontoon_model::stack::StackName;
use pontoon_rbac::Identity;
use pontoon_services::tasks::Task;
use pontoon_volumes::VolumeCoordinator;
use tokio_util::sync::CancellationToken;

use crate::read::reader::StackReader;

/// What stacks use of a manager.
pub struct StackHost {
    pub objects: Objects,
    pub view: Arc<View>,
    pub reader: StackReader,
    /// The name of this node.
    pub node: String,
    /// Where users reach this node.
    pub address: IpAddr,
    pub images: Arc<dyn ImageNode>,
    pub volumes: VolumeCoordinator,
    pub services: Box<dyn HostServices>,
    pub stop: CancellationToken,
}

/// A build that has failed. Its client has the message.
#[derive(Debug)]
pub struct FailedBuild {
    /// If a registry is busy or down: the least wait before another attempt.
    pub retry_in: Option<Duration>,
}

/// What stacks use of the agent, and of the planes above them.
pub trait HostServices: Send + Sync {
    /// Runs this node's builder for the client on `stream`, with these registry credentials.
    fn serve_build(
        &self,
        stream: BoxedStream,
        guest: BuildGuest,
        logins: Keychain,
    ) -> BoxFuture<'static, Result<BuildSummary, FailedBuild>>;

    /// The end of a task's output, up to this number of lines.
    fn last_output<'a>(&'a self, task: &'a Task, count: u32) -> BoxFuture<'a, Vec<u8>>;

    /// The newest requests to a stack's sites in a period, from the nodes that keep an access log.
    fn requests<'a>(
        &'a self,
        stack: &'a StackName,
        since: Timestamp,
        until: Option<Timestamp>,
    ) -> BoxFuture<'a, Vec<ServedRequest>>;

    /// Adds a write to the audit log.
    fn audit(&self, write: &StackWrite<'_>);
}

/// What whoever deploys may do with the stack's data.
pub struct DataOptions {
    pub host: Arc<StackHost>,
    /// The paths of the project that replace what the services have.
    pub overwrite: Vec<String>,
    pub may_upload: bool,
    pub may_take_over: bool,
}

/// A write for the audit log.
pub struct StackWrite<'w> {
    /// Who has asked for the deployment; `git` for a commit.
    pub person: &'w str,
    pub account: &'w Identity,
    pub verb: &'w str,
    /// Such as `/namespaces/default/services/shop_web`.
    pub path: &'w str,
    pub code: u16,
}

/// A request that a replica has responded to.
#[derive(Clone, Debug)]
pub struct ServedRequest {
    pub time: Timestamp,
    /// The host and the path's pattern, such as `shop.example.com/orders/:id`.
    pub route: String,
    pub status: u16,
    pub replica: IpAddr,
}
