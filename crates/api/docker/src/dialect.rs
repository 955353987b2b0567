//! The mirrors of the containers of `docker run`, the records of named volumes, and the `Network`s
//! of single nodes. Only a manager can write these objects, so a worker sends its requests to a
//! manager. A worker may create and change only objects of its own node, and its pods must not
//! refer to the cluster's objects: root on a worker can already run anything there, but must not
//! read other nodes' Secrets or act as a service account.
//!
//! Unlike the rest of Docker's API, this runs only on a member of a cluster.

mod check;
mod volumes;

pub use volumes::apply as apply_volume_reports;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements, Toleration};
use pontoon_apiserver::{DeleteOptions, Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::{RpcError, RpcReason, json, read_json};
use pontoon_codec::{Codec, Embedded};
use pontoon_dialect::{Dialect, DialectContext, ManagerContext, Requester, no_such_request};
use pontoon_docker_swarm::{ClusterAccess, limit_availability};
use pontoon_docker_types::error::{DockerError, ErrorReason};
use pontoon_engine::volumes::{VolumeAnswer, VolumeReport};
use pontoon_engine::{OwnPodRequest, PodIdentity};
use pontoon_http::Body;
use pontoon_model::names::{LABEL_DOCKER_CONTAINER, NAMESPACE_DEFAULT};
use pontoon_model::object::Object;
use pontoon_model::resource::PODS;
use pontoon_volumes::needs::{NodeDeletion, refusals_on_node};
use serde_json::{Map, Value};

use crate::host::OwnNetworkRequest;
use crate::networks::handle_network_request;

/// The paths on the manager port.
const PODS_PATH: &str = "/docker/v1/pods";
const NETWORKS_PATH: &str = "/docker/v1/networks";
const VOLUMES_PATH: &str = "/docker/v1/volumes";
const NEEDED_VOLUMES_PATH: &str = "/docker/v1/needed-volumes";
/// The maximum number of pods on a node, above which `docker run` is refused.
const PODS_MAX: usize = 1000;

/// The manager's side: handles the requests of nodes.
#[derive(Default)]
pub struct DockerDialect {
    /// Set when the manager runs.
    access: OnceLock<ClusterAccess>,
}

impl Dialect for DockerDialect {
    fn run(self: Arc<Self>, context: &DialectContext) {
        if let Some(manager) = &context.manager {
            // Fails if it was set before, which does not happen: a member runs its dialects once.
            drop(self.access.set(access_of_nodes(manager)));
        }
    }

    fn paths(&self) -> &'static [&'static str] {
        &[PODS_PATH, NETWORKS_PATH, VOLUMES_PATH, NEEDED_VOLUMES_PATH]
    }

    fn handle<'a>(
        &'a self,
        requester: Requester<'a>,
        request: Request<Incoming>,
    ) -> BoxFuture<'a, Result<Response<Body>, RpcError>> {
        Box::pin(async move {
            let Requester::Node(node) = requester else { return Err(no_such_request(&request)) };
            let access = self.access.get();
            let access = access.ok_or_else(|| RpcError::unavailable("this manager is starting"))?;
            match (request.method(), request.uri().path()) {
                (&Method::POST, PODS_PATH) => {
                    let request: OwnPodRequest = read_json(request.into_body()).await?;
                    Ok(json(&handle(access, &node.name, request).await?.map(Embedded)))
                }
                (&Method::POST, NETWORKS_PATH) => {
                    let request: OwnNetworkRequest = read_json(request.into_body()).await?;
                    let networks = handle_network_request(access, &node.name, request).await;
                    Ok(json(&networks.map_err(rpc_error)?))
                }
                (&Method::POST, VOLUMES_PATH) => {
                    let reports = read_json(request.into_body()).await?;
                    Ok(json(&volumes::apply(access, &node.name, reports).await?))
                }
                (&Method::POST, NEEDED_VOLUMES_PATH) => {
                    let request: NodeDeletion = read_json(request.into_body()).await?;
                    let ClusterAccess { objects, view } = access;
                    Ok(json(&refusals_on_node(objects, view, &node.name, &request).await?))
                }
                _ => Err(no_such_request(&request)),
            }
        })
    }
}

