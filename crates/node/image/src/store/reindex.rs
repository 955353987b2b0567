//! Restores image names after `images.json` was rebuilt from the blobs.
//!
//! Blobs don't contain names, so each image gets the name `recovered:ID`. Unlike `loaded:ID`, it
//! doesn't count as dangling. The daemon then restores the names that the cluster knows.
//! The origin stays unknown: a manager would share a loaded image, and this one may be private.

use std::sync::Arc;

use super::ImageStore;
use super::names::{NameAssignment, assemble, recovered_reference};
use crate::digest::Digest;
use crate::error::Result;
use crate::image::Origin;
use crate::manifest::{Index, MAX_MANIFEST};
use crate::reference::ImageReference;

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
