//! Loads the images of a backup one at a time, and names the images that are damaged or missing.

use std::collections::BTreeSet;
use std::path::Path;

use pontoon_backup_types::FailureKind;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_image::{Digest, ImageReference, ImageStore, images_in_layout};

use crate::backup::requests::JobError;

/// The most images that a message names.
const NAMED_MAX: usize = 3;

#[derive(Default)]
pub struct LoadedImages {
    pub loaded: BTreeSet<ImageReference>,
    /// The images that neither the layout nor the store has intact.
    pub missing: Vec<ImageReference>,
}

impl LoadedImages {
    /// Fails on anything but damage, such as a full disk, because then a retry can get the image.
    pub async fn add(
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

/// Whether the store has this very image under this name.
pub fn has(store: &ImageStore, reference: &ImageReference, digest: Digest) -> bool {
    store.get_any_platform(reference).is_some_and(|image| image.is(&digest))
}

/// Loads the images that an OCI layout lists. The layout may be incomplete or missing.
///
/// # Errors
/// On any failure other than damage, such as a full disk.
pub async fn load(store: &ImageStore, layout: &Path) -> Result<LoadedImages, RpcError> {
    let path = layout.to_owned();
    let listed = pontoon_blocking::spawn(move || images_in_layout(&path)).await;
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

/// Fails a backup that had to leave these images out.
///
/// # Errors
/// If `missing` has an image.
pub fn require_none_missing(missing: &[ImageReference]) -> Result<(), JobError> {
    if missing.is_empty() {
        return Ok(());
    }
    let message = format!(
        "cannot find an intact copy of {}. All other images were backed up. Load each missing \
         image again, or remove it with `pontoon image rm` and redeploy any app that uses it",
        name_some(missing)
    );
    Err(JobError::new(FailureKind::Node, message))
}

/// Such as `web:1, web:2, web:3 and 4 more`.
pub fn name_some(images: &[ImageReference]) -> String {
    let names = Vec::from_iter(images.iter().take(NAMED_MAX).map(ToString::to_string)).join(", ");
    match images.len().saturating_sub(NAMED_MAX) {
        0 => names,
        others => format!("{names} and {others} more"),
    }
}
