//! The cluster's list of images as the managers' registry reads and changes it.

use pontoon_cluster::rpc::RpcError;
use pontoon_image::{ImageError, ImageReference, PushedManifest};

use crate::changes::{ImageChangeError, ImageNode};
use crate::records::{IfAssigned, ImageRecords, SharedImage};

/// Gives a name to an image whose blobs are in the store. Returns when the cluster has recorded it,
/// and another node has a copy or has had the time for one.
pub async fn add(
    node: &dyn ImageNode,
    reference: &ImageReference,
    manifest: &PushedManifest,
) -> Result<(), ImageChangeError> {
    let stopping = || RpcError::unavailable("this manager is stopping");
    let member = node.image_member().await.ok_or_else(stopping)?;
    let (store, quorum) = member.manager.as_ref().ok_or_else(stopping)?;
    quorum.check()?;

    // Until the image is in the list, the reconciliation must not delete it.
    let loading = node.images().loading.read().await;
    let digest = member.images.store.copy(reference, manifest).await?.target();
    let image = SharedImage { reference: reference.clone(), digest };
    ImageRecords(store.clone()).share_image(reference, &image, IfAssigned::Replace).await?;
    member.images.mark_shared(reference, &image).await;
    drop(loading);

    member.images.wait_for_replicas(&[image]).await;
    Ok(())
}

/// Copies an image of the list from another node, unless this one has it with all platforms.
pub async fn fetch(node: &dyn ImageNode, image: &SharedImage) -> Result<(), ImageError> {
    let member = node.image_member().await.ok_or(ImageError::Interrupted)?;
    member.images.with_all_platforms(&image.reference, image).await.map(drop)
}
