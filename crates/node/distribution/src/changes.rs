//! Changes that users make to this node's images, with `pontoon image` or Docker's API. On a
//! manager, they also change the cluster's list of images, and so take effect on all nodes.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::Body;
use pontoon_image::{
    Image, ImageError, ImageReference, ImportChanges, Keychain, LayerStack, Origin, Progress,
    Removed, builtin,
};
use pontoon_store::Store;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use crate::Images;
use crate::records::{IfAssigned, ImageRecords, SharedImage};

/// Buffered bytes of an archive.
const ARCHIVE_BUFFER: usize = 256 << 10;
/// The warning when an image is loaded or tagged at a worker.
const ONLY_ON_THIS_NODE: &str = "this node is a worker, so only its own pods can use the image; \
                                 load it at a manager for all nodes";

/// The node whose images are changed. It may join or leave a cluster during a change.
pub trait ImageNode: Send + Sync {
    /// Its own images, without peers.
    fn images(&self) -> &Images;

    fn data_dir(&self) -> &Path;

    /// Reads the layers of its pods from their records, for when it has no agent.
    fn recorded_layers(&self) -> LayerReader;

    /// What it has in its cluster; `None` while it runs in none.
    fn image_member(&self) -> BoxFuture<'_, Option<ImageMember>>;
}

/// Lists the directories of the layers that containers use, or says why that is unknown.
pub type LayerReader = Box<dyn Fn() -> Result<HashSet<PathBuf>, String> + Send + Sync>;

/// The parts of a cluster's member that changes use.
pub struct ImageMember {
    /// The node's images, with its peers.
    pub images: Images,
    /// Asks the agent.
    pub layers_in_use: LayerReader,
    /// `None` on a worker.
    pub manager: Option<(Store, Quorum)>,
}

