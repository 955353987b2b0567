//! Fetches an image from another node, blob by blob. Each blob is verified by its digest.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::io::AsyncRead;

use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::{BlobInfo, Image, Origin};
use crate::manifest::{Index, IndexEntry, MAX_MANIFEST, Manifest};
use crate::progress::Progress;
use crate::reference::ImageReference;
use crate::store::{ImageStore, NameAssignment, PinSession, ResolvedManifest, StoreState};

/// The number of concurrent blob downloads.
pub(crate) const PARALLEL: usize = 4;

/// Another node's image store, over an authenticated connection. Its responses are verified
/// nevertheless.
pub trait BlobSource: Send + Sync {
    /// The index or manifest that a name refers to on the other node (its `export_target`); `None`
    /// if it does not have the image.
    fn manifest<'a>(
        &'a self,
        reference: &'a ImageReference,
    ) -> BoxFuture<'a, io::Result<Option<Bytes>>>;

    /// A blob's content (the other node's `open_blob`). A missing blob is a `NotFound` error.
    fn blob<'a>(
        &'a self,
        digest: &'a Digest,
    ) -> BoxFuture<'a, io::Result<Box<dyn AsyncRead + Send + Unpin>>>;
}

/// An image that is being fetched from another node.
pub(crate) struct Fetch<'a> {
    pub(crate) store: &'a ImageStore,
    pub(crate) source: &'a dyn BlobSource,
    pub(crate) reference: &'a ImageReference,
    pub(crate) progress: &'a Progress,
}

