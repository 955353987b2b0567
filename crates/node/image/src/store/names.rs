//! The index of image names, `images.json`, and the images they refer to.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use pontoon_files::damage;
use pontoon_files::spare::{self, FileState};
use serde::{Deserialize, Serialize};

use super::files::ImageStoreFiles;
use super::garbage::entries_by_digest;
use super::repair;
use crate::archive::unnamed_reference;
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::{Image, Origin};
use crate::manifest::{MAX_CONFIG, MAX_MANIFEST, Manifest, TargetPlatform, parse_config};
use crate::reference::{DefaultRegistry, ImageReference};

const FILE: &str = "images.json";

/// The content of `images.json`. Earlier versions write only `images`, and ignore the rest:
/// `{"version":1,"images":{"web:1":"sha256:…"},"details":{"web:1":{"origin":"pulled"}}}`
#[derive(Serialize, Deserialize)]
struct ImagesDocument {
    version: u32,
    images: BTreeMap<ImageReference, Digest>,
    #[serde(default)]
    details: BTreeMap<ImageReference, NameDetails>,
}

/// What later versions record about a name.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct NameDetails {
    origin: Origin,
    /// The index of a multi-platform image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    index: Option<Digest>,
}

/// A name to assign to an image.
#[derive(Debug, Clone)]
pub(crate) struct NameAssignment {
    pub(crate) reference: ImageReference,
    pub(crate) origin: Origin,
    /// The digest of the index that the name refers to, which is stored as a blob.
    pub(crate) index: Option<Digest>,
}

impl NameAssignment {
    pub(crate) fn new(reference: &ImageReference, origin: Origin) -> Self {
        Self { reference: reference.clone(), origin, index: None }
    }
}

/// Complete images by name. Every change is written to disk before it is visible.
pub(crate) struct ImageNames {
    default: DefaultRegistry,
    /// By fully qualified name.
    images: BTreeMap<ImageReference, Arc<Image>>,
    /// Whether `images.json` had to be rebuilt from the blobs.
    pub(super) was_rebuilt: bool,
}

impl ImageNames {
    /// Loads the index. Names of images that can't be repaired are dropped with a warning.
    pub(crate) fn open(files: &ImageStoreFiles, default: DefaultRegistry) -> Result<Self> {
        let mut names = Self { default, images: BTreeMap::new(), was_rebuilt: false };
        let path = files.file(FILE);
        match spare::repair(&path, &is_intact).map_err(ImageError::io("repair", &path))? {
            FileState::Missing => return Ok(names),
            FileState::Damaged => return names.rebuild(files),
            FileState::Intact | FileState::Restored => {}
        }
        let bytes = fs::read(&path).map_err(ImageError::io("read", &path))?;
        let document = parse(&bytes, &path)?;
        for (reference, digest) in document.images {
            let details = document.details.get(&reference).copied();
            let naming = NameAssignment {
                origin: details.map_or_else(|| names.guess_origin(&reference), |d| d.origin),
                index: details.and_then(|d| d.index),
                reference,
            };
            let image = assemble(files, &naming, &digest).or_else(|_| {
                repair::complete_layers(files, naming.origin, &digest)?;
                assemble(files, &naming, &digest)
            });
            match image {
                Ok(image) => names.add_stored(image)?,
                Err(error) => {
                    tracing::warn!(image = %naming.reference, %error, "removing the name of an incomplete image");
                }
            }
        }
        Ok(names)
    }

    fn rebuild(mut self, files: &ImageStoreFiles) -> Result<Self> {
        let path = files.file(FILE);
        spare::keep_damaged(&path).map_err(ImageError::io("set aside", &path))?;
        find_images(files)?.into_iter().try_for_each(|image| self.add_stored(image))?;
        self.write(files)?;
        damage::report(
            &path,
            "it was rebuilt, but images that only this node knew are now named recovered:ID. \
             Rename them with `docker tag`, then restart the daemon",
        );
        Ok(Self { was_rebuilt: true, ..self })
    }

    /// The origin of an image that an earlier version stored without one. If Docker Hub is the
    /// default registry, only images from archives had names without a registry.
    fn guess_origin(&self, reference: &ImageReference) -> Origin {
        match reference.registry() {
            Some(_) => Origin::Pulled,
            None if self.default.is_docker_hub() => Origin::Loaded,
            None => Origin::Unknown,
        }
    }

    /// Adds an image from `images.json`. Earlier versions treated two spellings of a name as two
    /// names, which can have different images. Then the first one keeps the name (one without a
    /// registry, if there is any), and the other image gets a unique name.
    fn add_stored(&mut self, mut image: Image) -> Result<()> {
        let name = image.reference.fully_qualified(&self.default);
        match self.images.get(&name) {
            None => drop(self.images.insert(name, Arc::new(image))),
            Some(first) if first.digest == image.digest => {}
            Some(_) => {
                let unique_name = unnamed_reference(&image.digest)?;
                tracing::warn!(image = %image.reference, renamed = %unique_name, "another image has this name, too");
                image.reference = unique_name;
                self.images.insert(image.reference.fully_qualified(&self.default), Arc::new(image));
            }
        }
        Ok(())
    }

