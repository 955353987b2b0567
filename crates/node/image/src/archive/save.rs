//! Saves images as an archive that is both an OCI layout and a docker-archive, like `docker save`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::oci::{FULL_NAME, REF_NAME};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::Image;
use crate::manifest::{INDEX_TYPE, Index, MANIFEST_TYPE, MAX_MANIFEST, Manifest};
use crate::reference::DefaultRegistry;
use crate::store::{PinSession, StoreState};

/// The content of `oci-layout`.
const LAYOUT: &[u8] = br#"{"imageLayoutVersion":"1.0.0"}"#;

/// The content of `index.json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ArchiveIndex<'a> {
    schema_version: u32,
    media_type: &'static str,
    manifests: &'a [IndexDescriptor],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct IndexDescriptor {
    media_type: String,
    /// Of a manifest, or of the index of a multi-platform image.
    digest: Digest,
    size: u64,
    annotations: BTreeMap<&'static str, String>,
}

/// An image in `manifest.json`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SavedManifestItem {
    config: String,
    repo_tags: Vec<String>,
    layers: Vec<String>,
}

/// The blobs of an archive. They are pinned in the store until this is dropped.
pub(crate) struct SavedArchive {
    session: PinSession,
    /// The blobs with their sizes.
    blobs: BTreeMap<Digest, u64>,
    /// The entries of `index.json`.
    entries: Vec<IndexDescriptor>,
    /// The content of `manifest.json`.
    items: Vec<SavedManifestItem>,
}

impl SavedArchive {
    /// Collects the blobs of these images. Blocking.
    pub(crate) fn collect(store: &StoreState, images: &[Arc<Image>]) -> Result<Self> {
        let session = store.pins.session();
        let (blobs, entries, items) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut saved = Self { session, blobs, entries, items };
        for image in images {
            saved.add(store, image)?;
        }
        Ok(saved)
    }