impl Fetch<'_> {
    /// Fetches the image for this machine.
    pub(crate) async fn image(&self, origin: Origin) -> Result<Arc<Image>> {
        let mut session = self.store.state().pins.session();
        let resolved = self.resolve(&mut session).await?;
        self.complete(resolved, origin, session).await
    }

    /// Fetches a registry's image that no container needs yet, unless that would crowd the disk.
    pub(crate) async fn spare_copy(&self) -> Result<Arc<Image>> {
        let mut session = self.store.state().pins.session();
        let resolved = self.resolve(&mut session).await?;
        self.store.check_spare_space(&resolved.manifest)?;
        self.complete(resolved, Origin::Pulled, session).await
    }

    /// Fetches the manifest for this machine, with the index that lists it.
    async fn resolve(&self, session: &mut PinSession) -> Result<ResolvedManifest> {
        let bytes = self.fetch_target().await?;
        let Some(index) = Index::parse(&bytes)? else {
            return Ok(ResolvedManifest { index: None, manifest: bytes });
        };
        let selected = index.select().ok_or_else(|| self.no_platform(&index))?;
        let manifest = self.fetch_entry(selected, session).await?;
        Ok(ResolvedManifest { index: Some(bytes), manifest })
    }

    /// Fetches the manifest's blobs, and creates the image.
    async fn complete(
        &self,
        resolved: ResolvedManifest,
        origin: Origin,
        mut session: PinSession,
    ) -> Result<Arc<Image>> {
        self.fetch_blobs(&Manifest::parse(&resolved.manifest)?, &mut session).await?;
        let naming = NameAssignment::new(self.reference, origin);
        let image = create_image(self.store, naming, resolved, session, self.progress).await?;
        if image.runs_here {
            return Ok(image);
        }
        let (reference, available) = (self.reference.clone(), image.platform.clone());
        Err(ImageError::NoPlatform { reference, available })
    }

    /// Fetches an image that was loaded into the cluster, for all platforms that the other node
    /// has.
    pub(crate) async fn copy(&self) -> Result<Arc<Image>> {
        let bytes = self.fetch_target().await?;
        let naming = NameAssignment::new(self.reference, Origin::Shared);
        let mut session = self.store.state().pins.session();
        let Some(index) = Index::parse(&bytes)? else {
            self.fetch_blobs(&Manifest::parse(&bytes)?, &mut session).await?;
            let resolved = ResolvedManifest { index: None, manifest: bytes };
            return create_image(self.store, naming, resolved, session, self.progress).await;
        };
        // The manifest for this machine, or else any that the other node has.
        let mut first_manifest = None;
        for entry in index.native_first() {
            let manifest = match self.fetch_entry(entry, &mut session).await {
                // The other node does not have the image for this platform.
                Err(ImageError::Peer { source, .. })
                    if source.kind() == io::ErrorKind::NotFound =>
                {
                    continue;
                }
                result => result?,
            };
            self.fetch_blobs(&Manifest::parse(&manifest)?, &mut session).await?;
            first_manifest.get_or_insert(manifest);
        }
        let manifest = first_manifest.ok_or_else(|| self.no_platform(&index))?;
        let resolved = ResolvedManifest { index: Some(bytes), manifest };
        create_image(self.store, naming, resolved, session, self.progress).await
    }

    /// Fetches the index or manifest that the name refers to.
    async fn fetch_target(&self) -> Result<Bytes> {
        let bytes = self.source.manifest(self.reference).await.map_err(|e| self.peer_error(e))?;
        let bytes = bytes.ok_or_else(|| ImageError::NotFound(self.reference.clone()))?;
        if let Some(expected) = self.reference.digest() {
            let actual = Digest::of(&bytes);
            if actual != *expected {
                let what = "the manifest";
                return Err(ImageError::DigestMismatch { what, expected: *expected, actual });
            }
        }
        Ok(bytes)
    }

    /// Fetches a manifest listed in an index.
    async fn fetch_entry(&self, entry: &IndexEntry, session: &mut PinSession) -> Result<Bytes> {
        if entry.size > MAX_MANIFEST {
            return Err(ImageError::TooLarge { what: "a manifest", limit: MAX_MANIFEST });
        }
        session.pin(entry.digest);
        self.fetch_blob(BlobInfo { digest: entry.digest, size: entry.size }).await?;
        let digest = entry.digest;
        let read =
            move |store: &StoreState| store.files.read_blob(&digest, "a manifest", MAX_MANIFEST);
        self.store.blocking(read).await.map(Bytes::from)
    }

    /// Fetches the missing blobs of a manifest.
    async fn fetch_blobs(&self, manifest: &Manifest, session: &mut PinSession) -> Result<()> {
        pin_all(session, manifest);
        stream::iter(manifest.blobs().into_iter().map(|blob| self.fetch_blob(blob)))
            .buffer_unordered(PARALLEL)
            .try_collect::<()>()
            .await
    }

    /// Fetches a blob, unless the store has it.
    async fn fetch_blob(&self, blob: BlobInfo) -> Result<()> {
        let lock = self.store.state().pins.lock_of(&blob.digest);
        let _guard = lock.lock().await;
        if self.store.state().files.has_blob(&blob.digest) {
            return Ok(());
        }
        let reader = self.source.blob(&blob.digest).await.map_err(|e| self.peer_error(e))?;
        self.store.receive(&blob, reader, self.progress).await
    }

    fn peer_error(&self, source: io::Error) -> ImageError {
        ImageError::Peer { reference: self.reference.clone(), source }
    }

    fn no_platform(&self, index: &Index) -> ImageError {
        let available = index.platforms();
        ImageError::NoPlatform { reference: self.reference.clone(), available }
    }
}

/// Pins all blobs of a manifest.
pub(crate) fn pin_all(session: &mut PinSession, manifest: &Manifest) {
    for blob in manifest.blobs() {
        session.pin(blob.digest);
    }
}

/// Creates the image, whose blobs are all in the store.
pub(crate) async fn create_image(
    store: &ImageStore,
    naming: NameAssignment,
    resolved: ResolvedManifest,
    mut session: PinSession,
    progress: &Progress,
) -> Result<Arc<Image>> {
    let progress = progress.clone();
    store
        .blocking(move |store| store.create_image(naming, &resolved, &mut session, &progress))
        .await
}
