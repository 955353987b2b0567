//! The limits of a build whose client is not root on the builder's node.

use std::collections::BTreeMap;

use pontoon_image_name::ImageReference;

use crate::BuildOrder;

/// A client that is not root on the node. It shares no cache with others, and its commands get
/// neither the node's network nor a network of other containers. It reads a pulled image only if
/// the registry would give it that image.
pub struct BuildGuest {
    /// What tells it from other clients.
    pub scope: String,
    pub check_names: Box<CheckNames>,
    /// Gets the name of each image that the build is about to read.
    pub check_image: Box<CheckImage>,
    /// See `kept_bases` in the builder's `BuildRequest`.
    pub kept_bases: BTreeMap<String, String>,
}

/// Says why a guest may not give an image the names in an order.
type CheckNames = dyn Fn(&BuildOrder) -> Result<(), String> + Send + Sync;

/// Says why a guest may not read the image with this fully qualified name.
pub type CheckImage = dyn Fn(&ImageReference) -> Result<(), String> + Send + Sync;
