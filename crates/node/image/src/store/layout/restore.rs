//! Loads single images from a layout that was downloaded from a backup.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use pontoon_tree::DeviceNodes;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::contents::{BlobDirectory, Contents, is_regular_file};
use crate::archive::unnamed_reference;
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::Origin;
use crate::manifest::{Index, MAX_CONFIG, Manifest, TargetPlatform, parse_config};
use crate::progress::Progress;
use crate::reference::ImageReference;
use crate::store::{
    ExpectedBlob, ImageStore, NameAssignment, PinSession, ResolvedManifest, StoreState,
};

/// The largest list of images in a layout, in bytes.
const LIST_BYTES_MAX: u64 = 64 << 20;

/// An image that has no name in the store. It becomes garbage when this is dropped.
pub struct UnnamedImage {
    /// Lowest first. Empty if the image is for another platform.
    pub layers: Vec<PathBuf>,
    resolved: ResolvedManifest,
    pins: PinSession,
}

/// The names and digests of the images in a layout that [`ImageStore::lay_out`] made. Blocking.
pub fn images_in_layout(layout: &Path) -> Result<Vec<(ImageReference, Digest)>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Item {
        repo_tags: Vec<ImageReference>,
    }

    // Both lists have the same order. Only Docker's has the names as the user wrote them.
    let index: Index = read_list(layout, "index.json")?;
    let items: Vec<Item> = read_list(layout, "manifest.json")?;
    let named = index.manifests.iter().zip(items).map(|(entry, mut item)| {
        let reference =
            item.repo_tags.pop().map_or_else(|| unnamed_reference(&entry.digest), Ok)?;
        Ok((reference, entry.digest))
    });
    named.collect()
}

fn read_list<T: DeserializeOwned>(layout: &Path, name: &'static str) -> Result<T> {
    let path = layout.join(name);
    if !is_regular_file(&path) {
        return Err(ImageError::malformed(name, "the file is missing"));
    }
    let file = File::open(&path).map_err(ImageError::io("open", path))?;
    serde_json::from_reader(BufReader::new(file.take(LIST_BYTES_MAX)))
        .map_err(|error| ImageError::malformed(name, error))
}

impl ImageError {
    /// Whether a layout lacks the image or has a corrupt copy, so that a retry can't help.
    #[must_use]
    pub fn is_damaged_layout(&self) -> bool {
        matches!(
            self,
            Self::BlobNotFound(_)
                | Self::DigestMismatch { .. }
                | Self::Malformed { .. }
                | Self::TooLarge { .. }
        )
    }
}

impl ImageStore {
    /// Loads the image with this manifest or index from a layout, and gives it a name.
    pub async fn load_from_layout(
        &self,
        layout: &Path,
        target: Digest,
        reference: &ImageReference,
    ) -> Result<()> {
        let UnnamedImage { resolved, mut pins, .. } =
            self.unpack_from_layout(layout, target).await?;
        let naming = NameAssignment::new(reference, Origin::Loaded);
        self.blocking(move |store| {
            store.create_image(naming, &resolved, &mut pins, &Progress::none()).map(drop)
        })
        .await
    }

    /// Like [`Self::load_from_layout`], but no name changes, so no pod can get the image.
    pub async fn unpack_from_layout(&self, layout: &Path, target: Digest) -> Result<UnnamedImage> {
        let directory = BlobDirectory(layout.join("blobs/sha256"));
        self.tidy(self.blocking(move |store| unpack(store, &directory, target)).await).await
    }
}

fn unpack(store: &StoreState, directory: &BlobDirectory, target: Digest) -> Result<UnnamedImage> {
    let Contents { resolved, blobs } = Contents::read(directory, target)?;
    let mut pins = store.pins.session();
    for blob in blobs {
        pins.pin(blob.digest);
        if !store.files.has_blob(&blob.digest) {
            let file = directory.open(&blob.digest)?;
            store.files.add_blob(file, ExpectedBlob::Exactly(blob), &mut pins)?;
        }
    }

    let manifest = Manifest::parse(&resolved.manifest)?;
    let config = store.files.read_blob(&manifest.config.digest, "a configuration", MAX_CONFIG)?;
    let mut layers = Vec::new();
    if TargetPlatform::of(&config)?.runs_here() {
        let (_, chain) = parse_config(&config, &manifest)?;
        // The cluster accepted this image once, so its device nodes must not fail the restore.
        layers = store.unpack_layers(&chain, DeviceNodes::LeftOut, &mut pins, &Progress::none())?;
    }
    Ok(UnnamedImage { layers, resolved, pins })
}
