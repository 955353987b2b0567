//! The image store of a node: names, content-addressed blobs and unpacked layers in one directory.

mod blobs;
mod built;
mod cache;
mod export;
mod files;
mod garbage;
mod layers;
mod layout;
mod names;
mod pins;
mod reindex;
mod repair;
mod spare;
mod uploads;
mod visibility;

use std::collections::HashSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use pontoon_tree::DeviceNodes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::SyncIoBridge;

use crate::archive::{self, SavedArchive};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::{BlobInfo, Image, ImageSummary, ImportChanges, Origin, Removed};
use crate::import;
use crate::manifest::{
    ChainLayer, MAX_CONFIG, MAX_MANIFEST, Manifest, TargetPlatform, parse_config,
};
use crate::peer::{BlobSource, Fetch};
use crate::progress::Progress;
use crate::reference::{DefaultRegistry, ImageReference};
use crate::registry::{self, Need, PushedImage, RegistryConfig, RemoteImage};
use crate::visibility::{FILE as VISIBILITY_FILE, Repositories};

pub(crate) use self::blobs::ExpectedBlob;
pub use self::built::{LayerStack, Scratch};
pub use self::cache::{BuildCache, CacheDirectory, CacheKind, CacheRecord};
pub(crate) use self::files::ImageStoreFiles;
use self::layers::LayerUnpacker;
pub(crate) use self::layers::{ContentLimits, LayerInfo};
pub use self::layout::{ImageLayout, LayoutArchive, PinnedImage, UnnamedImage, images_in_layout};
pub(crate) use self::names::NameAssignment;
use self::names::{ImageNames, assemble};
pub(crate) use self::pins::{PinSession, Pins};
pub use self::uploads::{BlobPin, PushedManifest};

/// The image store. Clones share it. Only one process can have it open.
#[derive(Clone)]
pub struct ImageStore {
    state: Arc<StoreState>,
}

/// The state that clones share, for use on blocking threads.
pub(crate) struct StoreState {
    pub(crate) files: ImageStoreFiles,
    pub(crate) pins: Arc<Pins>,
    pub(crate) limits: ContentLimits,
    pub(crate) documents: Mutex<registry::DocumentCache>,
    names: Mutex<ImageNames>,
    repositories: Mutex<Repositories>,
    /// The pins of blobs that `add_blob` has added, until `finish` creates their image.
    unfinished: Mutex<Vec<(Digest, PinSession)>>,
    /// The layers that were unpacked for an image that has no name yet. No container has them.
    unnamed_layers: Mutex<HashSet<PathBuf>>,
    /// Locked after `names`.
    cache: Mutex<cache::CacheIndex>,
}

/// What a name refers to: the manifest for this machine, and the index that lists it, if there is
/// one.
pub(crate) struct ResolvedManifest {
    pub(crate) index: Option<Bytes>,
    pub(crate) manifest: Bytes,
}

/// The most blobs that can be added one by one before `finish`.
const MAX_UNFINISHED: usize = 4096;

