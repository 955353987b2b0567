//! [`Builder`]: what the builds of a node share.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use pontoon_docker_types::call::complete;
use pontoon_docker_types::engine::image_architecture;
use pontoon_dockerfile::ImageDocument;
use pontoon_engine::Engine;
use pontoon_files::remove_tree;
use pontoon_go_compat::duration::GoDuration;
use pontoon_image::{CacheRecord, Digest, Image, ImageReference, ImageStore};
use pontoon_mounts::disk_usage::disk_usage;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::build::Build;
use crate::built::{BuiltImage, add_changes};
use crate::context::{BuildContext, ContextListing, ContextUpdate, from_client};
use crate::disk::DiskAllowance;
use crate::error::{BuildError, BuildResult, blocking};
use crate::events::{Reporter, StepKind};
use crate::files::Files;
use crate::images::ImageHost;
use crate::request::{BuildClient, BuildLimits, BuildRequest};
use crate::select::Selection;

/// How many digests of files are remembered.
const DIGESTS_MAX: usize = 4096;
/// How many contexts are received at the same time. Each takes a thread for blocking work.
const UPLOADS_MAX: usize = 32;

/// The builder of a node. Cheap to clone.
#[derive(Clone)]
pub struct Builder(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub engine: Engine,
    pub images: Arc<dyn ImageHost>,
    pub store: ImageStore,
    pub limits: BuildLimits,
    /// One permit for each command that may run at the same time.
    pub commands: Semaphore,
    uploads: Arc<Semaphore>,
    /// The digests of selected files, by the version of their tree and the selection.
    digests: Mutex<HashMap<Digest, Digest>>,
    /// The keys of recent steps that change no files, which the cache on the disk does not have.
    plain_steps: Mutex<HashSet<Digest>>,
}

impl Builder {
    /// Removes the secrets that a crash has left.
    pub fn new(engine: Engine, images: Arc<dyn ImageHost>, limits: BuildLimits) -> Self {
        if limits.secrets_dir.exists()
            && let Err(error) = remove_tree(&limits.secrets_dir)
        {
            tracing::warn!(%error, "cannot remove the secrets of earlier builds");
        }

        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let (store, commands) = (images.image_store(), Semaphore::new(cores.max(2)));
        Self(Arc::new(Shared {
            engine,
            images,
            store,
            limits,
            commands,
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            digests: Mutex::default(),
            plain_steps: Mutex::default(),
        }))
    }

