//! The store as a registry uses it: blobs that arrive before their image has a name.

use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::io::AsyncRead;

use super::garbage::{blobs_of, other_platforms};
use super::{ImageStore, PinSession};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::BlobInfo;
use crate::manifest::{Index, MAX_MANIFEST, Manifest};
use crate::peer::BlobSource;
use crate::progress::Progress;
use crate::reference::ImageReference;

/// Protects a blob from garbage collection until this is dropped.
pub struct BlobPin {
    _session: PinSession,
}

impl ImageStore {
    /// Call it before checking that the blob exists.
    #[must_use]
    pub fn pin_blob(&self, digest: Digest) -> BlobPin {
        let mut session = self.state.pins.session();
        session.pin(digest);
        BlobPin { _session: session }
    }

    /// The size of the largest blob.
    #[must_use]
    pub fn blob_bytes_max(&self) -> u64 {
        self.state.limits.bytes
    }

    /// Stores a blob, which must match this digest and size.
    pub async fn add_pinned_blob(
        &self,
        blob: BlobInfo,
        reader: Box<dyn AsyncRead + Send + Unpin>,
    ) -> Result<BlobPin> {
        let pin = self.pin_blob(blob.digest);
        self.receive(&blob, reader, &Progress::none()).await.map(|()| pin)
    }

    /// Reads a manifest or an index.
    pub async fn read_manifest(&self, digest: Digest) -> Result<Bytes> {
        let read =
            self.blocking(move |store| store.files.read_blob(&digest, "a manifest", MAX_MANIFEST));
        read.await.map(Bytes::from)
    }

    /// Whether a digest is one of these stored manifests and indexes, or they refer to it.
    pub async fn is_reachable(&self, digest: Digest, roots: Vec<Digest>) -> Result<bool> {
        self.blocking(move |store| {
            let refers = |root: &Digest| {
                let below =
                    blobs_of(&store.files, root).or_else(|_| other_platforms(&store.files, root));
                below.is_ok_and(|below| below.contains(&digest))
            };
            Ok(store.files.has_blob(&digest)
                && (roots.contains(&digest) || roots.iter().any(refers)))
        })
        .await
    }
}

/// A manifest or an index that a client has pushed. Its blobs are in the store already.
pub struct PushedManifest {
    pub bytes: Bytes,
    pub is_index: bool,
    /// The manifests of an index, or the blobs of a manifest.
    pub references: Vec<BlobInfo>,
}

impl PushedManifest {
    pub const BYTES_MAX: u64 = MAX_MANIFEST;

    /// # Errors
    /// If it is neither.
    pub fn parse(bytes: Bytes) -> Result<Self, ImageError> {
        let index = Index::parse(&bytes)?;
        let references = match &index {
            Some(index) => {
                let entries = index.manifests.iter();
                entries.map(|entry| BlobInfo { digest: entry.digest, size: entry.size }).collect()
            }
            None => Manifest::parse(&bytes)?.blobs(),
        };
        Ok(Self { bytes, is_index: index.is_some(), references })
    }
}

impl BlobSource for PushedManifest {
    fn manifest<'a>(&'a self, _: &'a ImageReference) -> BoxFuture<'a, io::Result<Option<Bytes>>> {
        Box::pin(async { Ok(Some(self.bytes.clone())) })
    }

    fn blob<'a>(
        &'a self,
        digest: &'a Digest,
    ) -> BoxFuture<'a, io::Result<Box<dyn AsyncRead + Send + Unpin>>> {
        // Not `NotFound`, for which a platform would be left out.
        Box::pin(async move { Err(io::Error::other(format!("{digest} was not pushed"))) })
    }
}
