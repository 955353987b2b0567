//! What stacks get from the planes above them.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::Method;
use jiff::Timestamp;
use pontoon_api_docker::DockerServer;
use pontoon_apiserver::Objects;
use pontoon_audit::{AuditedClient, FinishedRequest};
use pontoon_builder::{BuildGuest, BuildSummary, serve_build_with_logins};
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_config::DaemonConfig;
use pontoon_deploy::{StackGuard, VolumeGuard};
use pontoon_distribution::records::ImageRecords;
use pontoon_distribution::retention::{ImageRetention, NEEDS_PATH, NeedsSource};
use pontoon_http::BoxedStream;
use pontoon_image::{ImageNeeds, Keychain};
use pontoon_manager::view::View;
use pontoon_model::stack::StackName;
use pontoon_services::ClusterAccess;
use pontoon_services::tasks::Task;
use pontoon_stacks::{
    FailedBuild, HostServices, ImageNames, ServedRequest, StackReader, StackWrite,
};

use super::manager::Manager;
use super::traffic_source;

/// The name of stacks among the APIs of the audit log.
const AUDITED_API: &str = "stacks";

pub(super) fn reader(config: &DaemonConfig, view: &Arc<View>) -> StackReader {
    // The daemon does not start with an invalid one.
    let default_registry = config.default_registry.as_ref().and_then(|text| text.parse().ok());
    let api_port = view.read().settings.api_port;
    let names = ImageNames { default_registry: default_registry.unwrap_or_default(), api_port };
    StackReader { view: Arc::clone(view), names }
}

/// The objects as users write them, and the guard that checks their stacks.
pub(super) fn guard(
    config: &DaemonConfig,
    objects: &Objects,
    view: &Arc<View>,
) -> (Objects, Arc<StackGuard>) {
    let guard = StackGuard::new(objects.clone(), reader(config, view));
    let volumes = Arc::new(VolumeGuard { objects: objects.clone(), view: Arc::clone(view) });
    (objects.with_plugin(guard.clone()).with_plugin(volumes), guard)
}

/// Connects the node's garbage collector to its own store, or to a manager.
pub(super) fn image_retention(manager: Option<&Manager>, client: &ManagerClient) -> ImageRetention {
    let own = manager.map(|manager| (manager.objects.clone(), manager.view.clone()));
    let managers = client.clone();
    let client = client.clone();
    let source: NeedsSource = Box::new(move || {
        let own = own.clone();
        let client = client.clone();
        Box::pin(async move {
            match own {
                Some((objects, view)) => image_needs(&objects, &view).await,
                None => client.call(Method::POST, NEEDS_PATH, &()).await,
            }
        })
    });
    let records = manager.map(|manager| ImageRecords(manager.store.clone()));
    ImageRetention::new(source, records, managers)
}

pub(super) async fn image_needs(objects: &Objects, view: &View) -> Result<ImageNeeds, RpcError> {
    let needs = pontoon_stacks::read_image_needs(objects, view).await;
    needs.map_err(|status| RpcError::unavailable(status.message))
}

pub(super) struct StackServices {
    pub server: DockerServer,
    pub access: ClusterAccess,
    pub dialer: NodeDialer,
}

impl HostServices for StackServices {
    fn serve_build(
        &self,
        stream: BoxedStream,
        guest: BuildGuest,
        logins: Keychain,
    ) -> BoxFuture<'static, Result<BuildSummary, FailedBuild>> {
        let builder = self.server.builder().clone();
        let serving = serve_build_with_logins(builder, stream, Some(guest), logins);
        Box::pin(async { serving.await.map_err(|error| FailedBuild { retry_in: error.retry_in }) })
    }

    fn last_output<'a>(&'a self, task: &'a Task, count: u32) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move { self.server.swarm().last_output(&self.access, task, count).await })
    }

    fn requests<'a>(
        &'a self,
        stack: &'a StackName,
        since: Timestamp,
        until: Option<Timestamp>,
    ) -> BoxFuture<'a, Vec<ServedRequest>> {
        let view = &self.access.view;
        Box::pin(traffic_source::served_requests(&self.dialer, view, stack, since, until))
    }

    fn audit(&self, write: &StackWrite<'_>) {
        let client = AuditedClient {
            api: AUDITED_API,
            user: write.person.to_owned(),
            groups: Vec::new(),
            certificate: None,
            address: None,
        };
        let request = FinishedRequest {
            worker: None,
            method: write.verb,
            path: write.path.into(),
            key: None,
            code: Some(write.code),
            is_grpc: false,
            is_read: false,
        };
        client.log_as(Some(write.account), &request);
    }
}