/// The access for what nodes report of their own containers and networks. These exist whatever a
/// webhook would say.
fn access_of_nodes(manager: &ManagerContext) -> ClusterAccess {
    ClusterAccess { objects: manager.objects.without_plugins(), view: manager.view.clone() }
}

/// Carries out a request of a node. Returns the pod, if it still exists.
async fn handle(
    access: &ClusterAccess,
    node: &str,
    request: OwnPodRequest,
) -> Result<Option<Pod>, RpcError> {
    let written = match request {
        OwnPodRequest::Create(pod) => create(access, node, *pod).await?,
        OwnPodRequest::Annotate { pod, annotations } => {
            annotate(access, node, &pod, annotations).await?
        }
        OwnPodRequest::Resize { pod, resources } => resize(access, node, &pod, *resources).await?,
        OwnPodRequest::Delete { pod, grace_seconds } => {
            let uid = Some(find(access, node, &pod).await?.meta.uid.clone());
            let grace_seconds = grace_seconds.map(i64::from);
            let options = DeleteOptions { grace_seconds, uid, ..DeleteOptions::default() };
            let namespace = Some(pod.namespace.as_str());
            let deleted = access.objects.delete(PODS, namespace, &pod.name, &options).await;
            deleted?;
            return Ok(None);
        }
        OwnPodRequest::LimitAvailability(availability) => {
            let limited = limit_availability(access, node, &availability).await;
            let error = |error: DockerError| RpcError::new(error.status, error.message);
            return limited.map(|()| None).map_err(error);
        }
    };
    access.view.apply_written(written.clone());
    typed(&written).map(Some)
}

fn typed(object: &Object) -> Result<Pod, RpcError> {
    object.typed().map_err(|error| RpcError::internal(&error))
}

/// Creates a pod on the node. The scheduler does not see it, as with Docker's own containers.
async fn create(access: &ClusterAccess, node: &str, mut pod: Pod) -> Result<Object, RpcError> {
    if let Some(refusal) = check::refusal(&pod) {
        return Err(RpcError::bad_request(refusal));
    }
    if access.view.read().pods_on(node).count() >= PODS_MAX {
        let why = format!("node {node} has {PODS_MAX} pods, and gets no more for `docker run`");
        return Err(RpcError::bad_request(why));
    }
    pod.metadata.namespace = Some(NAMESPACE_DEFAULT.to_owned());
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(LABEL_DOCKER_CONTAINER.to_owned(), "true".to_owned());
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = Some(node.to_owned());
    spec.automount_service_account_token = Some(false);
    spec.enable_service_links = Some(false);
    // Containers of `docker run` are never evicted from their node.
    let all = Toleration { operator: Some("Exists".to_owned()), ..Toleration::default() };
    spec.tolerations = Some(vec![all]);
    let value = pod.to_json_value();
    let options = WriteOptions::by("docker");
    access
        .objects
        .create(PODS, Some(NAMESPACE_DEFAULT), value, &options)
        .await
        .map_err(RpcError::from)
}

/// Changes the annotations of a pod of `docker run`.
async fn annotate(
    access: &ClusterAccess,
    node: &str,
    pod: &PodIdentity,
    annotations: Vec<(String, Option<String>)>,
) -> Result<Object, RpcError> {
    let uid = find_container(access, node, pod).await?.meta.uid.clone();
    let names = annotations.iter().map(|(name, _)| name.as_str());
    if let Some(refusal) = check::refused_annotation(names) {
        return Err(RpcError::bad_request(refusal));
    }
    let changes: Map<String, Value> =
        annotations.into_iter().map(|(name, value)| (name, Value::from(value))).collect();
    let metadata = serde_json::json!({"uid": uid, "annotations": changes});
    let patch = Patch::Merge(serde_json::json!({ "metadata": metadata }));
    let options = WriteOptions::by("docker");
    let namespace = Some(pod.namespace.as_str());
    let patched =
        access.objects.patch(PODS, namespace, &pod.name, &patch, WrittenPart::None, &options).await;
    patched.map_err(RpcError::from)
}

