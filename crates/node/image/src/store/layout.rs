//! Images as a directory in the OCI layout, for backups. Each image is handled on its own.
//!
//! A new layout takes no space, because its blobs are hard links to the store's blobs.

mod contents;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use tokio::io::AsyncRead;

pub use self::contents::LayoutArchive;
use self::contents::{BlobDirectory, Contents};
pub use self::restore::{UnnamedImage, images_in_layout};
use super::files::Temporary;
use super::{ExpectedBlob, ImageStore, PinSession, StoreState};
use crate::archive::SavedArchive;
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::{BlobInfo, Image};
use crate::manifest::MAX_MANIFEST;
use crate::progress::Progress;

/// An image whose blobs stay in the store until all clones are dropped, even if it is removed.
#[derive(Clone)]
pub struct PinnedImage {
    pub image: Arc<Image>,
    blobs: Vec<BlobInfo>,
    _pins: Arc<PinSession>,
}

/// A directory with the files that [`ImageStore::save`] would write. It is deleted when this is
/// dropped, or after a crash when the store is opened.
pub struct ImageLayout {
    directory: Temporary,
    /// The total size of its blobs.
    pub bytes: u64,
    /// The blobs that are missing or corrupt, and the images that were left out because of them.
    pub damaged_blobs: Vec<BlobInfo>,
    pub left_out: Vec<Arc<Image>>,
}

impl ImageLayout {
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.directory.path
    }
}

impl ImageStore {
    /// Protects an image's blobs from garbage collection. Fails if its manifest is already gone.
    pub async fn pin_image(&self, image: Arc<Image>) -> Result<PinnedImage> {
        self.blocking(move |store| {
            // Garbage collection holds this lock, so it can't run between the read and the pins.
            let _names = store.names();
            let directory = BlobDirectory(store.files.blobs());
            let blobs = Contents::read(&directory, image.target())?.blobs;
            let mut pins = store.pins.session();
            blobs.iter().for_each(|blob| pins.pin(blob.digest));
            Ok(PinnedImage { image, blobs, _pins: Arc::new(pins) })
        })
        .await
    }

    /// Verifies every blob of these images by its digest, and lays out the intact images. Corrupt
    /// blobs are deleted from the store, so that the next load, pull or repair replaces them.
    pub async fn lay_out(&self, images: Vec<PinnedImage>) -> Result<ImageLayout> {
        self.blocking(move |store| {
            let damaged_blobs = find_damage(store, &images)?;
            let (intact, left_out): (Vec<_>, Vec<_>) = images
                .iter()
                .partition(|image| !image.blobs.iter().any(|blob| damaged_blobs.contains(blob)));

            let blobs = intact.iter().flat_map(|image| &image.blobs);
            let sizes = BTreeMap::from_iter(blobs.map(|blob| (blob.digest, blob.size)));
            let layout = ImageLayout {
                directory: store.files.temporary(),
                bytes: sizes.values().sum(),
                damaged_blobs,
                left_out: left_out.iter().map(|pinned| Arc::clone(&pinned.image)).collect(),
            };
            let intact = intact.iter().map(|pinned| &*pinned.image);
            SavedArchive::with_blobs(store, intact, sizes)?.link(store, layout.path())?;
            Ok(layout)
        })
        .await
    }

    /// The image's index and manifest, if they are missing or corrupt. Deletes the corrupt files.
    pub async fn damaged_manifests(&self, image: &Image) -> Result<Vec<Digest>> {
        let mut digests = Vec::from_iter(image.index.into_iter().chain([image.digest]));
        self.blocking(move |store| {
            digests.retain(|digest| {
                store.files.read_blob(digest, "a stored manifest", MAX_MANIFEST).is_err()
            });
            Ok(digests)
        })
        .await
    }

    /// Replaces one of the [`Self::damaged_manifests`]. The content must match the digest.
    pub async fn repair_manifest(&self, digest: Digest, content: &[u8]) -> Result<()> {
        let expected = ExpectedBlob::Exactly(BlobInfo { digest, size: content.len() as u64 });
        let content = content.to_vec();
        self.blocking(move |store| {
            store.files.add_blob(&content[..], expected, &mut store.pins.session()).map(drop)
        })
        .await
    }

    /// Replaces one of the [`ImageLayout::damaged_blobs`]. The content must match the digest.
    pub async fn repair_blob(
        &self,
        blob: &BlobInfo,
        content: Box<dyn AsyncRead + Send + Unpin>,
    ) -> Result<()> {
        self.receive(blob, content, &Progress::none()).await
    }
}

fn find_damage(store: &StoreState, images: &[PinnedImage]) -> Result<Vec<BlobInfo>> {
    let directory = BlobDirectory(store.files.blobs());
    let mut seen = BTreeSet::new();
    let mut damaged = Vec::new();
    for blob in images.iter().flat_map(|image| &image.blobs) {
        if !seen.insert(blob.digest) {
            continue;
        }
        match directory.hash(&blob.digest) {
            Ok(actual) if actual == blob.digest => continue,
            Ok(_) => store.files.discard_blob(&blob.digest),
            Err(ImageError::BlobNotFound(_)) => {}
            // A bad sector. The read may work another time, so the file stays.
            Err(ImageError::Io { source, .. })
                if rustix::io::Errno::from_io_error(&source) == Some(rustix::io::Errno::IO) => {}
            Err(error) => return Err(error),
        }
        damaged.push(*blob);
    }
    Ok(damaged)
}
