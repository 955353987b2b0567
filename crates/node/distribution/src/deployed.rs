//! Keeps two copies of each registry image that the cluster runs, so that failovers and rollbacks
//! don't need the registry.
//!
//! No list of copies is stored. A hash of the image's digest ranks the nodes, and everybody looks at
//! the first few: the leader when it counts the copies, and a node when it needs the image.
//!
//! A spare copy is stored under its digest, so no tag finds it. For workloads that name a tag, the
//! leader [records](tags) the digest for their namespace.

// A CI token ends with its job, so a failover can't rely on the registry. Nodes copy images from
// each other, so no other node sees the credentials, and a hash ranks the nodes, so no list of
// copies is stored. The registry confirms a tag's digest with the pod's credentials before it's
// recorded, so a compromised worker can only name another image of that repository. A node uses the
// record only after its own pull fails, so a tag keeps its meaning. The copy is made in the
// background, so a failure within seconds of a deploy still needs the registry.
//
// The copies take up to twice the disk space in a small cluster. A failover of a tagged image waits
// for its pull to fail and needs a manager, while stacks name digests and ask other nodes first.

pub mod tags;

use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_image::{
    BlobSource, Digest, Image, ImageError, ImageReference, Keychain, Origin, Progress, builtin,
};
use serde::{Deserialize, Serialize};

use self::tags::{DeployedTag, TagRecords};
use crate::peers::BlobPeer;
use crate::shared::with_manifest;
use crate::{Images, PEERS_ASKED_MAX, Peers};

/// The path at which a node takes a [`CopyRequest`] from a manager.
pub const COPY_PATH: &str = "/image-copies";
/// How many nodes keep each image.
pub const COPIES: usize = 2;
/// The limit for one transfer. A second attempt keeps the layers that have arrived.
const COPY_TIMEOUT: Duration = Duration::from_mins(30);

/// An image that a namespace's workloads use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeployedImage {
    /// Empty for an image that only a stack's history names.
    pub namespace: String,
    /// As the workloads name it.
    pub name: ImageReference,
    /// The digest that the newest pod got for a tag.
    pub running: Option<Digest>,
    /// A few of the nodes that have run it.
    pub nodes: Vec<String>,
    /// Whether a CronJob uses it. Its first run may come after the credentials have expired.
    pub is_scheduled: bool,
    pub keychain: Keychain,
}

/// Asks a node to store a spare copy.
#[derive(Serialize, Deserialize)]
pub struct CopyRequest {
    /// Has a digest.
    image: ImageReference,
    /// The node that has the image.
    source: String,
}

/// Why an image has no copies yet.
#[derive(Debug, thiserror::Error)]
pub enum KeepError {
    #[error("no node has the image")]
    NoSource,
    #[error("the registry did not confirm that the namespace can pull {0}")]
    Unconfirmed(Digest),
    #[error("the pull took too long")]
    TimedOut,
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("{}", .0.message)]
    Records(RpcError),
}

/// Sorts nodes by rendezvous hashing, and keeps the ones that are searched for this image. A node
/// that joins or leaves displaces at most one other node.
fn ranked<T>(digest: &Digest, mut nodes: Vec<T>, name: impl Fn(&T) -> &str) -> Vec<T> {
    nodes.sort_by_cached_key(|node| Digest::of(format!("{digest} {}", name(node)).as_bytes()));
    nodes.truncate(PEERS_ASKED_MAX);
    nodes
}

/// The nodes to search for an image by its digest. In a large cluster, managers come last: they
/// aren't ranked higher, but they have what was pulled there by hand or for a build.
pub(crate) fn search_order(digest: &Digest, peers: Vec<BlobPeer>) -> Vec<BlobPeer> {
    let managers = Vec::from_iter(peers.iter().filter(|peer| peer.is_manager).cloned());
    let mut order = ranked(digest, peers, |peer| peer.node.name.as_str());
    for manager in managers {
        if !order.iter().any(|peer| peer.node.name == manager.node.name) {
            order.push(manager);
        }
    }
    order
}

impl Images {
    /// Whether the name refers to a registry. Loaded images and builds have their own replicas.
    #[must_use]
    pub fn is_from_registry(&self, name: &ImageReference) -> bool {
        name.registry() != Some(builtin::REGISTRY) && self.shared_image(name).is_none()
    }

    /// Whether [`Self::is_from_registry`] can tell yet.
    #[must_use]
    pub fn knows_loaded_images(&self) -> bool {
        self.peers.as_ref().is_some_and(Peers::know_all_loaded_images)
    }

