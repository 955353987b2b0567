//! Gives manifests and blobs to other nodes.

use bytes::Bytes;

use super::{ImageStore, StoreState};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::Image;
use crate::manifest::MAX_MANIFEST;
use crate::reference::ImageReference;

impl ImageStore {
    /// The manifest of an image, for another node. The built-in image is not served, since every
    /// node has its own.
    pub async fn export_manifest(&self, reference: &ImageReference) -> Result<Bytes> {
        self.export(reference, |image| image.digest).await
    }

    /// What a name refers to, for another node: the index of a multi-platform image, otherwise the
    /// manifest.
    pub async fn export_target(&self, reference: &ImageReference) -> Result<Bytes> {
        self.export(reference, Image::target).await
    }

    async fn export(
        &self,
        reference: &ImageReference,
        digest_of: impl Fn(&Image) -> Digest,
    ) -> Result<Bytes> {
        let not_found = || ImageError::NotFound(reference.clone());
        let image = self.get_any_platform(reference).ok_or_else(not_found)?;
        let (manifest_digest, requested) = (image.digest, digest_of(&image));
        let read = move |digest| {
            move |store: &StoreState| {
                store.files.read_blob(&digest, "a stored manifest", MAX_MANIFEST)
            }
        };
        // The blobs of the built-in image do not exist, so it cannot be served.
        let manifest = self.blocking(read(manifest_digest)).await?;
        if !self.missing_blobs(&manifest)?.is_empty() {
            return Err(not_found());
        }
        if requested == manifest_digest {
            Ok(manifest.into())
        } else {
            Ok(self.blocking(read(requested)).await?.into())
        }
    }

    /// Opens a blob for reading; returns its size, too.
    pub async fn open_blob(&self, digest: &Digest) -> Result<(tokio::fs::File, u64)> {
        let path = self.state.files.blob(digest);
        let file = match tokio::fs::File::open(&path).await {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(ImageError::BlobNotFound(*digest));
            }
            Err(error) => return Err(ImageError::io("open", path)(error)),
        };
        let size = file.metadata().await.map_err(ImageError::io("read", path))?.len();
        Ok((file, size))
    }
}
