//! Images that users have loaded for all nodes instead of pulling them from a registry. Each node
//! receives the list of them, deletes its other images of the same names, and stores replicas of
//! some, so that no image is lost with a node.
//!
//! In a node's image store, an image that is in this list has the origin `Shared`. An image with
//! the origin `Loaded` belongs to the node alone: it is not in the list, or not yet. Names in the
//! list are fully qualified (`docker.io/library/web:1`), while a user may have loaded the image as
//! `web:1`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::Method;
use pontoon_backoff::Schedule;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::rpc::lines::{JsonLines, KEEPALIVE_INTERVAL};
use pontoon_image::{Digest, Image, ImageError, ImageReference, ImageStore, Origin};
use tokio::sync::{mpsc, watch};

use crate::Images;
use crate::disk_cache::SharedImagesCache;
use crate::peers::{BlobPeer, KnownManifest};
use crate::records::{IfAssigned, ImageRecords, SharedImage, SharedImages};

/// The path of the stream of this list.
pub const PATH: &str = "/v1/images";
/// The replication factor.
const REPLICAS: usize = 2;
/// How often missing replicas are looked for. Longer than the restart of a node takes.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a manager waits until an image that it has added appears in the list.
const OWN_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long loading an image waits for its replicas, and how often it checks them.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);
const REPLICATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// First and longest backoff before the stream is reopened.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(3));

/// A line of the stream: the full list after each change, or `None` as a keepalive. On a node, also
/// the newest list, or `None` until the node has received a list.
pub type SharedImagesUpdate = Option<Arc<SharedImages>>;

/// Chooses the nodes that store an image by rendezvous hashing, managers first: a node that joins
/// or leaves changes the choice only for the images that it stores. `nodes` has each node's name,
/// and whether it is a manager.
fn replica_nodes<'a>(
    digest: &Digest,
    nodes: impl IntoIterator<Item = (&'a str, bool)>,
) -> Vec<&'a str> {
    let mut nodes: Vec<_> = nodes
        .into_iter()
        .map(|(name, is_manager)| {
            // `false` is sorted before `true`, so managers come first.
            (!is_manager, Digest::of(format!("{digest} {name}").as_bytes()), name)
        })
        .collect();
    nodes.sort();
    nodes.into_iter().take(REPLICAS).map(|(_, _, name)| name).collect()
}

/// The manager's side: streams the full list after each change.
pub fn stream_list(records: ImageRecords) -> mpsc::Receiver<SharedImagesUpdate> {
    let (out, list) = mpsc::channel(1);
    let (sender, mut updates) = watch::channel(None);
    let send_updates = async move {
        loop {
            let changed = tokio::time::timeout(KEEPALIVE_INTERVAL, updates.changed()).await;
            let line = match changed {
                Ok(Ok(())) => updates.borrow_and_update().clone(),
                Ok(Err(_sender_dropped)) => return,
                Err(_timeout) => None,
            };
            if out.send(line).await.is_err() {
                return;
            }
        }
    };
    let following = async move {
        tokio::select! {
            () = records.follow_images(&sender) => {}
            () = send_updates => {}
        }
    };
    tokio::spawn(following.boxed());
    list
}

/// Where this node gets the list from.
pub enum ListSource {
    /// A manager's own store, which can be written while there is a quorum.
    Own(ImageRecords, Quorum),
    /// Any manager.
    Managers(ManagerClient),
}

