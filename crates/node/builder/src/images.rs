//! The interface to the images of the node.

use std::sync::Arc;

use pontoon_docker_types::error::HostFuture;
use pontoon_http::Body;
use pontoon_image::{
    Image, ImageReference, ImageStore, ImportChanges, Keychain, LayerStack, Progress,
    RegistryConfig, Removed,
};
use tokio::io::AsyncRead;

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

    /// Makes an image of layers, under these names or a unique one. Returns what the user should
    /// know, too.
    fn add_built_image<'a>(
        &'a self,
        layers: &'a LayerStack,
        config: &'a [u8],
        references: &'a [ImageReference],
    ) -> HostFuture<'a, (Arc<Image>, Option<String>)>;

    /// Deletes the blobs and layers that nothing uses.
    fn collect_garbage(&self) -> HostFuture<'_, Removed>;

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