impl ImageStore {
    /// Opens or creates the store in `dir` (mode 0700), and deletes incomplete writes of a crash.
    /// Names without a registry are Docker Hub's. Blocking, but reads only small files unless a
    /// layer has to be repaired.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self> {
        Self::open_for(dir, DefaultRegistry::default())
    }

    /// Like [`Self::open`], with another default registry.
    pub fn open_for(dir: impl Into<PathBuf>, default: DefaultRegistry) -> Result<Self> {
        Self::open_with(dir.into(), default, ContentLimits::default())
    }

    pub(crate) fn open_with(
        dir: PathBuf,
        default: DefaultRegistry,
        limits: ContentLimits,
    ) -> Result<Self> {
        let files = ImageStoreFiles::open(dir)?;
        let names = Mutex::new(ImageNames::open(&files, default)?);
        let repositories = Mutex::new(Repositories::read(&files.file(VISIBILITY_FILE)));
        let (pins, unfinished, unnamed_layers, cache) = Default::default();
        Ok(Self {
            state: Arc::new(StoreState {
                files,
                pins,
                limits,
                documents: Mutex::default(),
                names,
                repositories,
                unfinished,
                unnamed_layers,
                cache,
            }),
        })
    }

    /// All images by name.
    pub fn list(&self) -> Vec<ImageSummary> {
        self.state.names().all().map(|image| summary(image)).collect()
    }

    /// All images, including those for other platforms.
    pub fn images(&self) -> Vec<Arc<Image>> {
        self.state.names().all().cloned().collect()
    }

    /// The image of this name, if it is complete and this machine can run it. `name@digest` finds
    /// an image under any tag of that name.
    pub fn get(&self, reference: &ImageReference) -> Option<Arc<Image>> {
        self.get_any_platform(reference).filter(|image| image.runs_here)
    }

    /// Like [`Self::get`], but for any platform.
    pub fn get_any_platform(&self, reference: &ImageReference) -> Option<Arc<Image>> {
        self.state.names().get(reference)
    }

    /// The fully qualified name, with the registry that it is pulled from.
    pub fn fully_qualified(&self, reference: &ImageReference) -> ImageReference {
        self.state.names().fully_qualified(reference)
    }

    /// Loads a docker-archive or OCI archive (plain, gzip, zstd or xz; detected). Returns the names
    /// of its images.
    pub async fn load<R>(&self, reader: R, progress: Progress) -> Result<Vec<ImageReference>>
    where
        R: AsyncRead + Send + Unpin + 'static,
    {
        let reader = SyncIoBridge::new(reader);
        let loaded = self.blocking(move |store| archive::load(store, reader, &progress)).await;
        // After a load, no image needs the archive's own index files.
        self.blocking(StoreState::remove_leftovers).await?;
        loaded
    }

    /// Saves images as an archive that `load` and `docker load` can read. Missing blobs are an
    /// error of this call. The returned future then writes the archive.
    pub async fn save<W>(
        &self,
        references: &[ImageReference],
        writer: W,
    ) -> Result<impl Future<Output = Result<()>> + Send + use<W>>
    where
        W: AsyncWrite + Send + Unpin + 'static,
    {
        let find = |reference: &ImageReference| {
            self.get_any_platform(reference).ok_or_else(|| ImageError::NotFound(reference.clone()))
        };
        let images = references.iter().map(find).collect::<Result<Vec<_>>>()?;
        let archive = self.blocking(move |store| SavedArchive::collect(store, &images)).await?;
        let (image_store, writer) = (self.clone(), SyncIoBridge::new(writer));
        Ok(async move { image_store.blocking(move |store| archive.write(store, writer)).await })
    }

    /// Imports a root filesystem tar (plain, gzip, zstd or xz; detected) as an image with one
    /// layer.
    pub async fn import<R>(
        &self,
        reader: R,
        reference: &ImageReference,
        changes: ImportChanges,
        progress: Progress,
    ) -> Result<Arc<Image>>
    where
        R: AsyncRead + Send + Unpin + 'static,
    {
        let (reader, reference) = (SyncIoBridge::new(reader), reference.clone());
        // On the same thread, which goes on if the client has given up.
        self.blocking(move |store| {
            import::import(store, reader, &reference, &changes, &progress)
                .inspect_err(|_| drop(store.remove_leftovers()))
        })
        .await
    }

    /// Pulls an image from its registry. Existing blobs are not downloaded again, and concurrent
    /// pulls share downloads.
    pub fn pull<'a>(
        &'a self,
        reference: &'a ImageReference,
        config: &'a RegistryConfig,
        progress: Progress,
    ) -> BoxFuture<'a, Result<Arc<Image>>> {
        // Boxed, so that the HTTP client is compiled in this crate and not in its callers'.
        Box::pin(async move {
            self.tidy(registry::pull(self, reference, config, &progress, Need::Now).await).await
        })
    }

    /// Asks the registry of an image for its digest, with a HEAD request if the registry allows.
    pub fn remote_digest<'a>(
        &'a self,
        reference: &'a ImageReference,
        config: &'a RegistryConfig,
    ) -> BoxFuture<'a, Result<Digest>> {
        Box::pin(registry::resolve(self, reference, config))
    }

    /// Asks the registry of an image what it is, without pulling it.
    pub fn describe_remote<'a>(
        &'a self,
        reference: &'a ImageReference,
        config: &'a RegistryConfig,
    ) -> BoxFuture<'a, Result<RemoteImage>> {
        Box::pin(registry::describe(self, reference, config))
    }

    /// Asks the registry of an image for the defaults of its containers, without pulling it.
    pub fn remote_defaults<'a>(
        &'a self,
        reference: &'a ImageReference,
        config: &'a RegistryConfig,
    ) -> BoxFuture<'a, Result<crate::ImageConfig>> {
        Box::pin(registry::defaults(self, reference, config))
    }

    /// Pushes an image to the registry in its name. What the registry has is not sent again.
    pub fn push<'a>(
        &'a self,
        reference: &'a ImageReference,
        config: &'a RegistryConfig,
        progress: Progress,
    ) -> BoxFuture<'a, Result<PushedImage>> {
        Box::pin(async move { registry::push(self, reference, config, &progress).await })
    }

    /// Fetches an image from another node; `NotFound` if that node does not have it.
    pub fn fetch<'a>(
        &'a self,
        reference: &'a ImageReference,
        origin: Origin,
        source: &'a dyn BlobSource,
        progress: Progress,
    ) -> BoxFuture<'a, Result<Arc<Image>>> {
        Box::pin(async move {
            let fetch = Fetch { store: self, source, reference, progress: &progress };
            self.tidy(fetch.image(origin).await).await
        })
    }

    /// Copies an image that was loaded into the cluster from another node, for all platforms that
    /// it has, so that this node can serve it to others.
    pub fn copy<'a>(
        &'a self,
        reference: &'a ImageReference,
        source: &'a dyn BlobSource,
    ) -> BoxFuture<'a, Result<Arc<Image>>> {
        Box::pin(async move {
            let fetch = Fetch { store: self, source, reference, progress: &Progress::none() };
            self.tidy(fetch.copy().await).await
        })
    }

    /// Removes what a transfer has left if it has failed. If that fails, too, the next garbage
    /// collection does it.
    async fn tidy<T>(&self, transfer: Result<T>) -> Result<T> {
        if transfer.is_err() {
            drop(self.blocking(StoreState::remove_leftovers).await);
        }
        transfer
    }

    /// Adds the name `to` to the image that has the name `from`.
    pub async fn tag(&self, from: &ImageReference, to: &ImageReference) -> Result<Arc<Image>> {
        let to = to.clone();
        let change = move |image| Image { reference: to, origin: Origin::Loaded, ..image };
        self.insert_changed(from, change).await
    }

    /// Records where an image's name came from.
    pub async fn set_origin(
        &self,
        reference: &ImageReference,
        origin: Origin,
    ) -> Result<Arc<Image>> {
        self.insert_changed(reference, move |image| Image { origin, ..image }).await
    }

    /// Changes a copy of an image, and inserts it under the name that it then has.
    async fn insert_changed(
        &self,
        from: &ImageReference,
        change: impl FnOnce(Image) -> Image + Send + 'static,
    ) -> Result<Arc<Image>> {
        let from = from.clone();
        self.blocking(move |store| {
            let mut names = store.names();
            let image = names.get(&from).ok_or(ImageError::NotFound(from))?;
            let image = Arc::new(change((*image).clone()));
            names.insert(&store.files, image.clone())?;
            Ok(image)
        })
        .await
    }

    /// Removes a name if it still refers to this image. Its blobs and layers are left to the next
    /// garbage collection.
    pub async fn remove_name(&self, image: &Image) -> Result<()> {
        let (reference, digest) = (image.reference.clone(), image.digest);
        self.blocking(move |store| {
            let mut names = store.names();
            match names.get(&reference) {
                Some(current) if current.digest == digest => names.remove(&store.files, &reference),
                _ => Ok(()),
            }
        })
        .await
    }

    /// Renames an image to a unique name, because its old name is needed for another image.
    pub async fn rename_to_unique(&self, image: &Image) -> Result<ImageReference> {
        let unique_name = archive::unnamed_reference(&image.digest)?;
        self.tag(&image.reference, &unique_name).await?;
        self.remove_name(image).await?;
        Ok(unique_name)
    }

    /// Removes a name and collects garbage. Layers for which `in_use` returns true are mounted, and
    /// stay.
    pub async fn remove<F>(&self, reference: &ImageReference, in_use: F) -> Result<Removed>
    where
        F: Fn(&Path) -> bool + Send + 'static,
    {
        let reference = reference.clone();
        self.blocking(move |store| {
            store.names().remove(&store.files, &reference)?;
            store.sweep(&in_use)
        })
        .await
    }

    /// Collects garbage: deletes what no name refers to. Layers for which `in_use` returns true are
    /// mounted, and stay. Call it periodically.
    pub async fn collect_garbage<F>(&self, in_use: F) -> Result<Removed>
    where
        F: Fn(&Path) -> bool + Send + 'static,
    {
        self.blocking(move |store| store.sweep(&in_use)).await
    }

    /// The blobs of a manifest that are not in the store.
    pub fn missing_blobs(&self, manifest: &[u8]) -> Result<Vec<BlobInfo>> {
        let mut blobs = Manifest::parse(manifest)?.blobs();
        blobs.retain(|blob| !self.state.files.has_blob(&blob.digest));
        Ok(blobs)
    }

    /// Adds a blob, which must match this digest and size. It is protected from garbage collection
    /// until `finish` or a restart.
    pub async fn add_blob<R>(&self, blob: &BlobInfo, reader: R) -> Result<()>
    where
        R: AsyncRead + Send + Unpin + 'static,
    {
        let mut session = self.state.pins.session();
        session.pin(blob.digest);
        self.receive(blob, reader, &Progress::none()).await?;
        let mut unfinished = self.state.unfinished.lock();
        if unfinished.len() >= MAX_UNFINISHED {
            unfinished.remove(0);
        }
        unfinished.push((blob.digest, session));
        Ok(())
    }

    /// Creates an image from a manifest whose blobs are all in the store: unpacks the layers and
    /// assigns the name.
    pub async fn finish(&self, reference: &ImageReference, manifest: &[u8]) -> Result<Arc<Image>> {
        let blobs = Manifest::parse(manifest)?.blobs();
        let (naming, manifest) =
            (NameAssignment::new(reference, Origin::Pulled), manifest.to_vec());
        let image = self
            .blocking(move |store| {
                let mut session = store.pins.session();
                store.create_from_manifest(&naming, &manifest, &mut session, &Progress::none())
            })
            .await?;
        let mut unfinished = self.state.unfinished.lock();
        unfinished.retain(|(digest, _)| !blobs.iter().any(|blob| blob.digest == *digest));
        Ok(image)
    }

    /// Stores a blob from a stream and verifies it. Concurrent calls for the same blob store it
    /// once.
    pub(crate) async fn receive<R>(
        &self,
        blob: &BlobInfo,
        reader: R,
        progress: &Progress,
    ) -> Result<()>
    where
        R: AsyncRead + Send + Unpin + 'static,
    {
        let (blob, progress) = (*blob, progress.clone());
        let reader = SyncIoBridge::new(reader);
        self.blocking(move |store| store.receive(&blob, reader, &progress)).await
    }

    pub(crate) fn state(&self) -> &StoreState {
        &self.state
    }

    /// Runs file operations on the blocking thread pool.
    pub(crate) async fn blocking<T, F>(&self, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&StoreState) -> Result<T> + Send + 'static,
    {
        let state = self.state.clone();
        // Boxed, so that tokio's task code is compiled once for each type of result.
        let work: Box<dyn FnOnce() -> Result<T> + Send> = Box::new(move || work(&state));
        match pontoon_blocking::spawn(work).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(ImageError::Interrupted),
        }
    }
}

