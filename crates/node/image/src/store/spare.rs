//! Spare copies: images that a node stores only so that the cluster survives losing another node.

use std::sync::Arc;

use futures::future::BoxFuture;

use super::ImageStore;
use crate::error::{ImageError, Result};
use crate::headroom;
use crate::image::Image;
use crate::peer::{BlobSource, Fetch};
use crate::progress::Progress;
use crate::reference::ImageReference;

impl ImageStore {
    /// Fetches a spare copy of a registry's image from another node, if the disk has space to spare.
    pub fn fetch_spare<'a>(
        &'a self,
        reference: &'a ImageReference,
        source: &'a dyn BlobSource,
    ) -> BoxFuture<'a, Result<Arc<Image>>> {
        Box::pin(async move {
            let fetch = Fetch { store: self, source, reference, progress: &Progress::none() };
            self.tidy(fetch.spare_copy().await).await
        })
    }

    /// Checks that a spare copy of this size fits, without freeing any space for it.
    ///
    /// # Errors
    /// When it doesn't.
    pub fn check_spare_space(&self, bytes: u64) -> Result<()> {
        let directory = self.state.files.blobs();
        headroom::check_spare(&directory, bytes)
            .map_err(ImageError::io("store a spare image in", directory))
    }
}
