//! How the agent gets the images of its containers.

use std::sync::Arc;

use futures::future::BoxFuture;

use crate::{Digest, Image, ImageError, ImageNeeds, ImageReference, Keychain};

/// Pulls images, from other nodes or from a registry.
pub trait ImageSource: Send + Sync + 'static {
    /// The digest of the image that was loaded from an archive for the whole cluster under this
    /// name, if any. Such an image is never pulled from a registry, but copied from other nodes.
    fn loaded_digest(&self, reference: &ImageReference) -> Option<Digest>;

    /// Pulls the image into the node's store. With `fresh`, this resolves the name at the registry
    /// even if an image is present: that may be outdated, and the registry may deny it to this pod.
    /// `keychain` has the pod's credentials.
    fn fetch<'a>(
        &'a self,
        reference: &'a ImageReference,
        fresh: bool,
        keychain: &'a Keychain,
    ) -> BoxFuture<'a, Result<Arc<Image>, ImageError>>;

    /// Fetches the cluster's copy of the image that a namespace's workloads last ran under this tag.
    /// `None` if there is no such copy.
    fn fetch_deployed<'a>(
        &'a self,
        _namespace: &'a str,
        _reference: &'a ImageReference,
    ) -> BoxFuture<'a, Option<Arc<Image>>> {
        Box::pin(async { None })
    }

    /// Checks that these credentials could pull an image that the node has. The registry is only
    /// asked if the image may be private.
    fn check_access<'a>(
        &'a self,
        _image: &'a Image,
        _keychain: &'a Keychain,
    ) -> BoxFuture<'a, Result<(), ImageError>> {
        Box::pin(async { Ok(()) })
    }

    /// Which images the cluster needs right now, or `None` if no manager can tell.
    fn needs(&self) -> BoxFuture<'_, Option<ImageNeeds>> {
        Box::pin(async { None })
    }

    /// Asks to delete this node's copy of an old build, or of a pulled image that the cluster
    /// requires. Returns whether the node may do so.
    fn release<'a>(&'a self, _image: &'a Image) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }
}