/// Watches the list of this cluster, and reconciles this node's images in `image_dir` with it.
pub async fn run(images: Images, cluster: String, source: ListSource, image_dir: PathBuf) {
    let Some(peers) = &images.peers else { return };
    let follow = async {
        match &source {
            ListSource::Own(records, _) => records.follow_images(&peers.shared).await,
            ListSource::Managers(client) => receive_lists(client, &peers.shared).await,
        }
    };
    let reconcile = async {
        let mut shared = peers.shared.subscribe();
        let mut deletions = pontoon_deletions::subscribe();
        // The last list that was written to disk since this task started.
        let mut saved: SharedImagesUpdate = None;
        let cached = SharedImagesCache::load(&image_dir);
        let cached = cached.filter(|cached| cached.cluster == cluster);
        // The revision of the last list that this node has seen, perhaps before a restart.
        let mut last_revision = cached.map_or(0, |cached| cached.revision);
        loop {
            let received = shared.borrow_and_update().clone();
            if received != saved {
                images.review_dropped().await;
                if let Some(shared) = &received {
                    keep_newer_images(&images.store, shared, last_revision).await;
                    last_revision = shared.revision;
                    if saved.as_ref().is_some_and(|saved| saved.images != shared.images) {
                        pontoon_deletions::note_new_data();
                    }
                }
                if save_list(&cluster, &received, &image_dir).await {
                    saved = received.clone();
                }
            }
            images.reconcile(&source, &received).await;
            // On a timeout, checks for missing replicas. The channel stays open: `peers` has the
            // sender.
            tokio::select! {
                _ = tokio::time::timeout(CHECK_INTERVAL, shared.changed()) => {}
                _ = deletions.changed() => {}
            }
        }
    };
    let classify = async {
        // Only the list tells a loaded image from one that was pulled by its digest.
        drop(peers.shared.subscribe().wait_for(Option::is_some).await);
        images.classify_stored().boxed().await;
    };
    tokio::join!(follow, reconcile, classify);
}

/// Saves the list on disk. Returns whether that succeeded.
async fn save_list(cluster: &str, received: &SharedImagesUpdate, image_dir: &Path) -> bool {
    let Some(shared) = received else { return true };
    let (cache, image_dir) = (SharedImagesCache::new(cluster, shared), image_dir.to_owned());
    let saved = pontoon_blocking::spawn(move || cache.save(&image_dir)).await;
    let saved = saved.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    if let Err(error) = &saved {
        tracing::warn!(%error, "cannot save the list of loaded images");
    }
    saved.is_ok()
}

