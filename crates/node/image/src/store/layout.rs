//! Images as a directory in OCI's layout, for a backup. It takes no space: its blobs are hard links
//! to those of the store.

use std::path::Path;
use std::sync::Arc;

use super::ImageStore;
use super::files::Temporary;
use crate::archive::SavedArchive;
use crate::error::Result;
use crate::image::Image;

/// A directory with the files that [`ImageStore::save`] would write. It is deleted when this is
/// dropped, or after a crash when the store is opened.
pub struct ImageLayout(Temporary);

impl ImageLayout {
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }
}

impl ImageStore {
    /// Lays these images out. Missing blobs are an error.
    pub async fn lay_out(&self, images: Vec<Arc<Image>>) -> Result<ImageLayout> {
        self.blocking(move |store| {
            let layout = ImageLayout(store.files.temporary());
            SavedArchive::collect(store, &images)?.link(store, layout.path())?;
            Ok(layout)
        })
        .await
    }
}