    /// Runs a build. Dropping the future cancels it; its finished steps stay in the cache.
    pub fn build<'a>(
        &'a self,
        request: BuildRequest,
        client: &'a dyn BuildClient,
        reporter: &'a Reporter,
    ) -> BoxFuture<'a, BuildResult<BuiltImage>> {
        // Boxed, so that it is compiled in this crate and not where it is awaited.
        Box::pin(async move {
            let timeout = self.0.limits.timeout;
            let mut build = Build::new(self, request, client, reporter);
            tokio::time::timeout(timeout, build.run()).await.unwrap_or_else(|_| {
                let limit = GoDuration::from_std(timeout);
                Err(BuildError::new(format!(
                    "the build took longer than {limit}; raise the daemon's --build-timeout"
                )))
            })
        })
    }

    /// Makes the result of a build an image of the node with these names, and on a manager one of
    /// the cluster. Without a name it gets a unique one.
    pub async fn export(
        &self,
        built: &BuiltImage,
        names: &[ImageReference],
        reporter: &Reporter,
    ) -> BuildResult<Arc<Image>> {
        let step = reporter.begin("store the image".to_owned(), StepKind::Internal).await;

        // In a task, so that a client that disconnects leaves no name behind on one node alone.
        let (images, built, names) = (Arc::clone(&self.0.images), built.clone(), names.to_vec());
        let adding =
            async move { images.add_built_image(&built.layers, &built.config(), &names).await };
        let added = complete(adding).await;

        if let Ok((_, Some(warning))) = &added {
            step.output(true, format!("Warning: {warning}\n")).await;
        }
        step.end(added.map(|(image, _)| image).map_err(Into::into)).await
    }

    /// The image of a container: its own image, or else the directories of that, and the upper
    /// directory of its overlay if it has run.
    pub async fn commit(
        &self,
        image: Option<&Image>,
        lower: Vec<PathBuf>,
        upper: PathBuf,
    ) -> BuildResult<BuiltImage> {
        let (mut built, mut directories) = match image {
            Some(image) => (BuiltImage::of_image(&self.0.store, image).await?, Vec::new()),
            None => (
                BuiltImage {
                    document: ImageDocument::empty(image_architecture()),
                    ..BuiltImage::default()
                },
                lower,
            ),
        };
        directories.extend(upper.exists().then_some(upper));

        let (store, disk) = (self.0.store.clone(), self.disk_allowance());
        blocking(move || {
            for directory in directories {
                built = built.with_full_history();
                built.layers = add_changes(&store, &built.layers, &directory, &disk)?.0;
            }
            Ok(built)
        })
        .await
    }

    /// Receives a context as an archive.
    pub async fn unpack_context(
        &self,
        chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> BuildResult<BuildContext> {
        let permit = self.upload_permit().await?;
        let chunks = stream::unfold(chunks, |mut chunks| async move {
            let chunk = from_client(chunks.next()).await.unwrap_or_else(|error| Some(Err(error)));
            Some((chunk?, chunks))
        });

        let mut archive = SyncIoBridge::new(StreamReader::new(chunks.fuse().boxed()));
        let (store, disk) = (self.0.store.clone(), self.disk_allowance());
        blocking(move || {
            let _permit = permit;
            BuildContext::unpack(&store, &mut archive, &disk)
        })
        .await
    }

    async fn upload_permit(&self) -> BuildResult<OwnedSemaphorePermit> {
        Arc::clone(&self.0.uploads).acquire_owned().await.map_err(BuildError::new)
    }

    /// Begins to receive a context by its list. The files of the last one with this key are reused,
    /// so the key must have the scope of the build.
    pub async fn update_context(
        &self,
        key: &[&str],
        description: String,
        listing: ContextListing,
    ) -> BuildResult<ContextUpdate> {
        let key = Digest::of(format!("context {key:?}").as_bytes());
        ContextUpdate::begin(
            self.0.store.build_cache(),
            (self.disk_allowance(), self.upload_permit().await?),
            (key, description),
            listing,
        )
        .await
    }

    /// The entries of the cache.
    pub async fn cache(&self) -> BuildResult<Vec<CacheRecord>> {
        let cache = self.0.store.build_cache();
        blocking(move || Ok(cache.records()?)).await
    }

    /// See [`pontoon_image::BuildCache::prune`]. Deletes the layers, too.
    pub async fn prune(
        &self,
        is_wanted: Box<dyn Fn(&CacheRecord) -> bool + Send>,
        kept_bytes: Option<u64>,
    ) -> BuildResult<Vec<CacheRecord>> {
        let cache = self.0.store.build_cache();
        let removed = blocking(move || Ok(cache.prune(&is_wanted, kept_bytes)?)).await?;

        if !removed.is_empty() {
            self.0.images.collect_garbage().await?;
        }
        Ok(removed)
    }

    /// Measures these directories of the cache, and prunes it to its limit, in the background.
    pub(crate) fn trim_cache(&self, directories: Vec<Digest>) {
        let (builder, cache) = (self.clone(), self.0.store.build_cache());
        let trimming = async move {
            let measure = move || {
                Ok(directories.iter().try_for_each(|key| cache.measure(key, &disk_usage))?)
            };
            let measured = blocking(measure).await;
            let pruned =
                builder.prune(Box::new(|_| true), Some(builder.0.limits.cache_bytes)).await;

            if let Err(error) = measured.and(pruned) {
                tracing::warn!(%error, "cannot keep the build cache within its limit");
            }
        };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(trimming.boxed());
        }
    }

    /// Remembers a step that changes no files, and returns whether a recent build has had it.
    pub(crate) fn repeats_step(&self, key: Digest) -> bool {
        let mut steps = self.0.plain_steps.lock();
        if steps.len() == DIGESTS_MAX {
            steps.clear();
        }
        !steps.insert(key)
    }

    pub(crate) fn disk_allowance(&self) -> DiskAllowance {
        DiskAllowance::new(self.0.engine.data_dir(), self.0.limits.disk_bytes)
    }

    /// The digest of selected files. Those of an unchanged tree are not read again.
    pub(crate) async fn digest(
        &self,
        files: Files,
        selection: Selection,
        disk: Arc<DiskAllowance>,
    ) -> BuildResult<Digest> {
        let key =
            Digest::of(serde_json::json!([files.version(), selection]).to_string().as_bytes());
        let digests = || self.0.digests.lock();
        if let Some(known) = digests().get(&key) {
            return Ok(*known);
        }

        let store = self.0.store.clone();
        let hash = move || {
            files.with_root(&store, |root| {
                selection.digest(root, &disk).map_err(|e| files.explain(e))
            })
        };
        let digest = blocking(hash).await?;

        let mut digests = digests();
        if digests.len() == DIGESTS_MAX {
            digests.clear();
        }
        digests.insert(key, digest);
        Ok(digest)
    }
}
