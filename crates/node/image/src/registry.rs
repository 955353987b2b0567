//! Pulls images from registries and their mirrors, and pushes them.

mod access;
mod client;
mod cluster;
mod connection;
mod description;
mod documents;
mod download;
mod failure;
mod login;
mod manifests;
mod push;
mod response;
mod source;
mod tokens;

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use ipnet::IpNet;

use self::client::RegistryClient;
use self::failure::RegistryFailure;
use self::manifests::ImageManifests;
use self::source::ImageSource;
use crate::error::{ImageError, Result};
use crate::image::{BlobInfo, Image, Origin};
use crate::keychain::Keychain;
use crate::manifest::{Index, Manifest};
use crate::peer::{PARALLEL, create_image, pin_all};
use crate::progress::Progress;
use crate::reference::ImageReference;
use crate::store::{ImageStore, NameAssignment, ResolvedManifest};

pub use cluster::{ClusterAuthorities, ClusterTrust};
pub use connection::web_client;
pub use description::RemoteImage;
pub(crate) use description::{defaults, describe, resolve};
pub(crate) use documents::DocumentCache;
pub use login::{LoginError, check_login};
pub use push::PushedImage;
pub(crate) use push::push;
pub use source::RegistryMirror;

/// How much of a blob can be on its way from the network to the disk.
const BUFFER: usize = 1 << 20;

/// How registries are reached. Registries are named by `host[:port]`, as in image references.
#[derive(Debug, Clone, Default)]
pub struct RegistryConfig {
    /// Registries, or ranges of addresses, that may have any certificate or speak plain HTTP.
    pub insecure: Vec<String>,
    /// The mirrors of registries, in the order in which they are asked.
    pub mirrors: Vec<RegistryMirror>,
    /// Usernames and passwords.
    pub keychain: Keychain,
    /// Certificates (PEM) of CAs or of registries, trusted in addition to the system's.
    pub ca_pem: Vec<Vec<u8>>,
    /// The cluster's CAs, trusted for its own registry.
    pub cluster: ClusterTrust,
}

impl RegistryConfig {
    /// Whether the user has named this registry as insecure.
    fn is_insecure(&self, registry: &str) -> bool {
        self.insecure.iter().any(|named| match named.parse::<IpNet>() {
            Ok(range) => source::address(registry).is_some_and(|address| range.contains(&address)),
            Err(_) => named.eq_ignore_ascii_case(registry),
        })
    }
}

/// Why an image is pulled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Now,
    /// Nothing waits for it, so it must not crowd the disk.
    Spare,
}

/// Pulls an image from the first mirror that has it, or else from its registry. If several
/// credentials match the repository, each is tried until one is accepted, and then none.
pub(crate) async fn pull(
    store: &ImageStore,
    reference: &ImageReference,
    config: &RegistryConfig,
    progress: &Progress,
    need: Need,
) -> Result<Arc<Image>> {
    let full = store.fully_qualified(reference);
    let mut failures = SourceFailures::new(reference);
    for source in ImageSource::all(&full, config) {
        let pulled = async {
            let client = RegistryClient::connect(&source, config).await?;
            Pull { store, reference, full: &full, progress, client }.run(need).await
        };
        match pulled.await {
            Ok(image) => {
                if let Some(refusal) = failures.refusal.filter(|_| source.credentials.is_none()) {
                    tracing::warn!(%refusal, "pulled {reference} without credentials instead");
                }
                return Ok(image);
            }
            Err(error) => failures.record(&source, error)?,
        }
    }
    Err(failures.refusal())
}

/// Why the sources of an image have failed so far.
struct SourceFailures<'f> {
    reference: &'f ImageReference,
    of_mirrors: Vec<String>,
    refusal: Option<ImageError>,
}

impl<'f> SourceFailures<'f> {
    fn new(reference: &'f ImageReference) -> Self {
        Self { reference, of_mirrors: Vec::new(), refusal: None }
    }

