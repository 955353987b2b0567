//! Unpacked layers: directories named by chain ID. A directory with its final name is complete.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;

use pontoon_files::{remove_tree, write_private};
use pontoon_tree::{DeviceNodes, TarReader, UnpackError, unpack_layer};
use serde::{Deserialize, Serialize};

use super::files::{ImageStoreFiles, Temporary};
use super::pins::Pins;
use crate::compression::decompress;
use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, Result};
use crate::headroom::{Meter, Metered};
use crate::image::Origin;
use crate::manifest::ChainLayer;
use crate::progress::{Phase, Progress};

/// Size limits for untrusted content.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ContentLimits {
    /// Bytes of a blob, and of a decompressed layer or archive.
    pub(crate) bytes: u64,
    /// Entries of a tar.
    pub(crate) entries: u64,
}

impl Default for ContentLimits {
    fn default() -> Self {
        Self { bytes: 64 << 30, entries: 4_000_000 }
    }
}

/// The metadata of an unpacked layer, in `layer.json` beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerInfo {
    /// The diff ID.
    pub(crate) diff: Digest,
    /// The size of all regular files.
    pub(crate) size: u64,
}

impl ImageStoreFiles {
    /// The metadata of a layer; `None` if it is not unpacked. An error must not look like that:
    /// containers may use the layer.
    pub(crate) fn layer_info(&self, chain: &Digest) -> Result<Option<LayerInfo>> {
        let path = self.layer(chain).join("layer.json");
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(serde_json::from_slice(&bytes.map_err(ImageError::io("read", path))?).ok()),
        }
    }

    /// Durably replaces the `layer.json` of an unpacked layer.
    pub(super) fn write_layer_info(&self, chain: &Digest, info: LayerInfo) -> Result<()> {
        let path = self.layer(chain).join("layer.json");
        let bytes = serde_json::to_vec(&info).map_err(|e| ImageError::malformed("layer", e))?;
        write_private(&path, &bytes).map_err(ImageError::io("write", &path))
    }

    /// Writes `layer.json` beside the unpacked `fs`, and renames the directory from `tmp` to the
    /// layer's name.
    pub(crate) fn persist_layer(
        &self,
        staging: Temporary,
        chain: &Digest,
        info: LayerInfo,
    ) -> Result<()> {
        let path = staging.path.join("layer.json");
        let bytes = serde_json::to_vec(&info).map_err(|e| ImageError::malformed("layer", e))?;
        fs::write(&path, bytes).map_err(ImageError::io("write", path))?;
        self.sync_all()?;
        let target = self.layer(chain);
        if target.exists() {
            // The existing layer is damaged.
            remove_tree(&target).map_err(ImageError::io("remove", &target))?;
        }
        staging.persist(&target)
    }
}

/// What to do with the device nodes in an image of this origin.
pub(super) fn device_nodes(origin: Origin) -> DeviceNodes {
    match origin {
        Origin::Loaded => DeviceNodes::Refused,
        // Another node has accepted it, possibly in an earlier release.
        Origin::Shared => DeviceNodes::LeftOut,
        Origin::Pulled | Origin::Unknown => DeviceNodes::Created,
    }
}

/// Unpacks the layers of an image.
pub(crate) struct LayerUnpacker<'a> {
    pub(crate) files: &'a ImageStoreFiles,
    /// Has a lock for each layer, so that only one operation unpacks it.
    pub(crate) pins: &'a Pins,
    pub(crate) limits: ContentLimits,
    pub(crate) devices: DeviceNodes,
    pub(crate) progress: &'a Progress,
}

