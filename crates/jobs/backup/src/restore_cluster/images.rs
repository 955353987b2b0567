//! Restores the images that the cluster state needs, and lists the missing images in the plan.

use std::path::Path;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::images::{LoadedImages, has, load};
use pontoon_distribution::Images;
use pontoon_distribution::records::ImageRecords;
use pontoon_image::{ImageReference, ImageStore};
use pontoon_store::{Read, Store};

use super::status::RestorePlan;
use crate::offsite::images::ImageList;

/// The most missing images that a plan names.
const MISSING_MAX: usize = 200;

/// Like [`load`], but only the images that the cluster state needs count as missing. They are also
/// looked up by digest, in case the layout's list is damaged.
pub(super) async fn load_needed(
    store: &ImageStore,
    layout: &Path,
    needed: &ImageList,
) -> Result<LoadedImages, RpcError> {
    let mut images = load(store, layout).await?;
    images.missing.clear();
    for (name, image) in needed {
        if !has(store, name, image.digest) && !has(store, &image.reference, image.digest) {
            images.add(store, layout, &image.reference, image.digest).await?;
        }
    }
    Ok(images)
}

impl RestorePlan {
    pub(super) fn set_missing_images(&mut self, missing: &[ImageReference]) {
        self.missing_images = missing.iter().take(MISSING_MAX).map(ToString::to_string).collect();
    }

    /// Takes into account the images that the user has since loaded, rebuilt or removed.
    pub(super) async fn update_missing_images(
        &mut self,
        store: &Store,
        images: &Images,
    ) -> Result<(), RpcError> {
        let listed = ImageRecords(store.clone()).shared_images(Read::Linearizable).await?;
        let mut missing = Vec::new();
        for (name, image) in &listed.images {
            if images.with_all_platforms(name, image).await.is_err() {
                missing.push(image.reference.clone());
            }
        }
        self.set_missing_images(&missing);
        Ok(())
    }

    /// A line for each missing image.
    #[must_use]
    pub fn image_problems(&self) -> Vec<String> {
        let describe = |image: &String| {
            format!(
                "the backup has no intact copy of the image {image}; load it again, or remove it \
                 with `pontoon image rm` and redeploy any app that uses it"
            )
        };
        self.missing_images.iter().map(describe).collect()
    }
}
