//! Garbage collection: deletes blobs and layers without a reference, a pin or a mount.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::files::{ImageStoreFiles, Temporary};
use super::names::ImageNames;
use super::pins::Pins;
use super::{CacheKind, ImageStore};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::{Image, Removed};
use crate::manifest::{Index, MAX_MANIFEST, Manifest};

/// Moves garbage to `tmp`, which is fast, since `names` are locked. Dropping the returned files
/// deletes them. Concurrent operations pin a digest before they check whether it exists, and unpin
/// it only after their name is in `names`. So nothing that they need is deleted. `live`
/// has what the build cache keeps.
pub(crate) fn sweep(
    files: &ImageStoreFiles,
    pins: &Pins,
    names: &ImageNames,
    mut live: HashSet<Digest>,
    in_use: &dyn Fn(&Path) -> bool,
) -> Result<(Removed, Vec<Temporary>)> {
    live.extend(named(files, names.all())?);
    let mut removed = Removed::default();
    let mut trash = Vec::new();
    for (digest, path) in entries_by_digest(&files.blobs())? {
        if live.contains(&digest) || pins.is_pinned(&digest) {
            continue;
        }
        removed.bytes += fs::metadata(&path).map_or(0, |metadata| metadata.len());
        removed.blobs += 1;
        trash.push(discard(files, &path)?);
    }
    for (chain, path) in entries_by_digest(&files.layers())? {
        if live.contains(&chain) || pins.is_pinned(&chain) || in_use(&files.layer_fs(&chain)) {
            continue;
        }
        removed.layers += 1;
        trash.push(discard(files, &path)?);
    }
    Ok((removed, trash))
}

impl ImageStore {
    /// The bytes that deleting the build cache and all images except `kept` would free. Layers in
    /// `mounted` stay. The result errs on the low side, because it ignores partly used blocks.
    pub async fn reclaimable_bytes(
        &self,
        kept: Vec<Arc<Image>>,
        mounted: HashSet<PathBuf>,
    ) -> Result<u64> {
        let cache = self.build_cache();
        self.blocking(move |store| {
            let files = &store.files;
            let live = named(files, kept.iter())?;
            let is_garbage =
                |digest: &Digest| !live.contains(digest) && !store.pins.is_pinned(digest);

            let mut directories = cache.records()?;
            directories.retain(|record| record.kind != CacheKind::Step && !record.is_in_use);
            let mut bytes: u64 = directories.iter().map(|record| record.size).sum();
            for (digest, path) in entries_by_digest(&files.blobs())? {
                if is_garbage(&digest) {
                    bytes += fs::metadata(path).map_or(0, |metadata| metadata.len());
                }
            }
            for (chain, _) in entries_by_digest(&files.layers())? {
                if is_garbage(&chain) && !mounted.contains(&files.layer_fs(&chain)) {
                    bytes += files.layer_info(&chain).ok().flatten().map_or(0, |layer| layer.size);
                }
            }
            Ok(bytes)
        })
        .await
    }
}

/// The digests of everything that a name refers to: manifests, indexes and blobs, and the chain IDs
/// of layers.
fn named<'a>(
    files: &ImageStoreFiles,
    images: impl Iterator<Item = &'a Arc<Image>>,
) -> Result<HashSet<Digest>> {
    let mut live = HashSet::new();
    for image in images {
        if live.insert(image.digest) {
            live.extend(unless_corrupt(blobs_of(files, &image.digest))?);
        }
        live.extend(image.layers.iter().filter_map(|fs| digest_of(fs.parent()?)));
        if let Some(index) = image.index.filter(|index| live.insert(*index)) {
            live.extend(unless_corrupt(other_platforms(files, &index))?);
        }
    }
    Ok(live)
}

/// What a manifest or an index refers to; nothing if it is corrupt, and so was deleted. It must be
/// fetched again together with its blobs, and until then other garbage is collected.
fn unless_corrupt(found: Result<Vec<Digest>>) -> Result<Vec<Digest>> {
    match found {
        Err(ImageError::BlobNotFound(_) | ImageError::DigestMismatch { .. }) => Ok(Vec::new()),
        found => found,
    }
}

/// The blobs of a stored manifest.
pub(super) fn blobs_of(files: &ImageStoreFiles, manifest: &Digest) -> Result<Vec<Digest>> {
    let bytes = files.read_blob(manifest, "a stored manifest", MAX_MANIFEST)?;
    Ok(Manifest::parse(&bytes)?.blobs().iter().map(|blob| blob.digest).collect())
}

/// The stored blobs of an index's images for other platforms, which other nodes may fetch.
pub(super) fn other_platforms(files: &ImageStoreFiles, index: &Digest) -> Result<Vec<Digest>> {
    let bytes = files.read_blob(index, "a stored index", MAX_MANIFEST)?;
    let entries = Index::parse(&bytes)?.map(|index| index.manifests).unwrap_or_default();
    let mut live = Vec::new();
    for entry in entries.iter().filter(|entry| files.has_blob(&entry.digest)) {
        live.push(entry.digest);
        // An index may also list documents that are not images, and refer to nothing else.
        live.extend(blobs_of(files, &entry.digest).unwrap_or_default());
    }
    Ok(live)
}

/// The digests that name the entries of a directory; other entries are ignored.
pub(super) fn entries_by_digest(dir: &Path) -> Result<Vec<(Digest, PathBuf)>> {
    let entries = fs::read_dir(dir).map_err(ImageError::io("list", dir))?;
    let paths = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(ImageError::io("list", dir))?;
    Ok(paths.into_iter().filter_map(|path| Some((digest_of(&path)?, path))).collect())
}

fn digest_of(path: &Path) -> Option<Digest> {
    format!("sha256:{}", path.file_name()?.to_str()?).parse().ok()
}

/// Moves a file or directory to `tmp`.
pub(super) fn discard(files: &ImageStoreFiles, path: &Path) -> Result<Temporary> {
    let trash = files.temporary();
    fs::rename(path, &trash.path).map_err(ImageError::io("remove", path))?;
    Ok(trash)
}