impl LayerUnpacker<'_> {
    /// Unpacks a layer whose blob is in the store, unless that was done before. `lower` are the
    /// directories of the layers below it, lowest first. They are read for the owner and mode of
    /// directories that this layer uses but does not contain, and for what an opaque whiteout of
    /// the root hides. Blocking.
    pub(crate) fn unpack(&self, layer: &ChainLayer, lower: &[PathBuf]) -> Result<LayerInfo> {
        let lock = self.pins.lock_of(&layer.chain);
        let _guard = lock.blocking_lock();
        if let Some(info) = self.files.layer_info(&layer.chain)? {
            return Ok(info);
        }
        let (staging, size) = self.stage(layer, lower)?;
        let info = LayerInfo { diff: layer.diff, size };
        self.files.persist_layer(staging, &layer.chain, info)?;
        Ok(info)
    }

    /// Unpacks a layer to `fs` in a temporary directory. Also returns the size of its files.
    pub(super) fn stage(&self, layer: &ChainLayer, lower: &[PathBuf]) -> Result<(Temporary, u64)> {
        let staging = self.files.temporary();
        let root = staging.path.join("fs");
        fs::create_dir_all(&root).map_err(ImageError::io("create directory", &root))?;
        let size = self
            .unpack_blob(layer, &root, lower)
            .map_err(|error| self.discard_corrupt(layer, error))?;
        Ok((staging, size))
    }

    fn unpack_blob(
        &self,
        layer: &ChainLayer,
        root: &std::path::Path,
        lower: &[PathBuf],
    ) -> Result<u64> {
        let digest = &layer.blob.digest;
        let path = self.files.blob(digest);
        let blob = match File::open(&path) {
            Ok(blob) => blob,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(ImageError::BlobNotFound(*digest));
            }
            Err(error) => return Err(ImageError::io("open", path)(error)),
        };
        let unpack_error = |error: UnpackError| ImageError::Unpack {
            layer: *digest,
            entry: error.entry,
            reason: error.source.to_string(),
        };
        let read_error = |source| unpack_error(UnpackError { entry: String::new(), source });
        let reader = ProgressReader { inner: blob, layer, read: 0, progress: self.progress };
        let plain = decompress(reader, self.limits.bytes).map_err(read_error)?;
        let plain = Metered(plain, Meter::new(root));
        let mut tar = TarReader::new(HashingStream::new(plain), self.limits.entries);
        let size = unpack_layer(&mut tar, root, lower, self.devices).map_err(unpack_error)?;
        let (_, actual, _) = tar.drain().map_err(read_error)?.finish();
        if actual != layer.diff {
            let what = "a layer's content";
            return Err(ImageError::DigestMismatch { what, expected: layer.diff, actual });
        }
        self.progress.step(&digest.short(), Phase::Done, layer.blob.size, Some(layer.blob.size));
        Ok(size)
    }

    /// If a layer cannot be unpacked, its blob may have been corrupted on disk. Then it is deleted,
    /// to be fetched again. Returns the error to report.
    fn discard_corrupt(&self, layer: &ChainLayer, error: ImageError) -> ImageError {
        if !matches!(error, ImageError::Unpack { .. } | ImageError::DigestMismatch { .. }) {
            return error;
        }
        let Ok(blob) = File::open(self.files.blob(&layer.blob.digest)) else { return error };
        let mut hashing = HashingStream::new(blob);
        if io::copy(&mut hashing, &mut io::sink()).is_err() {
            return error;
        }
        let (_, actual, _) = hashing.finish();
        if actual == layer.blob.digest {
            return error;
        }
        self.files.discard_blob(&layer.blob.digest);
        ImageError::DigestMismatch { what: "a stored layer", expected: layer.blob.digest, actual }
    }
}

/// Reports the progress of reading a layer's blob, in about a hundred steps.
struct ProgressReader<'a, R> {
    inner: R,
    layer: &'a ChainLayer,
    read: u64,
    progress: &'a Progress,
}

impl<R: Read> Read for ProgressReader<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buf)?;
        let total = self.layer.blob.size;
        let step = (total / 100).max(1);
        let previous = self.read;
        self.read += read as u64;
        if previous / step != self.read / step {
            let item = self.layer.blob.digest.short();
            self.progress.step(&item, Phase::Unpacking, self.read, Some(total));
        }
        Ok(read)
    }
}