    /// Records a failure, or returns it if no other source can do better.
    fn record(&mut self, source: &ImageSource<'_>, error: PullError) -> Result<()> {
        match error.into_image_error(|failure| failure.explain(self.reference, source)) {
            error @ (ImageError::Io { .. } | ImageError::Interrupted) => return Err(error),
            error if source.mirrored.is_some() => {
                tracing::info!(mirror = source.host, %error, "a mirror does not serve an image");
                self.of_mirrors.push(format!("; from the mirror {}: {error}", source.host));
            }
            // The anonymous attempt comes last. The refusal of the credentials says more, and an
            // outage during that attempt must not hide it: a pod could then use a cached copy.
            _ if source.credentials.is_none() && self.refusal.is_some() => {}
            error if error.is_refusal() => self.refusal = Some(error),
            ImageError::Registry { reference, reason, retry_seconds } => {
                let reason = format!("{reason}{}", self.of_mirrors.concat());
                return Err(ImageError::Registry { reference, reason, retry_seconds });
            }
            error => return Err(error),
        }
        Ok(())
    }

    /// The error after all sources have failed.
    fn refusal(self) -> ImageError {
        self.refusal.expect("the registry is the last source, and only a refusal is recorded")
    }
}

/// Why a pull or push failed: at the registry, or in the local store.
enum PullError {
    Registry(RegistryFailure),
    Store(ImageError),
}

impl PullError {
    fn into_image_error(self, convert: impl FnOnce(RegistryFailure) -> ImageError) -> ImageError {
        match self {
            Self::Registry(failure) => convert(failure),
            Self::Store(error) => error,
        }
    }
}

impl From<RegistryFailure> for PullError {
    fn from(failure: RegistryFailure) -> Self {
        Self::Registry(failure)
    }
}

impl From<ImageError> for PullError {
    fn from(error: ImageError) -> Self {
        Self::Store(error)
    }
}

/// An image that is being pulled.
struct Pull<'a> {
    store: &'a ImageStore,
    reference: &'a ImageReference,
    /// The fully qualified reference.
    full: &'a ImageReference,
    progress: &'a Progress,
    client: RegistryClient<'a>,
}

impl Pull<'_> {
    /// Pulls the image with this client's credentials.
    async fn run(&self, need: Need) -> Result<Arc<Image>, PullError> {
        let resolved = self.resolve().await?;
        if need == Need::Spare {
            self.store.check_spare_space(&resolved.manifest)?;
        }
        let manifest = Manifest::parse(&resolved.manifest)?;
        let mut session = self.store.state().pins.session();
        pin_all(&mut session, &manifest);
        // Users know the layers. The configuration is small.
        let silent = Progress::none();
        let downloads = manifest.blobs().into_iter().map(|blob| {
            let is_layer = blob.digest != manifest.config.digest;
            self.download_blob(blob, if is_layer { self.progress } else { &silent })
        });
        stream::iter(downloads).buffer_unordered(PARALLEL).try_collect::<()>().await?;
        let naming = NameAssignment::new(self.reference, Origin::Pulled);
        Ok(create_image(self.store, naming, resolved, session, self.progress).await?)
    }

    /// Fetches the manifest for this machine, with the index that lists it.
    async fn resolve(&self) -> Result<ResolvedManifest, PullError> {
        let manifests = ImageManifests::new(self.store, &self.client, self.full);
        let target = manifests.target().await?;
        let Some(index) = Index::parse(&target)? else {
            return Ok(ResolvedManifest { index: None, manifest: target });
        };
        let no_platform = || ImageError::NoPlatform {
            reference: self.reference.clone(),
            available: index.platforms(),
        };
        let selected = index.select().ok_or_else(no_platform)?;
        let manifest = manifests.listed(selected.digest).await?;
        Ok(ResolvedManifest { index: Some(target), manifest })
    }

    /// Downloads a blob, unless the store has it. A damaged one is downloaded again.
    async fn download_blob(&self, blob: BlobInfo, progress: &Progress) -> Result<(), PullError> {
        let lock = self.store.state().pins.lock_of(&blob.digest);
        let _guard = lock.lock().await;
        let mut attempt = 1;
        while !self.store.state().files.has_blob(&blob.digest) {
            let (writer, reader) = tokio::io::duplex(BUFFER);
            let sent = download::download(&self.client, &blob, writer);
            let received = self.store.receive(&blob, reader, progress);
            let (sent, received) = futures::future::join(sent, received).await;
            sent?;
            let Err(damage @ ImageError::DigestMismatch { .. }) = received else {
                return Ok(received?);
            };
            let reason = format!("from {}, {damage}", self.client.host());
            let failure = RegistryFailure::Temporary { reason, retry_after: None };
            let Some(backoff) = failure.backoff(attempt) else { return Err(failure.into()) };
            tracing::warn!(blob = %blob.digest, ?failure, "retrying a download");
            tokio::time::sleep(backoff).await;
            attempt += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
