//! The cluster's say in what a node's garbage collector deletes.
//!
//! A manager that is short of space removes an old build from the whole cluster, because managers
//! replicate and back up every listed image. A worker only ever drops its own copy.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use http::Method;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_image::{BlobSource, Digest, Image, ImageNeeds, ImageReference};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::deployed::tags::{DeployedTag, TAG_PATH, TagRecords};
use crate::records::ImageRecords;
use crate::{Images, PEERS_ASKED_MAX};

/// The path at which managers serve [`ImageNeeds`].
pub const NEEDS_PATH: &str = "/v1/image-needs";
/// The limit for each request. A build or pull may be waiting.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the current needs from a manager.
pub type NeedsSource =
    Box<dyn Fn() -> BoxFuture<'static, Result<ImageNeeds, RpcError>> + Send + Sync>;

/// What a cluster member's garbage collector uses of the cluster.
pub struct ImageRetention {
    source: NeedsSource,
    /// `None` on a worker.
    records: Option<ImageRecords>,
    managers: ManagerClient,
    /// The old builds that this worker has dropped, and must not replicate again.
    dropped: Mutex<BTreeSet<ImageReference>>,
}

impl ImageRetention {
    #[must_use]
    pub fn new(
        source: NeedsSource,
        records: Option<ImageRecords>,
        managers: ManagerClient,
    ) -> Self {
        Self { source, records, managers, dropped: Mutex::default() }
    }

    /// The digest that the cluster keeps for a tag. `None` also if no manager can tell.
    pub(crate) async fn recorded_digest(&self, tag: &DeployedTag) -> Option<Digest> {
        let lookup = async {
            match &self.records {
                Some(records) => TagRecords(records.0.clone()).digest(tag).await,
                None => self.managers.call(Method::POST, TAG_PATH, tag).await,
            }
        };
        timeout(TIMEOUT, lookup).await.ok()?.ok()?
    }
}

impl Images {
    pub(crate) async fn read_needs(&self) -> Option<ImageNeeds> {
        // Without a cluster, only the node's own containers need images.
        let Some(retention) = &self.retention else { return Some(ImageNeeds::default()) };
        let needs = timeout(TIMEOUT, (retention.source)()).await;
        match needs.unwrap_or_else(|_| Err(RpcError::unavailable("timed out"))) {
            Ok(needs) => {
                retention.dropped.lock().await.retain(|name| needs.retained.contains(name));
                Some(needs)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot find out which images the cluster needs");
                None
            }
        }
    }

    /// A stack's builds are named by their content, so a new build can have an old build's name.
    /// Keeps all managers from freeing such a build before it is deployed.
    pub(crate) async fn protect_rebuilt(&self, names: &[ImageReference]) {
        let Some(records) = self.retention.as_ref().and_then(|it| it.records.as_ref()) else {
            return;
        };
        let Some(needs) = self.read_needs().await else { return };
        // A marked build counts as required, but its mark may be about to expire.
        let earlier = timeout(TIMEOUT, records.rebuilt_since(SystemTime::UNIX_EPOCH)).await;
        let earlier = earlier.ok().and_then(Result::ok).unwrap_or_default();
        for name in names.iter().filter(|it| needs.retained.contains(it) || earlier.contains(it)) {
            let marked = timeout(TIMEOUT, records.mark_rebuilt(name, SystemTime::now())).await;
            if !matches!(marked, Ok(Ok(()))) {
                tracing::warn!(image = %name, "cannot protect a build from garbage collection");
            }
        }
    }

    /// Lets this worker replicate the dropped builds that the cluster requires again.
    pub(crate) async fn review_dropped(&self) {
        let Some(retention) = &self.retention else { return };
        let has_dropped = !retention.dropped.lock().await.is_empty();
        if has_dropped {
            self.read_needs().await;
        }
    }

    pub(crate) async fn has_dropped(&self, name: &ImageReference) -> bool {
        let Some(retention) = &self.retention else { return false };
        retention.dropped.lock().await.contains(name)
    }

    /// See [`pontoon_image::ImageSource::release`].
    pub(crate) async fn release_copy(&self, image: &Image) -> bool {
        let Some(retention) = &self.retention else { return false };
        let name = self.store.fully_qualified(&image.reference);
        let is_build = !image.can_be_pulled();
        if is_build && let Some(records) = &retention.records {
            let is_removed =
                matches!(timeout(TIMEOUT, records.forget_image(&name)).await, Ok(Ok(())));
            if !is_removed {
                tracing::warn!(image = %name, "cannot remove an old build from the cluster");
            }
            return is_removed;
        }

        let is_spare = timeout(TIMEOUT, self.is_kept_elsewhere(image)).await.unwrap_or(false);
        if is_spare && is_build {
            retention.dropped.lock().await.insert(name);
        }
        is_spare
    }

    /// Only nodes that sort before this one count, managers first. Otherwise two nodes could each
    /// rely on the other's copy.
    async fn is_kept_elsewhere(&self, image: &Image) -> bool {
        let Some(peers) = &self.peers else { return false };
        let own_rank = (!peers.is_manager(), &peers.this_node);
        let mut others = peers.reachable();
        others.retain(|peer| (!peer.is_manager, &peer.node.name) < own_rank);
        others.truncate(PEERS_ASKED_MAX);

        let name = self.store.fully_qualified(&image.reference).pinned(image.digest);
        for peer in others {
            if matches!(peer.manifest(&name).await, Ok(Some(_))) {
                return true;
            }
        }
        false
    }
}