/// Receives the list from any manager, and never returns.
async fn receive_lists(client: &ManagerClient, updates: &watch::Sender<SharedImagesUpdate>) {
    let mut backoff = BACKOFF.start();
    loop {
        match receive_from_one(client, updates).await {
            Ok(true) => backoff.reset(),
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "no manager sends the list of loaded images"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Reads one manager's stream to its end. True if it sent a list.
async fn receive_from_one(
    client: &ManagerClient,
    updates: &watch::Sender<SharedImagesUpdate>,
) -> Result<bool, RpcError> {
    let mut lines =
        JsonLines::new(client.send_checked(Method::GET, PATH, Bytes::new()).await?.into_body());
    let mut received_list = false;
    while let Some(list) = lines.next::<SharedImagesUpdate>().await? {
        if list.is_some() {
            if !received_list {
                pontoon_deletions::note_reconnection();
            }
            received_list = true;
            updates.send_replace(list);
        }
    }
    Ok(received_list)
}

/// Keeps images that are missing in the list only because the cluster was restored from an older
/// backup: this node may have the last copy. That is the case if the last list that the node saw,
/// at `last_revision`, was from before the restore.
async fn keep_newer_images(store: &ImageStore, shared: &SharedImages, last_revision: u64) {
    if last_revision < shared.restored {
        let is_listed =
            |image: &Image| shared.images.contains_key(&store.fully_qualified(&image.reference));
        mark_as_own(store, |image| !is_listed(image)).await;
    }
}

/// Marks all images as this node's own, because it leaves the cluster.
pub async fn mark_all_as_own(store: &ImageStore) {
    mark_as_own(store, |_| true).await;
}

/// Gives shared images that pass the filter the origin `Loaded`, so that they are not deleted.
async fn mark_as_own(store: &ImageStore, filter: impl Fn(&Image) -> bool) {
    let images = store.images();
    let shared = images.iter().filter(|image| image.origin == Origin::Shared);
    for image in shared.filter(|image| filter(image)) {
        if let Err(error) = store.set_origin(&image.reference, Origin::Loaded).await {
            tracing::warn!(image = %image.reference, %error, "cannot mark an image as this node's own");
        }
    }
}

impl Images {
    /// The image that the list has under this name.
    pub(crate) fn shared_image(&self, reference: &ImageReference) -> Option<SharedImage> {
        let shared = self.peers.as_ref()?.shared.borrow().clone()?;
        shared.images.get(&self.store.fully_qualified(reference)).cloned()
    }

    /// Waits until an image that this node has added to the list appears there, and gives it the
    /// origin `Shared`. If that takes too long, the reconciliation does it later.
    pub(crate) async fn mark_shared(&self, name: &ImageReference, image: &SharedImage) {
        let Some(peers) = &self.peers else { return };
        let mut shared = peers.shared.subscribe();
        let is_listed = |shared: &SharedImagesUpdate| {
            shared.as_ref().is_some_and(|shared| shared.images.get(name) == Some(image))
        };
        let result = tokio::time::timeout(OWN_WRITE_TIMEOUT, shared.wait_for(is_listed)).await;
        let has_appeared = matches!(result, Ok(Ok(_)));
        // The result borrows the list, which must not be locked during the next wait.
        drop(result);
        if has_appeared
            && let Err(error) = self.store.set_origin(&image.reference, Origin::Shared).await
        {
            tracing::warn!(image = %image.reference, %error, "cannot mark an image as shared");
        }
    }

    /// Reconciles this node's images with the list, and fetches the replicas that it must store.
    /// Does nothing if the list has changed since `received`.
    async fn reconcile(&self, source: &ListSource, received: &SharedImagesUpdate) {
        let Some(peers) = &self.peers else { return };
        // An image that is being loaded is in the store before it is in the cluster's list, where
        // it would look like a deleted one. So nothing is deleted or renamed while one is being
        // loaded.
        let not_loading = self.loading.try_write();
        // For the same reason, read the node's images before the cluster's list.
        let images = self.store.images();
        let Some(shared) =
            peers.shared.borrow().clone().filter(|current| received.as_ref() == Some(current))
        else {
            return;
        };
        if not_loading.is_ok() {
            for image in images {
                if let Err(error) = self.reconcile_image(source, &shared, &image).await {
                    tracing::warn!(image = %image.reference, error, "cannot reconcile a loaded image");
                }
            }
        }
        drop(not_loading);
        let others = peers.reachable();
        let others = || others.iter().map(|peer| (peer.node.name.as_str(), peer.is_manager));
        let this_node = (peers.this_node.as_str(), peers.is_manager());
        for (name, image) in &shared.images {
            let has_image =
                self.store.get_any_platform(name).is_some_and(|held| held.is(&image.digest));
            if !has_image
                && !self.has_dropped(name).await
                && replica_nodes(&image.digest, others().chain([this_node])).contains(&this_node.0)
                && let Err(error) = self.copy(name, image).await
            {
                tracing::debug!(image = %image.reference, %error, "cannot copy a loaded image");
            }
        }
    }

    /// Reconciles one image of this node with the list.
    async fn reconcile_image(
        &self,
        source: &ListSource,
        shared: &SharedImages,
        image: &Image,
    ) -> Result<(), String> {
        let name = self.store.fully_qualified(&image.reference);
        let message = |error: ImageError| error.to_string();
        match (image.origin, shared.images.get(&name)) {
            // This node has the same image as the list.
            (Origin::Loaded, Some(known)) if image.is(&known.digest) => self
                .store
                .set_origin(&image.reference, Origin::Shared)
                .await
                .map(drop)
                .map_err(message),
            (Origin::Shared, Some(known)) if image.is(&known.digest) => Ok(()),
            // The list has another image of this name. This node's image was loaded by an earlier
            // version, or before a restore, and may be the only copy. So it is renamed.
            (Origin::Loaded, Some(_)) => {
                let renamed = self.store.rename_to_unique(image).await.map_err(message)?;
                tracing::warn!(image = %image.reference, %renamed, "the cluster has another image of this name");
                Ok(())
            }
            // The list has another image of this name, but no node has that image. After a restore,
            // the list may be outdated, and this node may have the last copy of the newer image.
            (Origin::Shared, Some(known)) if !self.is_available(&known.digest).await => Ok(()),
            // The default registry has changed since the image was loaded. It may be the only copy.
            (Origin::Shared, None) if is_listed_as_written(shared, image) => Ok(()),
            // The list may come from a store that was restored from a VM snapshot.
            (Origin::Shared, None) if !pontoon_deletions::are_allowed() => Ok(()),
            // Frees the name. The renamed image isn't listed, so it goes when deletions resume.
            (Origin::Shared, Some(_)) if !pontoon_deletions::are_allowed() => {
                let renamed = self.store.rename_to_unique(image).await.map_err(message)?;
                tracing::info!(image = %image.reference, %renamed, "keeping a replaced image");
                self.store.set_origin(&renamed, Origin::Shared).await.map(drop).map_err(message)
            }
            // The image was replaced or removed in the list.
            (Origin::Shared, _) => {
                tracing::info!(image = %image.reference, digest = %image.digest, "deleting an image that was removed from the cluster or replaced");
                self.store.remove_name(image).await.map_err(message)
            }
            // Loaded before this node was in a cluster, or by an earlier version. A manager adds it
            // to the list; a worker keeps it to itself.
            (Origin::Loaded, None) if image.reference.digest().is_none() => {
                let ListSource::Own(records, quorum) = source else { return Ok(()) };
                let loaded =
                    SharedImage { reference: image.reference.clone(), digest: image.target() };
                let request = async {
                    quorum.check()?;
                    records.share_image(&name, &loaded, IfAssigned::Keep).await
                };
                request.await.map_err(|refusal| refusal.message)
            }
            // Pulled images are not in the list.
            _ => Ok(()),
        }
    }

    /// A loaded image with all its platforms. What this node lacks is copied from another one.
    ///
    /// # Errors
    /// When no node that responds has the image.
    pub async fn with_all_platforms(
        &self,
        name: &ImageReference,
        image: &SharedImage,
    ) -> Result<Arc<Image>, ImageError> {
        let held = self.store.get_any_platform(name).filter(|held| held.is(&image.digest));
        if let Some(held) = &held {
            for digest in self.store.damaged_manifests(held).await? {
                self.repair_manifest(digest).await;
            }
        }
        match held {
            Some(held) if held.index.is_none() => Ok(held),
            // This node may have fetched only its own platform, or be the only one with the image.
            Some(held) => Ok(self.copy(name, image).await.unwrap_or(held)),
            None => self.copy(name, image).await,
        }
    }

    async fn repair_manifest(&self, digest: Digest) {
        for peer in self.replica_candidates(&digest) {
            if let Some(source) = with_manifest(&peer, &digest).await
                && self.store.repair_manifest(digest, &source.manifest).await.is_ok()
            {
                tracing::warn!(%digest, node = peer.node.name, "repaired an image manifest");
                return;
            }
        }
    }

    /// Copies a loaded image from another node, with all its platforms.
    pub(crate) async fn copy(
        &self,
        name: &ImageReference,
        image: &SharedImage,
    ) -> Result<Arc<Image>, ImageError> {
        // Keep the name as the user wrote it, unless it resolves differently on this node.
        let resolves_to_name = self.store.fully_qualified(&image.reference) == *name;
        let reference = if resolves_to_name { &image.reference } else { name };
        for peer in self.replica_candidates(&image.digest) {
            let Some(source) = with_manifest(&peer, &image.digest).await else { continue };
            match self.store.copy(reference, &source).await {
                Ok(copy) => return Ok(copy),
                Err(error) => {
                    tracing::debug!(%error, node = peer.node.name, "cannot copy {reference}")
                }
            }
        }
        Err(ImageError::NoCopy(reference.clone()))
    }

    /// Fetches a loaded image for this node's platform.
    pub(crate) async fn fetch_shared(
        &self,
        reference: &ImageReference,
        digest: &Digest,
    ) -> Result<Arc<Image>, ImageError> {
        // The error if no node has the image for this platform.
        let mut failed = ImageError::NoCopy(reference.clone());
        if let Some(held) = self.store.get_any_platform(reference).filter(|held| held.is(digest)) {
            let (reference, available) = (reference.clone(), held.platform.clone());
            failed = ImageError::NoPlatform { reference, available };
        }
        for peer in self.replica_candidates(digest) {
            let Some(source) = with_manifest(&peer, digest).await else { continue };
            let (origin, progress) = (Origin::Shared, pontoon_image::Progress::none());
            match self.store.fetch(reference, origin, &source, progress).await {
                Ok(image) => return Ok(image),
                Err(error @ ImageError::NoPlatform { .. }) => failed = error,
                Err(error) => {
                    tracing::debug!(%error, node = peer.node.name, "cannot fetch {reference}")
                }
            }
        }
        Err(failed)
    }

    /// Whether another node has the manifest or index of this image.
    async fn is_available(&self, digest: &Digest) -> bool {
        for peer in self.replica_candidates(digest) {
            if with_manifest(&peer, digest).await.is_some() {
                return true;
            }
        }
        false
    }

    /// The other nodes, with those that should have a replica first.
    fn replica_candidates(&self, digest: &Digest) -> Vec<BlobPeer> {
        let Some(peers) = &self.peers else { return Vec::new() };
        let mut others = peers.reachable();
        let all: Vec<(String, bool)> =
            others.iter().map(|peer| (peer.node.name.clone(), peer.is_manager)).collect();
        let first = replica_nodes(
            digest,
            all.iter().map(|(name, is_manager)| (name.as_str(), *is_manager)),
        );
        others.sort_by_key(|peer| !first.contains(&peer.node.name.as_str()));
        others.truncate(super::PEERS_ASKED_MAX);
        others
    }

    /// Waits until the images have replicas. Returns those that no other node has when the time is
    /// up.
    pub(crate) async fn wait_for_replicas(&self, images: &[SharedImage]) -> Vec<ImageReference> {
        let mut unreplicated = images.to_vec();
        if self.peers.as_ref().is_none_or(|peers| peers.reachable().is_empty()) {
            return Vec::new();
        }
        let check = async {
            while !unreplicated.is_empty() {
                let mut remaining = Vec::new();
                for image in &unreplicated {
                    if !self.has_replica(image).await {
                        remaining.push(image.clone());
                    }
                }
                unreplicated = remaining;
                if !unreplicated.is_empty() {
                    tokio::time::sleep(REPLICATION_CHECK_INTERVAL).await;
                }
            }
        };
        drop(tokio::time::timeout(REPLICATION_TIMEOUT, check).await);
        unreplicated.into_iter().map(|image| image.reference).collect()
    }

    async fn has_replica(&self, image: &SharedImage) -> bool {
        let name = self.store.fully_qualified(&image.reference).pinned(image.digest);
        for peer in self.replica_candidates(&image.digest).into_iter().take(REPLICAS) {
            if matches!(pontoon_image::BlobSource::manifest(&peer, &name).await, Ok(Some(_))) {
                return true;
            }
        }
        false
    }
}

/// Fetches the manifest or index with this digest from a peer, which then serves the blobs.
pub(crate) async fn with_manifest(peer: &BlobPeer, digest: &Digest) -> Option<KnownManifest> {
    match peer.manifest_by_digest(digest).await {
        Ok(manifest) => Some(KnownManifest { manifest, peer: peer.clone() }),
        Err(error) => {
            tracing::debug!(node = peer.node.name, %error, "cannot fetch the manifest {digest}");
            None
        }
    }
}

/// Whether the list has the image with the name that its user gave it, whichever registry that name
/// stood for then.
fn is_listed_as_written(shared: &SharedImages, image: &Image) -> bool {
    shared
        .images
        .values()
        .any(|known| known.reference == image.reference && image.is(&known.digest))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pontoon_image::{ImportChanges, Progress};

    use super::*;

    #[tokio::test]
    async fn images_that_were_loaded_after_the_backup_are_kept_after_a_restore() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path()).unwrap();
        let [listed, missing]: [ImageReference; 2] =
            ["listed:1", "missing:1"].map(|name| name.parse().unwrap());
        for name in [&listed, &missing] {
            // An empty archive: only the two blocks of zeros at its end.
            let tar = std::io::Cursor::new(vec![0; 1024]);
            let (changes, progress) = (ImportChanges::default(), Progress::none());
            store.import(tar, name, changes, progress).await.unwrap();
            store.set_origin(name, Origin::Shared).await.unwrap();
        }
        let image = SharedImage { reference: listed.clone(), digest: Digest::of(b"") };
        let images = [(store.fully_qualified(&listed), image)].into();
        let shared = SharedImages { revision: 130, restored: 120, images };
        let origins =
            || [&listed, &missing].map(|name| store.get_any_platform(name).unwrap().origin);
        // The node's last list was from after the restore, then from before it.
        keep_newer_images(&store, &shared, 125).await;
        assert_eq!(origins(), [Origin::Shared; 2], "the image was removed after the restore");
        keep_newer_images(&store, &shared, 90).await;
        assert_eq!(origins(), [Origin::Shared, Origin::Loaded], "the backup lacks the image");
    }

    #[tokio::test]
    async fn an_image_that_was_loaded_with_another_default_registry_is_still_listed() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path()).unwrap();
        let name: ImageReference = "note:1".parse().unwrap();
        let tar = std::io::Cursor::new(vec![0; 1024]);
        let image = store.import(tar, &name, ImportChanges::default(), Progress::none());
        let image = image.await.unwrap();
        let is_listed = |reference: &str, digest| {
            let listed = SharedImage { reference: reference.parse().unwrap(), digest };
            let images = [("former.example/note:1".parse().unwrap(), listed)].into();
            is_listed_as_written(&SharedImages { revision: 1, restored: 0, images }, &image)
        };
        assert!(is_listed("note:1", image.digest));
        assert!(!is_listed("note:1", digest(1)), "it was replaced");
        assert!(!is_listed("former.example/note:1", image.digest), "that is another tag of it");
    }

    fn digest(image: u32) -> Digest {
        Digest::of(&image.to_be_bytes())
    }

    #[test]
    fn one_replica_is_on_the_only_manager_and_the_other_on_any_worker() {
        let nodes = [("w1", false), ("m", true), ("w2", false), ("w3", false)];
        let mut workers = BTreeSet::new();
        for image in 0..50 {
            let replicas = replica_nodes(&digest(image), nodes);
            assert_eq!((replicas.len(), replicas[0]), (REPLICAS, "m"));
            workers.insert(replicas[1]);
        }
        assert_eq!(workers, ["w1", "w2", "w3"].into());
        assert_eq!(replica_nodes(&digest(0), [("alone", true)]), ["alone"]);
    }

    #[test]
    fn replicas_are_distributed_over_managers_and_only_those_of_a_dead_node_move() {
        let nodes = [("m1", true), ("w", false), ("m2", true), ("m3", true)];
        let mut managers = BTreeSet::new();
        for image in 0..50 {
            let replicas = replica_nodes(&digest(image), nodes);
            managers.extend(replicas.iter().copied());
            let remaining_nodes = nodes.into_iter().filter(|(name, _)| *name != replicas[0]);
            let after_failure = replica_nodes(&digest(image), remaining_nodes);
            assert_eq!(after_failure[0], replicas[1], "the other replica stays");
        }
        assert_eq!(managers, ["m1", "m2", "m3"].into());
    }
}