impl StoreState {
    fn names(&self) -> MutexGuard<'_, ImageNames> {
        self.names.lock()
    }

    fn unnamed_layers(&self) -> MutexGuard<'_, HashSet<PathBuf>> {
        self.unnamed_layers.lock()
    }

    /// Collects the garbage that is certainly not mounted.
    fn remove_leftovers(&self) -> Result<Removed> {
        let removed = self.sweep(&|layer| !self.unnamed_layers().contains(layer));
        self.unnamed_layers().retain(|layer| layer.exists());
        removed
    }

    /// Collects garbage.
    fn sweep(&self, in_use: &dyn Fn(&Path) -> bool) -> Result<Removed> {
        let names = self.names();
        let cached = self.cached_digests()?;
        let (removed, trash) = garbage::sweep(&self.files, &self.pins, &names, cached, in_use)?;
        drop(names);
        // Deletes the files, which takes longer, without the lock on the names.
        drop(trash);
        Ok(removed)
    }

    /// Stores a blob from a stream, and reports progress in about a hundred steps.
    fn receive(&self, blob: &BlobInfo, reader: impl Read, progress: &Progress) -> Result<()> {
        if blob.size > self.limits.bytes {
            return Err(ImageError::TooLarge { what: "a blob", limit: self.limits.bytes });
        }
        let item = blob.digest.short();
        let step = (blob.size / 100).max(1);
        let mut session = self.pins.session();
        let reported = std::cell::Cell::new(0);
        let expect = ExpectedBlob::Exactly(*blob);
        self.files.add_blob_with_progress(reader, expect, &mut session, |read| {
            if read / step != reported.get() / step {
                reported.set(read);
                progress.step(&item, crate::Phase::Downloading, read, Some(blob.size));
            }
        })?;
        Ok(())
    }

    /// Stores the index, if there is one, and creates the image from its manifest.
    pub(crate) fn create_image(
        &self,
        mut naming: NameAssignment,
        resolved: &ResolvedManifest,
        session: &mut PinSession,
        progress: &Progress,
    ) -> Result<Arc<Image>> {
        if let Some(index) = &resolved.index {
            let limit = ExpectedBlob::AtMost(MAX_MANIFEST);
            naming.index = Some(self.files.add_blob(&index[..], limit, session)?.digest);
        }
        self.create_from_manifest(&naming, &resolved.manifest, session, progress)
    }

    /// Stores the manifest, unpacks the layers lowest first, and assigns the name. An image for
    /// another platform is accepted only if it was loaded: other nodes may need it.
    pub(crate) fn create_from_manifest(
        &self,
        naming: &NameAssignment,
        manifest_bytes: &[u8],
        session: &mut PinSession,
        progress: &Progress,
    ) -> Result<Arc<Image>> {
        let manifest = Manifest::parse(manifest_bytes)?;
        for blob in manifest.blobs() {
            session.pin(blob.digest);
        }
        let config =
            self.files.read_blob(&manifest.config.digest, "a configuration", MAX_CONFIG)?;
        let target = TargetPlatform::of(&config)?;
        if !target.runs_here() {
            return match naming.origin {
                Origin::Loaded | Origin::Shared => {
                    self.assign_name(naming, manifest_bytes, session)
                }
                Origin::Pulled | Origin::Unknown => Err(ImageError::NoPlatform {
                    reference: naming.reference.clone(),
                    available: target.platform(),
                }),
            };
        }
        let (_, chain) = parse_config(&config, &manifest)?;
        let devices = layers::device_nodes(naming.origin);
        let layers = self.unpack_layers(&chain, devices, session, progress)?;
        let image = self.assign_name(naming, manifest_bytes, session)?;
        self.unnamed_layers().retain(|layer| !layers.contains(layer));
        Ok(image)
    }

    /// Unpacks and pins layers whose blobs are stored. Returns their directories, lowest first.
    fn unpack_layers(
        &self,
        chain: &[ChainLayer],
        devices: DeviceNodes,
        session: &mut PinSession,
        progress: &Progress,
    ) -> Result<Vec<PathBuf>> {
        let unpacker = LayerUnpacker {
            files: &self.files,
            pins: &self.pins,
            limits: self.limits,
            devices,
            progress,
        };
        let mut lower = Vec::with_capacity(chain.len());
        for layer in chain {
            session.pin(layer.chain);
            let directory = self.files.layer_fs(&layer.chain);
            let is_new = !directory.exists();
            unpacker.unpack(layer, &lower)?;
            self.unnamed_layers().extend(is_new.then(|| directory.clone()));
            lower.push(directory);
        }
        Ok(lower)
    }

    /// Stores a manifest whose configuration is stored and whose layers are unpacked, and assigns
    /// the name.
    pub(crate) fn assign_name(
        &self,
        naming: &NameAssignment,
        manifest: &[u8],
        session: &mut PinSession,
    ) -> Result<Arc<Image>> {
        let stored = self.files.add_blob(manifest, ExpectedBlob::AtMost(MAX_MANIFEST), session)?;
        let image = Arc::new(assemble(&self.files, naming, &stored.digest)?);
        self.names().insert(&self.files, image.clone())?;
        Ok(image)
    }
}

fn summary(image: &Image) -> ImageSummary {
    ImageSummary {
        reference: image.reference.clone(),
        digest: image.digest,
        id: image.id,
        size: image.size,
        created: image.config.created.clone(),
        platform: image.platform.clone(),
    }
}

#[cfg(test)]
mod tests;
