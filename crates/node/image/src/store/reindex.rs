//! Rebuilds `images.json` from the blobs, if its spare copy is damaged too.
//!
//! Blobs don't contain names, so each image gets the name `recovered:ID`. Unlike `loaded:ID`, it
//! doesn't count as dangling. The daemon then restores the names that the cluster knows.
//! The origin stays unknown: a manager would share a loaded image, and this one may be private.

use std::fs;
use std::sync::Arc;

use super::ImageStore;
use super::files::ImageStoreFiles;
use super::garbage::entries_by_digest;
use super::names::{NameAssignment, assemble};
use crate::digest::Digest;
use crate::error::Result;
use crate::image::{Image, Origin};
use crate::manifest::{Index, MAX_MANIFEST};
use crate::reference::ImageReference;

/// Every complete image among the blobs, under a unique name.
pub(super) fn find_images(files: &ImageStoreFiles) -> Result<Vec<Image>> {
    let mut images = Vec::new();
    for (digest, path) in entries_by_digest(&files.blobs())? {
        if fs::metadata(path).is_ok_and(|blob| blob.len() <= MAX_MANIFEST) {
            let naming = NameAssignment::new(&recovered_reference(&digest)?, Origin::Unknown);
            // This fails for blobs that aren't manifests.
            images.extend(assemble(files, &naming, &digest).ok());
        }
    }
    Ok(images)
}

fn recovered_reference(manifest: &Digest) -> Result<ImageReference> {
    Ok(format!("recovered:{}", manifest.short()).parse()?)
}

impl Image {
    /// Whether the image lost its name with a damaged index. This may be its only copy.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        recovered_reference(&self.digest).is_ok_and(|name| name == self.reference)
    }
}

impl ImageStore {
    /// Whether the images lost their names when the store was opened.
    #[must_use]
    pub fn has_lost_names(&self) -> bool {
        self.state.names().was_rebuilt
    }

    /// Gives one of the cluster's images its name back. `target` is its manifest or index.
    pub async fn restore_name(&self, reference: &ImageReference, target: Digest) -> Result<()> {
        let mut naming = NameAssignment::new(reference, Origin::Shared);
        self.blocking(move |store| {
            let files = &store.files;
            let index = Index::parse(&files.read_blob(&target, "a stored index", MAX_MANIFEST)?)?;
            let mut entries = index.iter().flat_map(Index::native_first).map(|entry| entry.digest);
            let manifest = entries.find(|digest| files.has_blob(digest)).unwrap_or(target);
            naming.index = index.is_some().then_some(target);

            let mut names = store.names();
            names.insert(files, Arc::new(assemble(files, &naming, &manifest)?))?;
            let unique = recovered_reference(&manifest)?;
            if unique != naming.reference && names.get(&unique).is_some() {
                names.remove(files, &unique)?;
            }
            Ok(())
        })
        .await
    }
}