    /// An archive of images whose blobs the caller has chosen and pinned. Every image keeps its
    /// digest, even if its index lists platforms that are missing. Blocking.
    pub(crate) fn with_blobs<'a>(
        store: &StoreState,
        images: impl Iterator<Item = &'a Image>,
        blobs: BTreeMap<Digest, u64>,
    ) -> Result<Self> {
        let mut saved = Self { blobs, ..Self::collect(store, &[])? };
        for image in images {
            let manifest = Manifest::parse(&read(store, &image.digest)?)?;
            saved.list(store, image, image.target(), &manifest)?;
        }
        Ok(saved)
    }

    fn add(&mut self, store: &StoreState, image: &Image) -> Result<()> {
        let no_archive = || ImageError::NoArchive(image.reference.clone());
        let manifest = self.add_manifest(store, &image.digest)?.ok_or_else(no_archive)?;
        // An index is saved only if all its manifests are complete.
        let target = match image.index {
            Some(index) if self.add_index(store, &index)? => index,
            _ => image.digest,
        };
        self.list(store, image, target, &manifest)
    }

    /// Adds an image to `index.json` and `manifest.json`.
    fn list(
        &mut self,
        store: &StoreState,
        image: &Image,
        target: Digest,
        manifest: &Manifest,
    ) -> Result<()> {
        let reference = &image.reference;
        let (mut annotations, mut repo_tags) = (BTreeMap::new(), Vec::new());
        if let Some(tag) = reference.tag() {
            let qualified = reference.fully_qualified(&DefaultRegistry::default());
            annotations.insert(FULL_NAME, format!("{}:{tag}", qualified.name()));
            annotations.insert(REF_NAME, tag.to_owned());
            repo_tags.push(format!("{}:{tag}", reference.name()));
        }
        let is_manifest = target == image.digest;
        self.entries.push(IndexDescriptor {
            media_type: media_type(&read(store, &target)?, is_manifest),
            digest: target,
            size: self.blobs.get(&target).copied().unwrap_or_default(),
            annotations,
        });
        self.items.push(SavedManifestItem {
            config: path(&manifest.config.digest),
            repo_tags,
            layers: manifest.layers.iter().map(|layer| path(&layer.digest)).collect(),
        });
        Ok(())
    }

    /// Adds a manifest and its blobs; `None` if one is missing.
    fn add_manifest(&mut self, store: &StoreState, digest: &Digest) -> Result<Option<Manifest>> {
        self.session.pin(*digest);
        if !store.files.has_blob(digest) {
            return Ok(None);
        }
        let bytes = read(store, digest)?;
        let manifest = Manifest::parse(&bytes)?;
        let blobs = manifest.blobs();
        blobs.iter().for_each(|blob| self.session.pin(blob.digest));
        if !blobs.iter().all(|blob| store.files.has_blob(&blob.digest)) {
            return Ok(None);
        }
        self.blobs.extend(blobs.iter().map(|blob| (blob.digest, blob.size)));
        self.blobs.insert(*digest, bytes.len() as u64);
        Ok(Some(manifest))
    }

    /// Adds an index and all its manifests; false, and no change, if one is incomplete.
    fn add_index(&mut self, store: &StoreState, digest: &Digest) -> Result<bool> {
        let before = self.blobs.clone();
        self.session.pin(*digest);
        let bytes = read(store, digest)?;
        let entries = Index::parse(&bytes)?.map(|index| index.manifests).unwrap_or_default();
        for entry in &entries {
            if self.add_manifest(store, &entry.digest)?.is_none() {
                self.blobs = before;
                return Ok(false);
            }
        }
        self.blobs.insert(*digest, bytes.len() as u64);
        Ok(true)
    }

    /// Writes the archive. Blocking.
    pub(crate) fn write(&self, store: &StoreState, writer: impl Write) -> Result<()> {
        let mut tar = tar::Builder::new(writer);
        let mut append_file = |path: &str, data: &mut dyn std::io::Read, size: u64| {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_size(size);
            tar.append_data(&mut header, path, data).map_err(ImageError::Archive)
        };
        append_file("oci-layout", &mut &LAYOUT[..], LAYOUT.len() as u64)?;
        for (digest, size) in &self.blobs {
            let from = store.files.blob(digest);
            let mut file = File::open(&from).map_err(ImageError::io("open", from))?;
            append_file(&path(digest), &mut file, *size)?;
        }
        for (name, bytes) in self.documents()? {
            append_file(name, &mut &bytes[..], bytes.len() as u64)?;
        }
        tar.into_inner().and_then(|mut writer| writer.flush()).map_err(ImageError::Archive)
    }

    /// Creates a directory with the files of the archive. The blobs are hard links, so it must be
    /// on the store's file system. Blocking.
    pub(crate) fn link(&self, store: &StoreState, dir: &Path) -> Result<()> {
        let blobs = dir.join("blobs/sha256");
        fs::create_dir_all(&blobs).map_err(ImageError::io("create directory", blobs))?;

        for digest in self.blobs.keys() {
            let from = store.files.blob(digest);
            fs::hard_link(&from, dir.join(path(digest))).map_err(ImageError::io("link", from))?;
        }
        for (name, bytes) in self.documents()?.into_iter().chain([("oci-layout", LAYOUT.to_vec())])
        {
            let file = dir.join(name);
            fs::write(&file, bytes).map_err(ImageError::io("write", file))?;
        }
        Ok(())
    }

    /// The files that list the images, with their names.
    fn documents(&self) -> Result<[(&'static str, Vec<u8>); 2]> {
        let json = |document: serde_json::Result<Vec<u8>>| {
            document.map_err(|e| ImageError::malformed("archive", e))
        };
        let index =
            ArchiveIndex { schema_version: 2, media_type: INDEX_TYPE, manifests: &self.entries };
        Ok([
            ("index.json", json(serde_json::to_vec(&index))?),
            ("manifest.json", json(serde_json::to_vec(&self.items))?),
        ])
    }
}

fn read(store: &StoreState, digest: &Digest) -> Result<Vec<u8>> {
    store.files.read_blob(digest, "a stored manifest", MAX_MANIFEST)
}

fn path(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

/// The document's media type: Docker's types differ from OCI's.
fn media_type(document: &[u8], is_manifest: bool) -> String {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Document {
        media_type: Option<String>,
    }
    let media_type =
        serde_json::from_slice::<Document>(document).ok().and_then(|document| document.media_type);
    media_type.unwrap_or_else(|| if is_manifest { MANIFEST_TYPE } else { INDEX_TYPE }.to_owned())
}
