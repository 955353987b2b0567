//! Rebuilds unpacked layers from their blobs.
//!
//! A layer counts as damaged if its `layer.json` is unusable, or its files don't add up to the size
//! in there. That finds the empty, truncated and missing files that crashes and `fsck` leave,
//! without reading any content.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;
use std::{fs, io};

use pontoon_files::damage;

use super::files::ImageStoreFiles;
use super::garbage::discard;
use super::layers::{ContentLimits, LayerInfo, LayerUnpacker, device_nodes};
use super::{ImageStore, Pins};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::{Image, Origin};
use crate::manifest::{ChainLayer, MAX_CONFIG, MAX_MANIFEST, Manifest, parse_config};
use crate::progress::Progress;
use crate::reference::{HELLO, ImageReference};

impl ImageStore {
    /// Checks the layers of each image, and unpacks damaged ones again. Starts with the newest
    /// image, which a crash is most likely to have hit, and begins no image after `deadline`. No
    /// layer may be mounted, and nothing else may use the store.
    pub async fn repair_layers(&self, deadline: Instant) -> Result<()> {
        let mut images = self.images();
        images.retain(|image| image.runs_here);
        self.blocking(move |store| {
            images.sort_by_cached_key(|image| {
                let manifest = fs::metadata(store.files.blob(&image.digest));
                Reverse(manifest.and_then(|file| file.modified()).ok())
            });
            let mut checked = HashSet::new();
            for image in images {
                if Instant::now() >= deadline {
                    tracing::info!("out of time: the layers of older images were not checked");
                    break;
                }
                if let Err(error) = check_image(&store.files, &image, &mut checked) {
                    tracing::warn!(image = %image.reference, %error, "cannot check an image");
                }
            }
            Ok(())
        })
        .await
    }
}

fn check_image(
    files: &ImageStoreFiles,
    image: &Image,
    checked: &mut HashSet<Digest>,
) -> Result<()> {
    let layers = layers_of(files, &image.digest)?;
    for (index, layer) in layers.iter().enumerate() {
        if !checked.insert(layer.chain) {
            continue;
        }
        let root = files.layer_fs(&layer.chain);
        let expected = files.layer_info(&layer.chain)?.map(|info| info.size);
        if root.exists() && expected == Some(size_of_files(&root)?) {
            continue;
        }
        if image.reference == HELLO.parse::<ImageReference>()? {
            // The built-in image has no blob. `builtin::ensure` creates its layer again.
            discard(files, &files.layer(&layer.chain))?;
        } else if let Err(error) = rebuild(files, image.origin, layer, &layers[..index]) {
            let advice = format!(
                "it can't be unpacked again ({error}). Remove the image with `pontoon image rm \
                 {}`, then build or load it again and restart the daemon",
                image.reference
            );
            damage::report(&root, &advice);
        }
    }
    Ok(())
}

/// Rebuilds an image's layers that are missing, or have no usable `layer.json`.
pub(super) fn complete_layers(
    files: &ImageStoreFiles,
    origin: Origin,
    manifest: &Digest,
) -> Result<()> {
    let layers = layers_of(files, manifest)?;
    for (index, layer) in layers.iter().enumerate() {
        if files.layer_info(&layer.chain)?.is_none() {
            rebuild(files, origin, layer, &layers[..index])?;
        }
    }
    Ok(())
}

fn layers_of(files: &ImageStoreFiles, manifest: &Digest) -> Result<Vec<ChainLayer>> {
    let manifest =
        Manifest::parse(&files.read_blob(manifest, "a stored manifest", MAX_MANIFEST)?)?;
    let config = files.read_blob(&manifest.config.digest, "a stored configuration", MAX_CONFIG)?;
    Ok(parse_config(&config, &manifest)?.1)
}

/// Unpacks a layer again. The existing files stay until the new ones are complete.
fn rebuild(
    files: &ImageStoreFiles,
    origin: Origin,
    layer: &ChainLayer,
    below: &[ChainLayer],
) -> Result<()> {
    tracing::warn!(layer = %layer.chain, "unpacking a damaged layer again");
    let unpacker = LayerUnpacker {
        files,
        pins: &Pins::default(),
        limits: ContentLimits::default(),
        // The layer was accepted before, so it isn't refused now.
        devices: device_nodes(if origin == Origin::Loaded { Origin::Shared } else { origin }),
        progress: &Progress::none(),
    };
    let lower: Vec<_> = below.iter().map(|layer| files.layer_fs(&layer.chain)).collect();
    let (staging, _) = unpacker.stage(layer, &lower)?;
    // Measured, because a tar that lists a file twice is larger than what it unpacks to.
    let size = size_of_files(&staging.path.join("fs"))?;
    let info = LayerInfo { diff: layer.diff, size };
    if size_of_files(&files.layer_fs(&layer.chain)).is_ok_and(|found| found == size) {
        // Only `layer.json` was wrong. Running containers may have the files mounted.
        return files.write_layer_info(&layer.chain, info);
    }
    files.persist_layer(staging, &layer.chain, info)
}

/// The size of all regular files below `root`. Hard links count once, and symlinks aren't followed.
fn size_of_files(root: &Path) -> Result<u64> {
    let walk = || -> io::Result<u64> {
        let mut size = 0_u64;
        let mut linked = HashSet::new();
        let mut directories = vec![root.to_owned()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let file = entry.metadata()?;
                if file.is_dir() {
                    directories.push(entry.path());
                } else if file.is_file() && (file.nlink() == 1 || linked.insert(file.ino())) {
                    size = size.saturating_add(file.len());
                }
            }
        }
        Ok(size)
    };
    walk().map_err(ImageError::io("measure", root))
}
