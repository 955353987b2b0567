//! The interface between the API and the node that serves it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use http::{Request, Response};
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::Bridge;
use pontoon_docker_swarm::SwarmHost;
use pontoon_docker_types::call::Body;
use pontoon_docker_types::error::HostFuture;
use pontoon_image::{
    Image, ImageReference, ImageStore, ImportChanges, Keychain, Progress, RegistryConfig, Removed,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::AsyncRead;

use crate::agent::SharedAgent;

/// The node that serves the API.
pub trait DockerHost: SwarmHost + ImageHost + PodHost {
    /// The node's name.
    fn node_name(&self) -> String;

    /// The directory with the node's state. Named volumes are below it.
    fn data_dir(&self) -> PathBuf;

    /// The cgroup above those of all pods. Its limits are the machine's.
    fn cgroup_parent(&self) -> String;

    /// The agent, which runs this node's pods. Without a cluster, the first call starts one.
    ///
    /// # Errors
    /// 503 while the node joins or leaves a cluster.
    fn agent(&self) -> HostFuture<'_, SharedAgent>;

    /// Whether containers are in the pod network by default, and bridge networks are objects of the
    /// cluster.
    fn has_pod_network_default(&self) -> bool;

    /// Whether containers publish their ports on IPv6, too.
    fn has_ipv6_ports(&self) -> bool;

    /// See [`crate::NodeAgent::used_subnets`].
    fn used_subnets(&self) -> HostFuture<'_, BTreeMap<Ipv4Net, Option<String>>>;

    /// See [`crate::NodeAgent::set_bridges`].
    fn set_bridges(&self, bridges: Vec<Bridge>) -> HostFuture<'_, BTreeMap<String, String>>;

    /// Sends a request to the Docker API of another node. If the response is a 101, the connection
    /// of the client, which is in the request's extensions, is connected with that node.
    ///
    /// # Errors
    /// If this node is not a manager, or the other one is unknown or unreachable.
    fn forward<'a>(
        &'a self,
        node: &'a str,
        request: Request<Body>,
    ) -> HostFuture<'a, Response<Body>>;
}

/// The images. Loading, importing, tagging and removing images at a manager takes effect on all
/// nodes.
pub trait ImageHost: Send + Sync + 'static {
    /// The images of this node.
    fn image_store(&self) -> ImageStore;

    /// The configured registries, with their credentials.
    fn registries(&self) -> Arc<RegistryConfig>;

    /// Whether the name belongs to an image that was loaded, or is built in. Nodes do not look for
    /// such a name in a registry.
    fn is_loaded_image<'a>(&'a self, reference: &'a ImageReference) -> HostFuture<'a, bool>;

    /// Pulls an image from its registry.
    fn pull_image<'a>(
        &'a self,
        reference: &'a ImageReference,
        keychain: &'a Keychain,
        progress: Progress,
    ) -> HostFuture<'a, Arc<Image>>;

    /// Loads an archive.
    fn load_images(&self, archive: ImageArchive, progress: Progress) -> HostFuture<'_, NewImages>;

    /// Imports a root file system.
    fn import_image<'a>(
        &'a self,
        archive: ImageArchive,
        reference: &'a ImageReference,
        changes: ImportChanges,
    ) -> HostFuture<'a, NewImages>;

    /// Gives an image another name.
    fn tag_image<'a>(
        &'a self,
        source: &'a ImageReference,
        target: &'a ImageReference,
    ) -> HostFuture<'a, NewImages>;

    /// Removes a name and, if it was the last one, the image.
    fn remove_image<'a>(&'a self, reference: &'a ImageReference) -> HostFuture<'a, Removed>;

    /// An archive of these images.
    fn save_images(&self, references: Vec<ImageReference>) -> HostFuture<'_, Body>;
}

/// An archive that is being received.
pub type ImageArchive = Box<dyn AsyncRead + Send + Unpin>;

/// The names of images that were loaded, imported or tagged.
#[derive(Clone, Debug, Default)]
pub struct NewImages {
    pub references: Vec<ImageReference>,
    /// What the user should know, such as that only this node has them.
    pub warning: Option<String>,
}

/// The mirrors of this node's containers, and the networks of the cluster. A worker sends these
/// requests to a manager, which lets it create, change and delete only its own.
pub trait PodHost: Send + Sync + 'static {
    /// Creates the mirror of a container that joins networks of the cluster. The host creates those
    /// of other containers by itself.
    fn create_pod(&self, pod: Box<Pod>) -> HostFuture<'_, Pod>;

    /// Sets annotations of a mirror; `None` removes one. Networks are attached and detached so.
    fn annotate_pod<'a>(
        &'a self,
        pod: &'a PodIdentity,
        annotations: Vec<(String, Option<String>)>,
    ) -> HostFuture<'a, Pod>;

    /// Deletes any pod of this node. Without a grace period, the pod's own applies.
    fn delete_pod<'a>(
        &'a self,
        pod: &'a PodIdentity,
        grace_seconds: Option<u32>,
    ) -> HostFuture<'a, ()>;

    /// Asks a manager for the networks of this worker. Returns the objects.
    fn request_networks(&self, request: OwnNetworkRequest) -> HostFuture<'_, Vec<Value>>;
}

/// The request of a worker to a manager for a network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OwnNetworkRequest {
    /// All `Network`s that the worker's containers can join.
    List,
    /// Creates a network that exists only on this worker.
    Create(Value),
    /// Deletes a network of this worker, unless another one with its name has replaced it.
    Delete { name: String, uid: String },
}

/// Identifies a pod. Another pod of the same name has another uid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodIdentity {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}
