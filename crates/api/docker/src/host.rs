//! The interface between the API and the node that serves it.

use std::sync::Arc;

use http::{Request, Response};
use pontoon_docker_swarm::SwarmHost;
use pontoon_docker_types::error::HostFuture;
use pontoon_http::Body;
use pontoon_image::{
    Image, ImageReference, ImageStore, ImportChanges, Keychain, Progress, RegistryConfig, Removed,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::AsyncRead;

/// The node that serves the API. Its agent is reached only through the engine.
pub trait DockerHost: SwarmHost + ImageHost {
    /// The cgroup above those of all pods. Its limits are the machine's.
    fn cgroup_parent(&self) -> String;

    /// Asks a manager for the networks of this worker, which may create and delete only its own.
    /// Returns the objects.
    fn request_networks(&self, request: OwnNetworkRequest) -> HostFuture<'_, Vec<Value>>;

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