    /// The names of the live nodes, including this one.
    #[must_use]
    pub fn live_nodes(&self) -> Vec<String> {
        let Some(peers) = &self.peers else { return Vec::new() };
        let others = peers.reachable().into_iter().map(|peer| peer.node.name);
        others.chain([peers.this_node.clone()]).collect()
    }

    /// The leader's side: makes the missing copies of an image. Returns the nodes that have it,
    /// which are fewer than [`COPIES`] if no other node could store it.
    ///
    /// # Errors
    /// When the image has no known digest, or no source.
    pub async fn keep_copies(
        &self,
        image: &DeployedImage,
        records: &TagRecords,
    ) -> Result<Vec<String>, KeepError> {
        let digest = match image.name.digest() {
            Some(digest) => *digest,
            None => self.record_tag(image, records).await?,
        };
        let pinned = self.store.fully_qualified(&image.name).pinned(digest);

        let mut candidates = ranked(&digest, self.live_nodes(), String::as_str);
        // Asking these first usually saves asking the rest.
        candidates.sort_by_key(|node| !image.nodes.contains(node));
        let mut holders = Vec::new();
        for node in &candidates {
            if holders.len() < COPIES && self.node_has(node, &pinned).await {
                holders.push(node.clone());
            }
        }

        let source = match holders.first() {
            Some(holder) => holder.clone(),
            None => self.find_source(image, &pinned).await?,
        };
        if holders.is_empty() && candidates.contains(&source) {
            holders.push(source.clone());
        }
        let request = CopyRequest { image: pinned, source };
        for node in candidates {
            if holders.len() >= COPIES || holders.contains(&node) {
                continue;
            }
            match self.request_copy(&node, &request).await {
                Ok(()) => holders.push(node),
                Err(error) => {
                    let error = error.message;
                    tracing::info!(image = %image.name, node, error, "cannot store a spare copy");
                }
            }
        }
        Ok(holders)
    }

    /// Whether the registry gives an image with a digest to its namespace's credentials.
    pub async fn can_pull(&self, image: &DeployedImage) -> bool {
        let Some(digest) = image.name.digest() else { return false };
        let config = self.registry_config(&image.keychain);
        self.store.registry_confirms(&image.name, *digest, &config).await
    }

    /// Returns the digest of a tag, and records it if it is new.
    async fn record_tag(
        &self,
        image: &DeployedImage,
        records: &TagRecords,
    ) -> Result<Digest, KeepError> {
        let tag = self.deployed_tag(&image.namespace, &image.name);
        let recorded = records.digest(&tag).await.map_err(KeepError::Records)?;
        let config = self.registry_config(&image.keychain);
        let digest = match (image.running, recorded) {
            (None, Some(recorded)) => return Ok(recorded),
            (Some(running), Some(recorded)) if running == recorded => return Ok(recorded),
            // A compromised worker could report any digest, and a pod may run an image that was
            // pulled with another namespace's credentials.
            (Some(running), _) => {
                if !self.store.registry_confirms(&image.name, running, &config).await {
                    // A failover to the former image could start an old database on newer files.
                    if recorded.is_some() {
                        records.forget(&tag).await.map_err(KeepError::Records)?;
                    }
                    return Err(KeepError::Unconfirmed(running));
                }
                running
            }
            (None, None) if image.is_scheduled => {
                let target = self.store.describe_remote(&image.name, &config).await?.digest;
                // Pods report the digest of their platform, so the record must have that one.
                self.pull_scheduled(image, &tag.name.pinned(target)).await?.digest
            }
            (None, None) => return Err(KeepError::NoSource),
        };
        records.record(&tag, digest).await.map_err(KeepError::Records)?;
        Ok(digest)
    }

    /// Finds a node outside the ranked ones that has the image, or pulls it for a CronJob.
    async fn find_source(
        &self,
        image: &DeployedImage,
        pinned: &ImageReference,
    ) -> Result<String, KeepError> {
        let peers = self.peers.as_ref().ok_or(KeepError::NoSource)?;
        for node in image.nodes.iter().chain([&peers.this_node]) {
            if self.node_has(node, pinned).await {
                return Ok(node.clone());
            }
        }
        if !image.is_scheduled {
            return Err(KeepError::NoSource);
        }
        self.pull_scheduled(image, pinned).await?;
        Ok(peers.this_node.clone())
    }

    /// Pulls the image of a CronJob on this manager, so that no other node sees the credentials.
    async fn pull_scheduled(
        &self,
        image: &DeployedImage,
        pinned: &ImageReference,
    ) -> Result<Arc<Image>, KeepError> {
        tracing::info!(image = %image.name, "pulling the image of a scheduled job");
        let config = self.registry_config(&image.keychain);
        let pull = self.store.pull_spare(pinned, &config);
        let pull =
            tokio::time::timeout(COPY_TIMEOUT, self.classify_pull(pinned, &image.keychain, pull));
        Ok(pull.await.map_err(|_| KeepError::TimedOut)??)
    }

