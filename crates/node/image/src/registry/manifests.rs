//! Fetches the manifests of an image, unless the store has them on disk or in memory. Docker Hub
//! counts each GET of a manifest as a pull, and no HEAD.

use bytes::Bytes;

use super::PullError;
use super::client::RegistryClient;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::manifest::MAX_MANIFEST;
use crate::reference::ImageReference;
use crate::store::{ImageStore, StoreState};

/// The manifests of one image.
pub(super) struct ImageManifests<'m> {
    store: &'m ImageStore,
    client: &'m RegistryClient<'m>,
    full: &'m ImageReference,
    /// The manifest and the index that the store has under this name. Those of other names do not
    /// count: a registry could name the digest of somebody else's private image.
    stored: Vec<Digest>,
    /// The key of the repository in the cache of documents. A mirror has its own.
    repository: String,
}

impl<'m> ImageManifests<'m> {
    /// `full` is the fully qualified name.
    pub(super) fn new(
        store: &'m ImageStore,
        client: &'m RegistryClient<'m>,
        full: &'m ImageReference,
    ) -> Self {
        let image = store.get_any_platform(full);
        let stored = image.map(|image| vec![image.digest, image.target()]).unwrap_or_default();
        let repository = format!("{} {}", client.host(), full.name());
        Self { store, client, full, stored, repository }
    }

    /// The digest that the name refers to now.
    pub(super) async fn digest(&self) -> Result<Digest, PullError> {
        if let Some(digest) = self.client.manifest_digest(&self.name()).await {
            return Ok(digest);
        }
        let bytes = self.fetch_target().await?;
        self.remember(&bytes);
        Ok(Digest::of(&bytes))
    }

    /// The manifest or index that the name refers to now. The registry is asked even for a digest,
    /// because it decides who may have the image.
    pub(super) async fn target(&self) -> Result<Bytes, PullError> {
        let is_cached = self.store.state().documents.lock().has_repository(&self.repository);
        if (is_cached || !self.stored.is_empty())
            && let Some(current) = self.client.manifest_digest(&self.name()).await
            && let Some(bytes) = self.read_stored(current).await
        {
            return Ok(bytes);
        }
        self.fetch_target().await
    }

    /// Keeps a document of this repository in memory.
    pub(super) fn remember(&self, document: &[u8]) {
        self.store.state().documents.lock().insert(&self.repository, document);
    }

    /// Only for digests that the registry has named to this client, directly or in a manifest.
    pub(super) fn remembered(&self, digest: Digest) -> Option<Bytes> {
        self.store.state().documents.lock().get(&self.repository, digest)
    }

    /// The digest or tag by which the registry knows the image.
    fn name(&self) -> String {
        let tag = || self.full.tag().unwrap_or("latest").to_owned();
        self.full.digest().map_or_else(tag, ToString::to_string)
    }

    async fn fetch_target(&self) -> Result<Bytes, PullError> {
        match self.full.digest() {
            Some(digest) => self.fetch(*digest).await,
            None => Ok(self.client.manifest(&self.name()).await?),
        }
    }

    /// A manifest that the index lists.
    pub(super) async fn listed(&self, digest: Digest) -> Result<Bytes, PullError> {
        match self.read_stored(digest).await {
            Some(bytes) => Ok(bytes),
            None => self.fetch(digest).await,
        }
    }

    async fn read_stored(&self, digest: Digest) -> Option<Bytes> {
        if !self.stored.contains(&digest) {
            return self.remembered(digest);
        }
        let read =
            move |store: &StoreState| store.files.read_blob(&digest, "a manifest", MAX_MANIFEST);
        self.store.blocking(read).await.ok().map(Bytes::from)
    }

    /// Fetches a manifest or index, and verifies its digest.
    async fn fetch(&self, expected: Digest) -> Result<Bytes, PullError> {
        let bytes = self.client.manifest(&expected.to_string()).await?;
        let actual = Digest::of(&bytes);
        if actual == expected {
            return Ok(bytes);
        }
        Err(ImageError::DigestMismatch { what: "the manifest", expected, actual }.into())
    }
}
