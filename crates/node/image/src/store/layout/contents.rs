//! Finds the blobs that an image consists of, in a directory or in a streamed layout.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pontoon_tree::{TarEntryKind, TarReader};

use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, Result};
use crate::image::BlobInfo;
use crate::manifest::{Index, MAX_MANIFEST, Manifest};
use crate::store::ResolvedManifest;

/// The most files in a streamed layout.
const FILES_MAX: u64 = 1_000_000;

pub(super) trait Blobs {
    fn has(&self, digest: &Digest) -> bool;

    /// A manifest or an index, verified by its digest.
    fn document(&self, digest: &Digest) -> Result<Bytes>;
}

/// What an image consists of.
pub(super) struct Contents {
    pub resolved: ResolvedManifest,
    /// Includes the manifests and the index.
    pub blobs: Vec<BlobInfo>,
}

impl Contents {
    /// An index often lists platforms that were never loaded, so only the best platform with a
    /// manifest is required. The other platforms are included if they are complete.
    pub(super) fn read(source: &dyn Blobs, target: Digest) -> Result<Self> {
        let document = source.document(&target)?;
        let Some(index) = Index::parse(&document)? else {
            return Self::of_manifest(source, target);
        };

        let entries = index.native_first().into_iter().map(|entry| entry.digest);
        let mut present = entries.filter(|digest| source.has(digest));
        let no_manifest = || ImageError::malformed("index", "all of its manifests are missing");
        let mut contents = Self::of_manifest(source, present.next().ok_or_else(no_manifest)?)?;
        for other in present.filter_map(|digest| Self::of_manifest(source, digest).ok()) {
            if other.is_complete_in(source) {
                contents.blobs.extend(other.blobs);
            }
        }
        contents.blobs.push(BlobInfo { digest: target, size: document.len() as u64 });
        contents.resolved.index = Some(document);
        Ok(contents)
    }

    fn of_manifest(source: &dyn Blobs, digest: Digest) -> Result<Self> {
        let manifest = source.document(&digest)?;
        let mut blobs = Manifest::parse(&manifest)?.blobs();
        blobs.push(BlobInfo { digest, size: manifest.len() as u64 });
        Ok(Self { resolved: ResolvedManifest { index: None, manifest }, blobs })
    }

    fn is_complete_in(&self, source: &dyn Blobs) -> bool {
        self.blobs.iter().all(|blob| source.has(&blob.digest))
    }
}

/// A directory of files that are named after their digests.
pub(super) struct BlobDirectory(pub PathBuf);

impl BlobDirectory {
    pub(super) fn open(&self, digest: &Digest) -> Result<File> {
        if !self.has(digest) {
            return Err(ImageError::BlobNotFound(*digest));
        }
        File::open(self.path(digest)).map_err(ImageError::io("open", self.path(digest)))
    }

    /// The digest of what the blob's file really contains.
    pub(super) fn hash(&self, digest: &Digest) -> Result<Digest> {
        hash(self.open(digest)?).map_err(ImageError::io("read", self.path(digest)))
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.0.join(digest.hex())
    }
}

impl Blobs for BlobDirectory {
    fn has(&self, digest: &Digest) -> bool {
        is_regular_file(&self.path(digest))
    }

    fn document(&self, digest: &Digest) -> Result<Bytes> {
        let mut bytes = Vec::new();
        let read = self.open(digest)?.take(MAX_MANIFEST).read_to_end(&mut bytes);
        read.map_err(ImageError::io("read", self.path(digest)))?;
        let actual = Digest::of(&bytes);
        if actual != *digest {
            return Err(ImageError::DigestMismatch {
                what: "a manifest",
                expected: *digest,
                actual,
            });
        }
        Ok(bytes.into())
    }
}

/// A backup that another node wrote could have a symlink, a pipe or a device in a file's place.
pub(super) fn is_regular_file(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|metadata| metadata.is_file())
}

fn hash(mut reader: impl Read) -> io::Result<Digest> {
    let mut hasher = HashingStream::new(io::sink());
    io::copy(&mut reader, &mut hasher)?;
    Ok(hasher.finish().1)
}

/// The intact blobs in a tar archive of a layout. Reading it needs no disk space, and only keeps
/// the manifests and indexes in memory.
#[derive(Default)]
pub struct LayoutArchive(BTreeMap<Digest, Option<Bytes>>);

impl LayoutArchive {
    /// Reads the archive to its end. Blocking.
    pub fn read(reader: &mut dyn Read) -> io::Result<Self> {
        let mut blobs = BTreeMap::new();
        {
            let mut tar = TarReader::new(&mut *reader, FILES_MAX);
            while let Some(entry) = tar.next_entry()? {
                if !matches!(entry.kind, TarEntryKind::File) {
                    continue;
                }
                let mut head = Vec::new();
                (&mut tar).take(MAX_MANIFEST).read_to_end(&mut head)?;
                let digest = hash(head.as_slice().chain(&mut tar))?;
                if entry.path.ends_with(digest.hex().as_bytes()) {
                    let is_document = Manifest::parse(&head).is_ok()
                        || matches!(Index::parse(&head), Ok(Some(_)));
                    blobs.insert(digest, is_document.then(|| head.into()));
                }
            }
        }
        io::copy(reader, &mut io::sink())?;
        Ok(Self(blobs))
    }

    /// Whether the image with this manifest or index can be restored.
    #[must_use]
    pub fn has_image(&self, target: Digest) -> bool {
        Contents::read(self, target).is_ok_and(|contents| contents.is_complete_in(self))
    }
}

impl Blobs for LayoutArchive {
    fn has(&self, digest: &Digest) -> bool {
        self.0.contains_key(digest)
    }

    fn document(&self, digest: &Digest) -> Result<Bytes> {
        self.0.get(digest).cloned().flatten().ok_or(ImageError::BlobNotFound(*digest))
    }
}