    fn is_this_node(&self, node: &str) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.this_node == node)
    }

    fn live_peer(&self, node: &str) -> Option<BlobPeer> {
        self.peers.as_ref()?.reachable().into_iter().find(|peer| peer.node.name == node)
    }

    async fn node_has(&self, node: &str, pinned: &ImageReference) -> bool {
        if self.is_this_node(node) {
            return self.store.get(pinned).is_some();
        }
        let Some(peer) = self.live_peer(node) else { return false };
        matches!(peer.manifest(pinned).await, Ok(Some(_)))
    }

    async fn request_copy(&self, node: &str, request: &CopyRequest) -> Result<(), RpcError> {
        if self.is_this_node(node) {
            return self.store_copy(request).await;
        }
        let peer = self.live_peer(node).ok_or_else(|| RpcError::unavailable("it is down"))?;
        peer.dialer.post(node, COPY_PATH, request, COPY_TIMEOUT).await
    }

    /// A node's side: stores a spare copy.
    ///
    /// # Errors
    /// When the source is down, the image is for another platform, or the disk is too full.
    pub async fn store_copy(&self, request: &CopyRequest) -> Result<(), RpcError> {
        let CopyRequest { image, source } = request;
        let digest =
            image.digest().ok_or_else(|| RpcError::bad_request("the digest is missing"))?;
        let unavailable = || RpcError::unavailable(format!("node {source} did not send the image"));
        let peer = self.live_peer(source).ok_or_else(unavailable)?;
        let blobs = with_manifest(&peer, digest).await.ok_or_else(unavailable)?;
        if !self.learn_visibility(&peer, image).await {
            return Err(unavailable());
        }

        let stored = self.store.fetch_spare(image, &blobs).await;
        stored.map_err(|error| RpcError::unavailable(error_chain(&error)))?;
        tracing::info!(%image, source, "stored a spare copy of an image");
        Ok(())
    }

    fn deployed_tag(&self, namespace: &str, name: &ImageReference) -> DeployedTag {
        DeployedTag { namespace: namespace.to_owned(), name: self.store.fully_qualified(name) }
    }

    /// Deletes the records of tags that none of these images has.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn prune_tags(
        &self,
        images: &[DeployedImage],
        records: &TagRecords,
    ) -> Result<(), RpcError> {
        let used = images.iter().map(|image| self.deployed_tag(&image.namespace, &image.name));
        records.retain(&used.collect()).await
    }

    /// See [`pontoon_image::ImageSource::fetch_deployed`].
    pub(crate) async fn fetch_by_record(
        &self,
        namespace: &str,
        name: &ImageReference,
    ) -> Option<Arc<Image>> {
        if name.digest().is_some() || !self.is_from_registry(name) {
            return None;
        }
        let tag = self.deployed_tag(namespace, name);
        let digest = self.retention.as_ref()?.recorded_digest(&tag).await?;
        let pinned = tag.name.pinned(digest);
        if let Some(image) = self.store.get(&pinned) {
            return Some(image);
        }

        for peer in search_order(&digest, self.peers.as_ref()?.reachable()) {
            // The digest may be that of one platform, for which a request by name gets the index.
            let Some(source) = with_manifest(&peer, &digest).await else { continue };
            if !self.learn_visibility(&peer, &pinned).await {
                continue;
            }
            match self.store.fetch(&pinned, Origin::Pulled, &source, Progress::none()).await {
                Ok(image) => return Some(image),
                Err(error) => tracing::debug!(%error, "cannot fetch {pinned} from a node"),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_searches_where_the_leader_puts_the_copies() {
        let nodes = Vec::from_iter((0..100).map(|number| format!("node-{number}")));
        let mut first_choices = std::collections::BTreeSet::new();
        for seed in 0..50u8 {
            let digest = Digest::of(&[seed]);
            let candidates = ranked(&digest, nodes.clone(), String::as_str);
            assert_eq!(candidates.len(), PEERS_ASKED_MAX);
            first_choices.insert(candidates[0].clone());

            // One holder is lost, and a node doesn't search itself.
            let mut seen = nodes.clone();
            seen.retain(|node| *node != candidates[0] && *node != candidates[3]);
            seen.reverse();
            let searched = ranked(&digest, seen.clone(), String::as_str);
            let mut survivors = candidates.iter().filter(|node| seen.contains(node));
            assert!(survivors.all(|node| searched.contains(node)), "seed {seed}");
        }
        assert!(first_choices.len() > 25, "the copies are spread over the nodes");
    }
}
