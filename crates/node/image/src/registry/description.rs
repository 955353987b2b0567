//! What a registry says about an image, without pulling it.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::client::RegistryClient;
use super::manifests::ImageManifests;
use super::response::body;
use super::source::ImageSource;
use super::{PullError, RegistryConfig, SourceFailures};
use crate::config::{ImageConfig, ImageConfiguration};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::BlobInfo;
use crate::manifest::{INDEX_TYPE, ImagePlatform, Index, MANIFEST_TYPE, MAX_CONFIG, Manifest};
use crate::reference::ImageReference;
use crate::store::ImageStore;

/// An image in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteImage {
    /// The media type of its manifest, or of the index if it has several.
    pub media_type: String,
    /// The digest of that document.
    pub digest: Digest,
    /// The size of that document.
    pub size: u64,
    /// What it runs on.
    pub platforms: Vec<ImagePlatform>,
}

/// The digest of an image, from the same sources as a pull.
pub(crate) async fn resolve(
    store: &ImageStore,
    reference: &ImageReference,
    config: &RegistryConfig,
) -> Result<Digest> {
    let full = store.fully_qualified(reference);
    let mut failures = SourceFailures::new(reference);
    for source in ImageSource::all(&full, config) {
        match resolve_at(store, &full, &source, config).await {
            Ok(digest) => return Ok(digest),
            Err(error) => failures.record(&source, error)?,
        }
    }
    Err(failures.refusal())
}

async fn resolve_at(
    store: &ImageStore,
    full: &ImageReference,
    source: &ImageSource<'_>,
    config: &RegistryConfig,
) -> Result<Digest, PullError> {
    let client = RegistryClient::connect(source, config).await?;
    ImageManifests::new(store, &client, full).digest().await
}

/// Describes an image, from the same sources as a pull.
pub(crate) async fn describe(
    store: &ImageStore,
    reference: &ImageReference,
    config: &RegistryConfig,
) -> Result<RemoteImage> {
    let full = store.fully_qualified(reference);
    let mut failures = SourceFailures::new(reference);
    for source in ImageSource::all(&full, config) {
        match describe_at(store, &full, &source, config).await {
            Ok(image) => return Ok(image),
            Err(error) => failures.record(&source, error)?,
        }
    }
    Err(failures.refusal())
}

async fn describe_at(
    store: &ImageStore,
    full: &ImageReference,
    source: &ImageSource<'_>,
    config: &RegistryConfig,
) -> Result<RemoteImage, PullError> {
    /// A manifest or index. OCI's need not have the type.
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ManifestType {
        media_type: Option<String>,
    }
    let client = RegistryClient::connect(source, config).await?;
    let manifests = ImageManifests::new(store, &client, full);
    let bytes = manifests.target().await?;
    manifests.remember(&bytes);
    let (default_type, platforms) = match Index::parse(&bytes)? {
        Some(index) => {
            let platforms = index.manifests.into_iter().filter_map(|entry| entry.platform);
            // Others have no image, but say how one was built.
            (INDEX_TYPE, platforms.filter(|platform| platform.os != "unknown").collect())
        }
        None => {
            let manifest = Manifest::parse(&bytes)?;
            (MANIFEST_TYPE, vec![read_config(&client, &manifests, &manifest.config).await?])
        }
    };
    let document: ManifestType =
        serde_json::from_slice(&bytes).map_err(|e| ImageError::malformed("manifest", e))?;
    Ok(RemoteImage {
        media_type: document.media_type.unwrap_or_else(|| default_type.to_owned()),
        digest: Digest::of(&bytes),
        size: bytes.len() as u64,
        platforms,
    })
}

/// The defaults of an image's containers: those for this machine, or else for its first platform.
pub(crate) async fn defaults(
    store: &ImageStore,
    reference: &ImageReference,
    config: &RegistryConfig,
) -> Result<ImageConfig> {
    let full = store.fully_qualified(reference);
    let mut failures = SourceFailures::new(reference);
    for source in ImageSource::all(&full, config) {
        match defaults_at(store, &full, &source, config).await {
            Ok(defaults) => return Ok(defaults),
            Err(error) => failures.record(&source, error)?,
        }
    }
    Err(failures.refusal())
}

async fn defaults_at(
    store: &ImageStore,
    full: &ImageReference,
    source: &ImageSource<'_>,
    config: &RegistryConfig,
) -> Result<ImageConfig, PullError> {
    let client = RegistryClient::connect(source, config).await?;
    let manifests = ImageManifests::new(store, &client, full);
    let mut bytes = manifests.target().await?;
    manifests.remember(&bytes);
    let listed = Index::parse(&bytes)?.and_then(|index| Some(index.native_first().first()?.digest));
    if let Some(digest) = listed {
        bytes = manifests.listed(digest).await?;
        manifests.remember(&bytes);
    }

    let manifest = Manifest::parse(&bytes)?;
    Ok(read_config::<ImageConfiguration>(&client, &manifests, &manifest.config).await?.config)
}

/// Reads a part of an image's configuration.
async fn read_config<T: DeserializeOwned>(
    client: &RegistryClient<'_>,
    manifests: &ImageManifests<'_>,
    config: &BlobInfo,
) -> Result<T, PullError> {
    let bytes = match manifests.remembered(config.digest) {
        Some(bytes) => bytes,
        None => body(client.blob(&config.digest, 0).await?, MAX_CONFIG).await?,
    };
    let actual = Digest::of(&bytes);
    if actual != config.digest {
        let (what, expected) = ("the configuration", config.digest);
        return Err(ImageError::DigestMismatch { what, expected, actual }.into());
    }
    manifests.remember(&bytes);
    let parsed = serde_json::from_slice(&bytes);
    Ok(parsed.map_err(|error| ImageError::malformed("image configuration", error))?)
}
