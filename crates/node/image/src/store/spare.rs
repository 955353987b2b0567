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
use crate::registry::{self, Need, RegistryConfig};

/// The store keeps a layer's blob and its files, which are about three times as large.
const DISK_BYTES_PER_BLOB_BYTE: u64 = 4;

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

    /// Pulls a spare copy from the registry, if the disk has space to spare.
    pub fn pull_spare<'a>(
        &'a self,
        reference: &'a ImageReference,
        config: &'a RegistryConfig,
    ) -> BoxFuture<'a, Result<Arc<Image>>> {
        Box::pin(async move {
            let progress = Progress::none();
            self.tidy(registry::pull(self, reference, config, &progress, Need::Spare).await).await
        })
    }

    /// Checks that the image with this manifest fits, without freeing any space for it.
    pub(crate) fn check_spare_space(&self, manifest: &[u8]) -> Result<()> {
        let missing = self.missing_blobs(manifest)?;
        let compressed = missing.iter().map(|blob| blob.size).fold(0, u64::saturating_add);
        let directory = self.state.files.blobs();
        headroom::check_spare(&directory, compressed.saturating_mul(DISK_BYTES_PER_BLOB_BYTE))
            .map_err(ImageError::io("store a spare image in", directory))
    }
}