/// Changes the resources of a pod of `docker run`.
async fn resize(
    access: &ClusterAccess,
    node: &str,
    pod: &PodIdentity,
    resources: ResourceRequirements,
) -> Result<Object, RpcError> {
    let found = find_container(access, node, pod).await?;
    let spec = found.typed::<Pod>();
    let spec = spec.map_err(|error| RpcError::internal(&error))?.spec.unwrap_or_default();
    let name = spec.containers.first().map(|container| container.name.as_str());
    let container = serde_json::json!({"name": name, "resources": resources});
    let uid = found.meta.uid.as_str();
    let patch = serde_json::json!({"metadata": {"uid": uid}, "spec": {"containers": [container]}});
    let (patch, options) = (Patch::Strategic(patch), WriteOptions::by("docker"));
    let namespace = Some(pod.namespace.as_str());
    let patched = access
        .objects
        .patch(PODS, namespace, &pod.name, &patch, WrittenPart::Resize, &options)
        .await;
    patched.map_err(RpcError::from)
}

/// The pod, if it is one of `docker run` on this node.
async fn find_container(
    access: &ClusterAccess,
    node: &str,
    pod: &PodIdentity,
) -> Result<Object, RpcError> {
    let found = find(access, node, pod).await?;
    if found.meta.labels.contains_key(LABEL_DOCKER_CONTAINER) {
        return Ok(found);
    }
    Err(RpcError::forbidden(format!("{} belongs to a service; change that instead", pod.name)))
}

/// The pod, if it is on this node.
async fn find(access: &ClusterAccess, node: &str, pod: &PodIdentity) -> Result<Object, RpcError> {
    let found = access.objects.get(PODS, Some(&pod.namespace), &pod.name).await;
    let found = found?;
    let is_wanted = pod.uid.is_empty() || found.meta.uid == pod.uid;
    if !is_wanted || found.field("spec.nodeName") != node {
        return Err(RpcError::not_found(format!("pod {} is not on node {node}", pod.name)));
    }
    Ok(found)
}

/// Sends a request about this node's own pods to a manager, or handles the request if this node is
/// a manager.
pub async fn request(
    context: &DialectContext,
    request: OwnPodRequest,
) -> Result<Option<Pod>, RpcError> {
    match &context.manager {
        Some(manager) => handle(&access_of_nodes(manager), &context.membership.node, request).await,
        None => {
            let pod: Option<Embedded<Pod>> =
                context.client.call(Method::POST, PODS_PATH, &request).await?;
            Ok(pod.map(|Embedded(pod)| pod))
        }
    }
}

/// Reports this node's named volumes to a manager, which may be this node.
pub async fn report_volumes(
    context: &DialectContext,
    reports: Vec<VolumeReport>,
) -> Result<Vec<VolumeAnswer>, RpcError> {
    let node = &context.membership.node;
    match &context.manager {
        Some(manager) => volumes::apply(&access_of_nodes(manager), node, reports).await,
        None => context.client.call(Method::POST, VOLUMES_PATH, &reports).await,
    }
}

/// Asks a manager, which may be this node, which of this node's volumes the cluster needs.
pub async fn needed_volumes(
    context: &DialectContext,
    request: &NodeDeletion,
) -> Result<BTreeMap<String, String>, RpcError> {
    let node = &context.membership.node;
    match &context.manager {
        Some(manager) => refusals_on_node(&manager.objects, &manager.view, node, request).await,
        None => context.client.call(Method::POST, NEEDED_VOLUMES_PATH, request).await,
    }
}

/// Asks a manager for the networks of this worker. Returns the objects.
pub async fn request_networks(
    context: &DialectContext,
    request: &OwnNetworkRequest,
) -> Result<Vec<Value>, RpcError> {
    context.client.call(Method::POST, NETWORKS_PATH, request).await
}

/// The error for a worker, with the reason that it acts on.
fn rpc_error(error: DockerError) -> RpcError {
    let has_container = error.reason == Some(ErrorReason::NetworkHasContainer);
    let reason = has_container.then_some(RpcReason::NetworkHasContainer);
    RpcError { reason, ..RpcError::new(error.status, error.message) }
}