/// Why a change failed.
#[derive(Debug, thiserror::Error)]
pub enum ImageChangeError {
    #[error(transparent)]
    Image(#[from] ImageError),
    /// The cluster's list could not be changed, or the change is not allowed.
    #[error("{}", .0.message)]
    Refused(RpcError),
}

impl From<RpcError> for ImageChangeError {
    fn from(error: RpcError) -> Self {
        Self::Refused(error)
    }
}

/// An image that was loaded, imported or tagged, with a warning for the user.
pub struct ChangedImage {
    pub image: Arc<Image>,
    pub warning: Option<String>,
}

/// Loads an archive, and publishes its images.
pub async fn load(
    node: &dyn ImageNode,
    archive: impl AsyncRead + Send + Unpin + 'static,
    progress: Progress,
) -> Result<(Vec<ImageReference>, Option<String>), ImageChangeError> {
    // Until the images are published, the reconciliation must not delete them.
    let _loading = node.images().loading.read().await;
    let loaded = node.images().store.load(archive, progress).await?;
    let warning = publish(node, &loaded).await;
    Ok((loaded, warning))
}

/// Adds loaded images to the cluster's list, so that all nodes can use them, and waits for
/// replicas. Only managers can do that. Returns a warning for the user, if there is one.
async fn publish(node: &dyn ImageNode, loaded: &[ImageReference]) -> Option<String> {
    let member = node.image_member().await?;
    let images = &member.images;
    let Some((store, quorum)) = &member.manager else {
        let shared_name = loaded.iter().find(|name| images.shared_image(name).is_some());
        return Some(match shared_name {
            Some(name) => format!(
                "this node is a worker, and all nodes keep using the image {name} that was loaded at a manager; load the new one at a manager, too"
            ),
            None => ONLY_ON_THIS_NODE.to_owned(),
        });
    };
    let mut published = Vec::new();
    for reference in loaded {
        let Some(image) = images.store.get_any_platform(reference) else { continue };
        let image = SharedImage { reference: reference.clone(), digest: image.target() };
        let name = images.store.fully_qualified(reference);
        let share = async {
            quorum.check()?;
            ImageRecords(store.clone()).share_image(&name, &image, IfAssigned::Replace).await
        };
        if let Err(error) = share.await {
            return Some(format!(
                "{reference} is on this node only, because the cluster could not be updated ({}); load it again later",
                error.message
            ));
        }
        images.mark_shared(&name, &image).await;
        published.push(image);
    }
    let unreplicated = images.wait_for_replicas(&published).await;
    (!unreplicated.is_empty()).then(|| {
        let names: Vec<String> = unreplicated.iter().map(ImageReference::to_string).collect();
        format!(
            "no other node has a copy of {} yet; copying continues in the background",
            names.join(", ")
        )
    })
}

/// Exports images as an archive. Missing ones are copied from other nodes first.
pub async fn save(
    node: &dyn ImageNode,
    references: &[ImageReference],
) -> Result<Body, ImageChangeError> {
    copy_missing(node, references).await?;
    let (writer, archive) = tokio::io::duplex(ARCHIVE_BUFFER);
    let writing = tokio::spawn(node.images().store.save(references, writer).await?);
    // An error must abort the response: a truncated archive must not look complete.
    let end = async move {
        let written = writing.await.map_err(io::Error::other)?;
        written.map(|()| Bytes::new()).map_err(io::Error::other)
    };
    let bytes = ReaderStream::with_capacity(archive, ARCHIVE_BUFFER);
    let frames = bytes.chain(futures::stream::once(end)).map_ok(Frame::data);
    Ok(BodyExt::boxed_unsync(StreamBody::new(frames)))
}

/// Copies the images that are in the cluster's list and not on this node from other nodes.
pub async fn copy_missing(
    node: &dyn ImageNode,
    references: &[ImageReference],
) -> Result<(), ImageError> {
    let Some(member) = node.image_member().await else { return Ok(()) };
    let (store, images) = (&node.images().store, &member.images);
    for reference in
        references.iter().filter(|reference| store.get_any_platform(reference).is_none())
    {
        if let Some(image) = images.shared_image(reference) {
            images.copy(&store.fully_qualified(reference), &image).await?;
        }
    }
    Ok(())
}

fn check_not_built_in(name: &ImageReference) -> Result<(), RpcError> {
    if name.registry() != Some(builtin::REGISTRY) {
        return Ok(());
    }
    Err(RpcError::bad_request(format!(
        "{name}: images below {} are built in and cannot be tagged",
        builtin::REGISTRY
    )))
}

/// Checks a name that an image is to get.
pub fn check_target(target: &ImageReference) -> Result<(), RpcError> {
    if target.digest().is_some() {
        return Err(RpcError::bad_request(format!(
            "{target}: a target cannot have a digest; leave out the part after the @"
        )));
    }
    check_not_built_in(target)
}

/// Tags an image. The new name is published like that of a loaded image.
pub async fn tag(
    node: &dyn ImageNode,
    source: &ImageReference,
    target: &ImageReference,
) -> Result<ChangedImage, ImageChangeError> {
    check_not_built_in(source)?;
    check_target(target)?;

    let _loading = node.images().loading.read().await;
    copy_missing(node, std::slice::from_ref(source)).await?;
    let image = node.images().store.tag(source, target).await?;
    let warning = publish(node, std::slice::from_ref(target)).await;
    Ok(ChangedImage { image, warning })
}

/// Imports a root file system as an image, and publishes it.
pub async fn import(
    node: &dyn ImageNode,
    archive: impl AsyncRead + Send + Unpin + 'static,
    reference: &ImageReference,
    changes: ImportChanges,
) -> Result<ChangedImage, ImageChangeError> {
    let store = &node.images().store;
    let _loading = node.images().loading.read().await;
    let image = store.import(archive, reference, changes, Progress::none()).await?;
    let warning = publish(node, std::slice::from_ref(reference)).await;
    Ok(ChangedImage { image, warning })
}

/// Makes an image of the layers of a build under each of these names, and publishes them. Without a
/// name, the image stays on this node.
pub async fn add_built(
    node: &dyn ImageNode,
    layers: &LayerStack,
    config: &[u8],
    references: &[ImageReference],
) -> Result<ChangedImage, ImageChangeError> {
    references.iter().try_for_each(check_target)?;
    let store = &node.images().store;
    let _loading = node.images().loading.read().await;

    let member = node.image_member().await;
    if let Some(member) = &member {
        member.images.protect_rebuilt(references).await;
    }
    let image = store.name_layers(layers, config, references.first()).await?;
    for reference in references.iter().skip(1) {
        store.name_layers(layers, config, Some(reference)).await?;
    }

    // A build that has changed nothing writes nothing.
    let is_published = |reference: &ImageReference| {
        let shared = member.as_ref().and_then(|member| member.images.shared_image(reference));
        shared.is_some_and(|shared| shared.digest == image.digest)
    };
    let warning = match references.iter().all(is_published) {
        true => None,
        false => publish(node, references).await,
    };
    Ok(ChangedImage { image, warning })
}

/// Removes a loaded image from the cluster's list, if this node is a manager. Returns whether the
/// image was in the list.
async fn unpublish(member: &ImageMember, reference: &ImageReference) -> Result<bool, RpcError> {
    let (images, Some((store, quorum))) = (&member.images, &member.manager) else {
        return Ok(false);
    };
    if images.shared_image(reference).is_none() {
        return Ok(false);
    }
    let name = images.store.fully_qualified(reference);
    quorum.check()?;
    ImageRecords(store.clone()).forget_image(&name).await.map(|()| true)
}

/// Removes an image from this node and, on a manager, from the cluster's list.
pub async fn remove(
    node: &dyn ImageNode,
    reference: &ImageReference,
) -> Result<Removed, ImageChangeError> {
    // Prevents the reconciliation from publishing the image again meanwhile.
    let _loading = node.images().loading.read().await;
    let member = node.image_member().await;
    let was_shared = match &member {
        Some(member) => unpublish(member, reference).await?,
        None => false,
    };
    let in_use = layers_in_use(node, member)
        .map_err(|e| RpcError::unavailable(format!("remove {reference}: {e}")))?;
    match node.images().store.remove(reference, in_use).await {
        // The image was on other nodes only, or this node has already removed it.
        Err(ImageError::NotFound(_)) if was_shared => Ok(Removed::default()),
        removed => Ok(removed?),
    }
}

/// Deletes the blobs and layers that nothing uses.
pub async fn collect_garbage(node: &dyn ImageNode) -> Result<Removed, ImageChangeError> {
    let in_use = layers_in_use(node, node.image_member().await).map_err(RpcError::unavailable)?;
    Ok(node.images().store.collect_garbage(in_use).await?)
}

/// A filter for the layers that containers use. Fails if that is unknown, before anything is removed.
fn layers_in_use(
    node: &dyn ImageNode,
    member: Option<ImageMember>,
) -> Result<impl Fn(&Path) -> bool + Send + use<>, String> {
    let layers = match member {
        Some(member) => member.layers_in_use,
        // Pods keep running while the node cannot rejoin its cluster.
        None => node.recorded_layers(),
    };
    layers()?;

    // The store calls the filter after it has removed a name. The layers are read again then,
    // because a pod that resolved the name just before has recorded its layers by now. If that
    // fails, all layers count as used.
    let layers_in_use = OnceLock::new();
    Ok(move |layer: &Path| {
        let layers_in_use = layers_in_use.get_or_init(|| layers().ok()).as_ref();
        layers_in_use.is_none_or(|layers| layers.contains(layer))
    })
}

/// Whether the name belongs to an image that was loaded, on this node or for all nodes, or is built
/// in.
pub async fn is_loaded(node: &dyn ImageNode, reference: &ImageReference) -> bool {
    let member = node.image_member().await;
    let is_shared = member.is_some_and(|member| member.images.shared_image(reference).is_some());
    let held = node.images().store.get_any_platform(reference);
    is_shared
        || reference.registry() == Some(builtin::REGISTRY)
        || held.is_some_and(|image| image.origin == Origin::Loaded)
}

/// Refuses to pull an image that all nodes share, unless this node is a manager.
pub fn check_pull(
    member: Option<&ImageMember>,
    reference: &ImageReference,
) -> Result<(), RpcError> {
    let worker = member.filter(|member| member.manager.is_none());
    if worker.is_some_and(|worker| worker.images.shared_image(reference).is_some()) {
        return Err(RpcError::conflict(format!(
            "{reference} was loaded at a manager for all nodes; pull it at a manager to replace it"
        )));
    }
    Ok(())
}

/// Pulls an image, which replaces a loaded one of the same name.
pub async fn pull(
    node: &dyn ImageNode,
    member: Option<&ImageMember>,
    reference: &ImageReference,
    keychain: &Keychain,
    progress: Progress,
) -> Result<Arc<Image>, ImageChangeError> {
    let image = node.images().pull(reference, keychain, progress).await?;
    if let Some(member) = member {
        unpublish(member, reference).await?;
    }
    Ok(image)
}
