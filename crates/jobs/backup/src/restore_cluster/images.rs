//! Restores the images of a backup one at a time, and continues past damaged images.

use std::collections::BTreeSet;
use std::path::Path;

use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_distribution::Images;
use pontoon_distribution::records::ImageRecords;
use pontoon_image::{Digest, ImageReference, ImageStore, images_in_layout};
use pontoon_store::{Read, Store};

use super::status::RestorePlan;
use crate::offsite::images::ImageList;

/// The most missing images that a plan names.
const MISSING_MAX: usize = 200;

#[derive(Default)]
pub(super) struct LoadedImages {
    pub loaded: BTreeSet<ImageReference>,
    /// The images that neither the layout nor the store has intact.
    pub missing: Vec<ImageReference>,
}

impl LoadedImages {
    /// Fails on anything but damage, such as a full disk, because then a retry can get the image.
    async fn add(
        &mut self,
        store: &ImageStore,
        layout: &Path,
        reference: &ImageReference,
        digest: Digest,
    ) -> Result<(), RpcError> {
        match store.load_from_layout(layout, digest, reference).await {
            Ok(()) => {
                tracing::info!(image = %reference, "restored an image");
                self.loaded.insert(store.fully_qualified(reference));
            }
            Err(error) if !error.is_damaged_layout() => {
                let why = error_chain(&error);
                return Err(RpcError::unavailable(format!("restore the image {reference}: {why}")));
            }
            Err(_) if has(store, reference, digest) => {}
            Err(error) => {
                tracing::warn!(image = %reference, %error, "the backup has no intact copy");
                self.missing.push(reference.clone());
            }
        }
        Ok(())
    }
}

fn has(store: &ImageStore, reference: &ImageReference, digest: Digest) -> bool {
    store.get_any_platform(reference).is_some_and(|image| image.is(&digest))
}

/// Loads the images that an OCI layout lists. The layout may be incomplete or missing.
pub(super) async fn load(store: &ImageStore, layout: &Path) -> Result<LoadedImages, RpcError> {
    let path = layout.to_owned();
    let listed = tokio::task::spawn_blocking(move || images_in_layout(&path)).await;
    let listed = match listed.map_err(|error| RpcError::internal(&error))? {
        Err(error) if error.is_damaged_layout() => Vec::new(),
        listed => listed.map_err(|error| RpcError::internal(&error))?,
    };

    let mut images = LoadedImages::default();
    for (reference, digest) in listed {
        images.add(store, layout, &reference, digest).await?;
    }
    Ok(images)
}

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
