//! Image archives: loads docker-archives (`docker save`) and OCI layouts in a tar, and saves images
//! as both. Loading stores every file as a blob in one pass, and then reads the index to find the
//! images.

mod docker;
mod oci;
mod save;

use std::collections::HashMap;
use std::io::{self, Read};

use pontoon_tree::{TarEntryKind, TarReader};
use serde::de::DeserializeOwned;

use crate::compression::{Compression, MAGIC_BYTES, decompress};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::{BlobInfo, Origin};
use crate::manifest::{MAX_MANIFEST, Manifest};
use crate::progress::{Phase, Progress};
use crate::reference::ImageReference;
use crate::store::{ExpectedBlob, NameAssignment, PinSession, ResolvedManifest, StoreState};

pub(crate) use self::save::SavedArchive;

/// The most files in an archive.
const MAX_FILES: u64 = 100_000;
/// The most links followed from a name in the archive to its file.
const MAX_LINKS: usize = 8;

/// Loads an archive's images into the store. Blocking.
pub(crate) fn load(
    store: &StoreState,
    reader: impl Read,
    progress: &Progress,
) -> Result<Vec<ImageReference>> {
    let mut session = store.pins.session();
    let archive = Archive::read(store, reader, &mut session, progress)?;
    let images = if archive.find("manifest.json").is_some() {
        docker::images(store, &archive)?
    } else if archive.find("index.json").is_some() {
        oci::images(store, &archive)?
    } else {
        return Err(ImageError::malformed(
            "archive",
            "it holds neither manifest.json (docker-archive) nor index.json (oci-archive); for a root filesystem use import",
        ));
    };
    if images.is_empty() {
        return Err(ImageError::malformed("archive", "it holds no image"));
    }
    let mut loaded = Vec::new();
    for image in images {
        for reference in image.references {
            let naming = NameAssignment::new(&reference, Origin::Loaded);
            store.create_image(naming, &image.resolved, &mut session, progress)?;
            loaded.push(reference);
        }
    }
    Ok(loaded)
}

/// An image in an archive.
struct ArchivedImage {
    /// Its names.
    references: Vec<ImageReference>,
    resolved: ResolvedManifest,
}

/// The files of an archive by name, stored as blobs.
struct Archive {
    files: HashMap<String, ArchiveFile>,
}

/// A file of an archive.
enum ArchiveFile {
    /// A regular file, which is stored as a blob.
    Blob(BlobInfo),
    /// A link to another file of the archive.
    Link(String),
}

impl Archive {
    /// Stores the files of an archive as blobs.
    fn read(
        store: &StoreState,
        reader: impl Read,
        session: &mut PinSession,
        progress: &Progress,
    ) -> Result<Self> {
        let decompressed = decompress(reader, store.limits.bytes).map_err(ImageError::Archive)?;
        let mut tar = TarReader::new(decompressed, MAX_FILES);
        let mut files = HashMap::new();
        let mut total = 0;
        while let Some(entry) = tar.next_entry().map_err(ImageError::Archive)? {
            let name = normalize(&String::from_utf8_lossy(&entry.path));
            let link = || String::from_utf8_lossy(&entry.link).into_owned();
            let stored = match entry.kind {
                TarEntryKind::File => {
                    // Holes of sparse files do not count towards the limit of `decompress`.
                    let limit = store.limits.bytes;
                    let remaining = ExpectedBlob::AtMost(limit - total);
                    let added = store.files.add_blob(&mut tar, remaining, session);
                    let blob = added.map_err(|error| match error {
                        ImageError::TooLarge { .. } => {
                            ImageError::TooLarge { what: "an archive", limit }
                        }
                        error => error,
                    })?;
                    total += blob.size;
                    progress.step("archive", Phase::Reading, total, None);
                    ArchiveFile::Blob(blob)
                }
                TarEntryKind::Hardlink => ArchiveFile::Link(normalize(&link())),
                TarEntryKind::Symlink => ArchiveFile::Link(resolve_link(&name, &link())),
                _ => continue,
            };
            files.insert(name, stored);
        }
        if tar.is_empty() {
            return Err(ImageError::Archive(empty_archive()));
        }
        Ok(Self { files })
    }

    /// The blob of a file; links are followed.
    fn find(&self, name: &str) -> Option<BlobInfo> {
        let mut name = normalize(name);
        for _ in 0..MAX_LINKS {
            match self.files.get(&name)? {
                ArchiveFile::Blob(blob) => return Some(*blob),
                ArchiveFile::Link(target) => name.clone_from(target),
            }
        }
        None
    }

    /// Like [`Self::find`], but a missing file is an error.
    fn require(&self, name: &str) -> Result<BlobInfo> {
        let missing = || {
            ImageError::malformed(
                "archive",
                format!("`{name}` is missing in it: it is cut off or incomplete"),
            )
        };
        self.find(name).ok_or_else(missing)
    }

    /// Parses a JSON file of the archive.
    fn json<T: DeserializeOwned>(&self, store: &StoreState, name: &'static str) -> Result<T> {
        let bytes = store.files.read_blob(&self.require(name)?.digest, name, MAX_MANIFEST)?;
        serde_json::from_slice(&bytes).map_err(|e| ImageError::malformed(name, e))
    }
}

/// The error for an empty archive.
pub(crate) fn empty_archive() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "it is empty")
}

/// Normalises a name within the archive: removes `./` and resolves `..`. Links can only lead to
/// other files of the archive.
fn normalize(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn resolve_link(name: &str, target: &str) -> String {
    let parent = name.rsplit_once('/').map_or("", |(parent, _)| parent);
    normalize(&format!("{parent}/{target}"))
}

/// Builds the manifest of an image whose archive has none. Each layer's media type is detected from
/// its first bytes.
fn manifest_of(store: &StoreState, config: &BlobInfo, layers: &[BlobInfo]) -> Result<Vec<u8>> {
    let with_types = layers
        .iter()
        .map(|layer| Ok((*layer, stored_compression(store, &layer.digest)?.layer_media_type())));
    Ok(Manifest::build(config, &with_types.collect::<Result<Vec<_>>>()?))
}

/// The compression of a stored blob.
pub(crate) fn stored_compression(store: &StoreState, digest: &Digest) -> Result<Compression> {
    let path = store.files.blob(digest);
    let mut head = Vec::new();
    std::fs::File::open(&path)
        .and_then(|file| file.take(MAGIC_BYTES).read_to_end(&mut head))
        .map_err(ImageError::io("read", path))?;
    Ok(Compression::detect(&head))
}

/// The name for an image that has none in its archive.
pub(crate) fn unnamed_reference(digest: &Digest) -> Result<ImageReference> {
    Ok(format!("loaded:{}", digest.short()).parse()?)
}
