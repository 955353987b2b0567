//! Pushes images to registries.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use tokio::fs::File;
use tokio_util::io::ReaderStream;

use super::client::RegistryClient;
use super::failure::RegistryFailure;
use super::source::ImageSource;
use super::{PullError, RegistryConfig};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::BlobInfo;
use crate::manifest::{MANIFEST_TYPE, Manifest};
use crate::peer::{PARALLEL, pin_all};
use crate::progress::{Phase, Progress};
use crate::reference::{ImageReference, REGISTRY};
use crate::store::ImageStore;

/// How much of a blob is read at once.
const BUFFER: usize = 64 << 10;

/// What a registry has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PushedImage {
    /// The digest of the manifest.
    pub digest: Digest,
    /// The size of the manifest in bytes.
    pub size: u64,
}

/// Pushes an image for this machine's platform. If several credentials match the repository, each
/// is tried until one is accepted.
pub(crate) async fn push(
    store: &ImageStore,
    reference: &ImageReference,
    config: &RegistryConfig,
    progress: &Progress,
) -> Result<PushedImage> {
    let full = store.fully_qualified(reference);
    let registry = full.registry().unwrap_or_default();
    if registry == REGISTRY {
        return Err(ImageError::NoArchive(reference.clone()));
    }
    let manifest = store.export_manifest(reference).await?;
    let mut refusal = None;
    for source in ImageSource::origins(&full, config) {
        let explain = |failure: RegistryFailure| failure.explain_push(reference, &source);
        let client = RegistryClient::for_push(&source, config).await;
        let push = Push { store, progress, client: client.map_err(explain)? };
        let tag = full.tag().unwrap_or("latest");
        match push.run(tag, &manifest).await.map_err(|error| error.into_image_error(explain)) {
            Err(error) if error.is_refusal() => refusal = Some(error),
            Err(error) => return Err(error),
            Ok(()) => {
                let size = manifest.len() as u64;
                return Ok(PushedImage { digest: Digest::of(&manifest), size });
            }
        }
    }
    Err(refusal.expect("at least one attempt was made, and was refused"))
}

/// An image that is being pushed.
struct Push<'a> {
    store: &'a ImageStore,
    progress: &'a Progress,
    client: RegistryClient<'a>,
}

impl Push<'_> {
    async fn run(&self, tag: &str, manifest: &Bytes) -> Result<(), PullError> {
        let parsed = Manifest::parse(manifest)?;
        let mut session = self.store.state().pins.session();
        pin_all(&mut session, &parsed);
        let (config, silent) = (parsed.config.digest, Progress::none());
        let uploads = parsed.blobs().into_iter().map(|blob| {
            let progress = if blob.digest == config { &silent } else { self.progress };
            self.upload(blob, progress)
        });
        stream::iter(uploads).buffer_unordered(PARALLEL).try_collect::<()>().await?;
        Ok(self.client.put_manifest(tag, &media_type(manifest), manifest).await?)
    }

    /// Uploads a blob with retries, unless the registry has it.
    async fn upload(&self, blob: BlobInfo, progress: &Progress) -> Result<(), PullError> {
        let item = blob.digest.short();
        if self.client.has_blob(&blob.digest).await? {
            progress.step(&item, Phase::Done, 0, Some(blob.size));
            return Ok(());
        }
        for attempt in 1.. {
            let (file, _) = self.store.open_blob(&blob.digest).await?;
            let content = content(file, &blob, progress);
            let Err(failure) = self.client.upload(&blob, content).await else { break };
            let backoff = failure.backoff_if_reached_before(attempt);
            let Some(backoff) = backoff else { return Err(failure.into()) };
            tracing::warn!(blob = %blob.digest, ?failure, "an upload failed; retrying");
            tokio::time::sleep(backoff).await;
        }
        progress.step(&item, Phase::Done, blob.size, Some(blob.size));
        Ok(())
    }
}

/// The content of a blob, which reports progress in about a hundred steps.
fn content(file: File, blob: &BlobInfo, progress: &Progress) -> reqwest::Body {
    let (item, size, progress) = (blob.digest.short(), blob.size, progress.clone());
    let step = (size / 100).max(1);
    let mut sent = 0;
    let reader = ReaderStream::with_capacity(file, BUFFER);
    reqwest::Body::wrap_stream(reader.inspect_ok(move |bytes: &Bytes| {
        let before = sent;
        sent += bytes.len() as u64;
        if sent / step != before / step {
            progress.step(&item, Phase::Uploading, sent, Some(size));
        }
    }))
}

/// The media type of a manifest, which not all OCI manifests have.
fn media_type(manifest: &[u8]) -> String {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct TypedManifest {
        media_type: Option<String>,
    }
    let typed = serde_json::from_slice::<TypedManifest>(manifest).ok();
    typed.and_then(|typed| typed.media_type).unwrap_or_else(|| MANIFEST_TYPE.to_owned())
}