    /// The fully qualified form of a name.
    pub(crate) fn fully_qualified(&self, reference: &ImageReference) -> ImageReference {
        reference.fully_qualified(&self.default)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Image>> {
        self.images.values()
    }

    /// Finds an image by any spelling of its name; `name@digest` finds it under any tag of that
    /// name.
    pub(crate) fn get(&self, reference: &ImageReference) -> Option<Arc<Image>> {
        let full = self.fully_qualified(reference);
        if let Some(image) = self.images.get(&full) {
            return Some(image.clone());
        }
        let digest = reference.digest()?;
        let is_same = |(name, image): &(&ImageReference, &Arc<Image>)| {
            image.is(digest) && name.name() == full.name()
        };
        self.images.iter().find(is_same).map(|(_, image)| image.clone())
    }

    /// Assigns a name, durably. After a failure the old image keeps it.
    pub(crate) fn insert(&mut self, files: &ImageStoreFiles, image: Arc<Image>) -> Result<()> {
        let name = self.fully_qualified(&image.reference);
        let previous = self.images.insert(name.clone(), image.clone());
        let is_same = |previous: &Arc<Image>| {
            previous.digest == image.digest
                && previous.index == image.index
                && previous.origin == image.origin
                && previous.reference == image.reference
        };
        if previous.as_ref().is_some_and(is_same) {
            return Ok(());
        }
        self.write(files).inspect_err(|_| {
            match previous {
                Some(previous) => self.images.insert(name, previous),
                None => self.images.remove(&name),
            };
        })
    }

    /// Removes a name, durably.
    pub(crate) fn remove(
        &mut self,
        files: &ImageStoreFiles,
        reference: &ImageReference,
    ) -> Result<()> {
        let name = self.fully_qualified(reference);
        let not_found = || ImageError::NotFound(reference.clone());
        let removed = self.images.remove(&name).ok_or_else(not_found)?;
        self.write(files).inspect_err(|_| {
            self.images.insert(name, removed);
        })
    }

    /// Writes `images.json`.
    fn write(&self, files: &ImageStoreFiles) -> Result<()> {
        let images = || self.images.values();
        let details = |image: &Image| NameDetails { origin: image.origin, index: image.index };
        let document = ImagesDocument {
            version: 1,
            images: images().map(|image| (image.reference.clone(), image.digest)).collect(),
            details: images().map(|image| (image.reference.clone(), details(image))).collect(),
        };
        let bytes = serde_json::to_vec_pretty(&document)
            .map_err(|e| ImageError::malformed("image index", e))?;
        let path = files.file(FILE);
        spare::write(&path, &bytes).map_err(ImageError::io("write", &path))
    }
}

/// An index from a newer version isn't damaged, whatever its structure.
fn is_intact(bytes: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    serde_json::from_slice::<ImagesDocument>(bytes).is_ok()
        || serde_json::from_slice::<Versioned>(bytes).is_ok_and(|index| index.version > 1)
}

fn parse(bytes: &[u8], path: &Path) -> Result<ImagesDocument> {
    let unsupported =
        |reason: String| ImageError::UnsupportedIndex { path: path.to_owned(), reason };
    let document: ImagesDocument =
        serde_json::from_slice(bytes).map_err(|e| unsupported(e.to_string()))?;
    match document.version {
        1 => Ok(document),
        other => Err(unsupported(format!("it has version {other}, this binary knows version 1"))),
    }
}

/// Assembles an image from its blobs and unpacked layers. Images for other platforms have no layers
/// here.
pub(crate) fn assemble(
    files: &ImageStoreFiles,
    naming: &NameAssignment,
    digest: &Digest,
) -> Result<Image> {
    let manifest = Manifest::parse(&files.read_blob(digest, "a stored manifest", MAX_MANIFEST)?)?;
    let config_digest = manifest.config.digest;
    let config = files.read_blob(&config_digest, "a stored configuration", MAX_CONFIG)?;
    let target = TargetPlatform::of(&config)?;
    let runs_here = target.runs_here();
    let (config, chain) = parse_config(&config, &manifest)?;
    let (mut layer_sizes, mut layers) = (Vec::new(), Vec::new());
    if runs_here {
        for layer in &chain {
            let info =
                files.layer_info(&layer.chain)?.ok_or(ImageError::BlobNotFound(layer.chain))?;
            layer_sizes.push(info.size);
            layers.push(files.layer_fs(&layer.chain));
        }
    }
    let size = if runs_here {
        layer_sizes.iter().sum()
    } else {
        manifest.layers.iter().map(|layer| layer.size).sum()
    };
    Ok(Image {
        reference: naming.reference.clone(),
        digest: *digest,
        index: naming.index.filter(|index| files.has_blob(index)),
        origin: naming.origin,
        id: config_digest,
        platform: target.platform(),
        runs_here,
        config,
        layers,
        layer_sizes,
        size,
    })
}

/// Every complete image among the blobs, under a unique name.
fn find_images(files: &ImageStoreFiles) -> Result<Vec<Image>> {
    let mut images = Vec::new();
    for (digest, path) in entries_by_digest(&files.blobs())? {
        if fs::metadata(path).is_ok_and(|blob| blob.len() <= MAX_MANIFEST) {
            let naming = NameAssignment::new(&recovered_reference(&digest)?, Origin::Unknown);
            // This fails for blobs that aren't manifests.
            images.extend(assemble(files, &naming, &digest).ok());
        }
    }
    Ok(images)
}

pub(super) fn recovered_reference(manifest: &Digest) -> Result<ImageReference> {
    Ok(format!("recovered:{}", manifest.short()).parse()?)
}
