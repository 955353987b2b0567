//! Images that are built here, layer by layer.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::write::GzEncoder;
use pontoon_tree::DeviceNodes;

use super::files::Temporary;
use super::layers::LayerUnpacker;
use super::{ExpectedBlob, ImageStore, NameAssignment, PinSession, StoreState};
use crate::archive::{stored_compression, unnamed_reference};
use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, Result};
use crate::headroom::Meter;
use crate::image::{BlobInfo, Image, Origin};
use crate::manifest::{
    ChainLayer, MAX_CONFIG, MAX_LAYERS, MAX_MANIFEST, Manifest, chain_id, parse_config,
};
use crate::progress::Progress;
use crate::reference::ImageReference;

const BUFFER: usize = 256 << 10;

/// Unpacked layers with their blobs, lowest first. The garbage collector leaves them alone while a
/// clone of this exists.
#[derive(Clone, Default)]
pub struct LayerStack {
    pub(super) layers: Vec<ChainLayer>,
    directories: Vec<PathBuf>,
    _pins: Option<Arc<PinSession>>,
}

impl LayerStack {
    /// The directories that overlayfs mounts.
    #[must_use]
    pub fn directories(&self) -> &[PathBuf] {
        &self.directories
    }

    /// Identifies the content of all layers; `None` for an empty stack.
    #[must_use]
    pub fn chain_id(&self) -> Option<Digest> {
        self.layers.last().map(|layer| layer.chain)
    }

    /// The digests of the uncompressed layers, for an image's configuration.
    #[must_use]
    pub fn diff_ids(&self) -> Vec<Digest> {
        self.layers.iter().map(|layer| layer.diff).collect()
    }
}

/// A private directory on the store's disk. It is deleted when this is dropped, which blocks, or
/// after a crash when the store is opened.
pub struct Scratch(Temporary);

impl Scratch {
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }
}

impl ImageStore {
    /// Creates an empty directory for temporary files.
    pub fn scratch(&self) -> Result<Scratch> {
        let scratch = Scratch(self.state.files.temporary());
        fs::create_dir(scratch.path())
            .map_err(ImageError::io("create directory", scratch.path()))?;
        Ok(scratch)
    }

    /// The layers of an image that runs here, and its configuration.
    pub async fn layers_of(&self, image: &Image) -> Result<(LayerStack, Vec<u8>)> {
        let digest = image.digest;
        self.blocking(move |store| {
            let _names = store.names();
            let manifest = store.files.read_blob(&digest, "a stored manifest", MAX_MANIFEST)?;
            let manifest = Manifest::parse(&manifest)?;
            let config =
                store.files.read_blob(&manifest.config.digest, "a configuration", MAX_CONFIG)?;

            Ok((store.stack(parse_config(&config, &manifest)?.1)?, config))
        })
        .await
    }

    /// Stores and unpacks a layer on top of `below`, whose tar `write` writes. Returns the size of
    /// what that takes on the disk, too. Blocking.
    pub fn add_layer(
        &self,
        below: &LayerStack,
        write: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(LayerStack, u64)> {
        let store = self.state();
        if below.layers.len() >= MAX_LAYERS {
            return Err(ImageError::TooManyLayers(below.layers.len() + 1));
        }

        let temporary = store.files.temporary();
        let (blob, diff) = write_compressed(&temporary.path, write).map_err(ImageError::Layer)?;
        let chain = below.chain_id().map_or(diff, |below| chain_id(&below, &diff));
        let layer = ChainLayer { blob, diff, chain };

        let mut session = store.pins.session();
        {
            // A collection that has begun may have decided to remove them.
            let _names = store.names();
            session.pin(blob.digest);
            session.pin(chain);
        }
        temporary.persist(&store.files.blob(&blob.digest))?;

        let (files, pins, limits, progress) =
            (&store.files, &store.pins, store.limits, &Progress::none());
        let unpacker =
            LayerUnpacker { files, pins, limits, devices: DeviceNodes::LeftOut, progress };
        let size = unpacker.unpack(&layer, below.directories())?.size;
        Ok((store.stack([&below.layers[..], &[layer]].concat())?, size + blob.size))
    }

    /// Makes an image of layers and a configuration that lists them. Without a name, the image gets
    /// a unique one. An image that has the name and this content already stays as it is.
    pub async fn name_layers(
        &self,
        layers: &LayerStack,
        config: &[u8],
        reference: Option<&ImageReference>,
    ) -> Result<Arc<Image>> {
        let (stack, config, reference) = (layers.clone(), config.to_vec(), reference.cloned());
        self.blocking(move |store| {
            let mut session = store.pins.session();
            let limit = ExpectedBlob::AtMost(MAX_CONFIG);
            let config = store.files.add_blob(&config[..], limit, &mut session)?;
            let described = |layer: &ChainLayer| {
                Ok((layer.blob, stored_compression(store, &layer.blob.digest)?.layer_media_type()))
            };
            let layers: Vec<_> = stack.layers.iter().map(described).collect::<Result<_>>()?;
            let manifest = Manifest::build(&config, &layers);

            let digest = Digest::of(&manifest);
            let reference = reference.map_or_else(|| unnamed_reference(&digest), Ok)?;
            let present = store.names().get(&reference);
            if let Some(same) =
                present.filter(|image| image.target() == digest && !image.can_be_pulled())
            {
                return Ok(same);
            }
            let naming = NameAssignment::new(&reference, Origin::Loaded);
            store.create_from_manifest(&naming, &manifest, &mut session, &Progress::none())
        })
        .await
    }
}

impl StoreState {
    /// Pins layers, and checks that they are unpacked. The caller has pinned them, or holds the
    /// lock of the names.
    pub(super) fn stack(&self, layers: Vec<ChainLayer>) -> Result<LayerStack> {
        let mut session = self.pins.session();
        let mut directories = Vec::new();
        for layer in &layers {
            session.pin(layer.blob.digest);
            session.pin(layer.chain);
            let directory = Some(self.files.layer_fs(&layer.chain)).filter(|path| path.is_dir());
            directories.push(directory.ok_or(ImageError::BlobNotFound(layer.chain))?);
        }
        Ok(LayerStack { layers, directories, _pins: Some(Arc::new(session)) })
    }
}

/// Writes a file with gzip, and syncs it. Returns the digest of the plain content, too.
fn write_compressed(
    path: &Path,
    write: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
) -> io::Result<(BlobInfo, Digest)> {
    let file = HashingStream::new(MeteredFile(File::create_new(path)?, Meter::new(path)));
    let compressor = GzEncoder::new(file, flate2::Compression::fast());
    let mut plain = BufWriter::with_capacity(BUFFER, HashingStream::new(compressor));
    write(&mut plain)?;

    let (compressor, diff, _) =
        plain.into_inner().map_err(io::IntoInnerError::into_error)?.finish();
    let (MeteredFile(file, _), digest, size) = compressor.finish()?.finish();
    file.sync_all()?;
    Ok((BlobInfo { digest, size }, diff))
}

struct MeteredFile<'a>(File, Meter<'a>);

impl Write for MeteredFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.add(bytes.len())?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
