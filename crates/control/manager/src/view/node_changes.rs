//! The changes of the watch cache that a node may need. Each node gets those of its own pods, of
//! its Node object and of what it uses, so that they cost the same however many nodes there are.
//! The changes that all nodes need come in [batches](super::shared_changes).

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use parking_lot::Mutex;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_controllers::{gateway_routes, ingress, traefik_routes};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::node_paths::current_offer;
use pontoon_model::node_state::{NodeExt, lacks_proxy};
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::resource::{self, Resource};
use pontoon_model::volumes::nodes_with_data;
use tokio::sync::{broadcast, mpsc};
use tokio::time::Instant;

use super::node_interests::InterestIndex;
use super::shared_changes::{Batcher, NodeChange, NumberedChange};

/// Changes of its own objects that are buffered for a slow node. One that falls further behind must
/// list everything again.
const OWN_BUFFERED: usize = 1024;
/// How many changes of [`LISTED_FOR_ALL`] are remembered by their keys.
const KEYS_KEPT: usize = 1024;

/// The resources whose objects all nodes may need. A change of any other must not wake the
/// streams of all nodes.
pub const SHARED_RESOURCES: [&Resource; 5] = [
    resource::CSI_DRIVERS,
    resource::INGRESSES,
    resource::INGRESS_CLASSES,
    resource::SERVICES,
    resource::ENDPOINT_SLICES,
];

/// The resources of which a node gets the objects that it uses.
pub const USED_RESOURCES: [&Resource; 4] = [
    resource::CONFIG_MAPS,
    resource::SECRETS,
    resource::PERSISTENT_VOLUME_CLAIMS,
    resource::PERSISTENT_VOLUMES,
];

/// The resources of which every node gets all objects.
pub const LISTED_FOR_ALL: [&Resource; 3] =
    [resource::NODES, resource::SERVICES, resource::ENDPOINT_SLICES];

/// The senders of the changes.
#[derive(Default)]
pub(super) struct NodeSenders {
    /// By the node's name. A node that connects again may have two for a while.
    own: Mutex<HashMap<String, Vec<mpsc::Sender<OwnChange>>>>,
    shared: Arc<Batcher>,
    /// How many changes of [`LISTED_FOR_ALL`] were sent to `shared`, and the keys of the last ones.
    listed_changes: Mutex<(u64, VecDeque<Key>)>,
    pub(super) interests: InterestIndex,
}

/// A change for one node.
struct OwnChange {
    change: Arc<CacheChange>,
    /// The number of a shared change that must come first.
    follows: usize,
}

/// The changes that one node may need.
pub struct NodeChanges {
    node: String,
    /// Changes of the node's pods, its Node object, and what it uses.
    own: mpsc::Receiver<OwnChange>,
    /// The next of them, until the shared changes before it have arrived.
    waiting: Option<OwnChange>,
    /// Changes of objects that all nodes may need.
    shared: broadcast::Receiver<NumberedChange>,
    /// The number of the last one that has arrived.
    shared_number: usize,
    batcher: Arc<Batcher>,
    /// The shared changes that haven't been returned yet.
    received: VecDeque<NodeChange>,
}

/// The receiver was too slow, and changes were lost.
#[derive(Debug)]
pub struct Lagged;

impl NodeChanges {
    /// The next change. A batch may have an outdated state of this node's own object, which the
    /// caller must skip. Cancel safe.
    ///
    /// # Errors
    /// When changes were lost. Subscribe again, and then read the whole cache.
    pub async fn next(&mut self) -> Result<NodeChange, Lagged> {
        loop {
            if let Some(change) = self.received.pop_front() {
                return Ok(change);
            }
            if let Some(own) = self.waiting.take_if(|own| own.follows <= self.shared_number) {
                return Ok(NodeChange::Single(own.change));
            }

            tokio::select! {
                own = self.own.recv(), if self.waiting.is_none() => {
                    self.waiting = Some(own.ok_or(Lagged)?);
                    for _ in 0..self.shared.len() {
                        let shared = self.shared.try_recv().map_err(|_| Lagged)?;
                        self.receive_shared(shared)?;
                    }
                }
                shared = self.shared.recv() => self.receive_shared(shared.map_err(|_| Lagged)?)?,
            }
        }
    }

    /// Whether a change for this node waits for a batch, so that the node isn't up to date.
    #[must_use]
    pub fn is_holding_back(&self) -> bool {
        self.waiting.is_some()
    }

    fn receive_shared(&mut self, (number, shared): NumberedChange) -> Result<(), Lagged> {
        if self.batcher.is_too_far_behind(number) {
            return Err(Lagged);
        }
        self.shared_number = number;
        if !matches!(&shared, NodeChange::Single(change) if is_of_node(change, &self.node)) {
            self.received.push_back(shared);
        }
        Ok(())
    }

    /// How long a stream collects what all nodes need, after it has sent some of that.
    #[must_use]
    pub fn pause(&self) -> Duration {
        self.batcher.pause()
    }

    /// Begins a long pause unless one is running, and returns its end. All that waits for this
    /// shares one message.
    #[must_use]
    pub fn long_pause(&self) -> Instant {
        self.batcher.long_pause()
    }
}

/// Whether the change is that of this Node. It comes with the node's own changes too, and from two
/// channels, an older state could be last.
#[must_use]
pub fn is_of_node(change: &CacheChange, node: &str) -> bool {
    change.key.is(resource::NODES) && change.key.name == node
}

impl NodeSenders {
    pub(super) fn subscribe(&self, node: &str) -> NodeChanges {
        let (sender, own) = mpsc::channel(OWN_BUFFERED);
        let (shared_number, shared) = self.shared.subscribe();
        let mut senders = self.own.lock();
        let senders = senders.entry(node.to_owned()).or_default();
        senders.retain(|sender| !sender.is_closed());
        senders.push(sender);
        NodeChanges {
            node: node.to_owned(),
            own,
            waiting: None,
            shared,
            shared_number,
            batcher: Arc::clone(&self.shared),
            received: VecDeque::new(),
        }
    }

    pub(super) fn changed_since(&self, earlier: Option<u64>) -> (u64, Option<BTreeSet<Key>>) {
        let (generation, keys) = &*self.listed_changes.lock();
        let missed = earlier.and_then(|earlier| usize::try_from(generation - earlier).ok());
        let first = missed.and_then(|missed| keys.len().checked_sub(missed));
        (*generation, first.map(|first| keys.range(first..).cloned().collect()))
    }

    /// Passes a change to the nodes that may need it.
    pub(super) fn send(&self, change: &Arc<CacheChange>, cache: &Cache) {
        let key = &change.key;
        let is_shared = if key.is(resource::PODS) {
            let mut nodes: Vec<&str> = change.states().filter_map(|pod| node_of(pod)).collect();
            nodes.dedup();
            nodes.into_iter().for_each(|node| self.send_to(node, change));
            false
        } else if key.is(resource::VOLUME_ATTACHMENTS) {
            let all = change.states().filter_map(|entry| entry.get::<VolumeAttachment>());
            let mut nodes: Vec<&str> = all.map(|one| one.spec.node_name.as_str()).collect();
            nodes.dedup();
            nodes.into_iter().for_each(|node| self.send_to(node, change));
            false
        } else if key.is(resource::POSTGRES_PAIRS) {
            let pairs = change.states().filter_map(|entry| entry.get::<PostgresPair>());
            let nodes = BTreeSet::from_iter(pairs.flat_map(|pair| pair.seats()).map(|it| &it.node));
            nodes.into_iter().for_each(|node| self.send_to(node, change));
            false
        } else if USED_RESOURCES.contains(&key.resource) {
            let mut nodes = BTreeSet::from_iter(self.interests.nodes(key));
            // A node cannot know of a volume that it has yet to create.
            let volume = change.new.as_ref().and_then(|entry| entry.get::<PersistentVolume>());
            let holders = volume.into_iter().flat_map(|volume| nodes_with_data(volume));
            nodes.extend(holders.map(Arc::from));
            nodes.iter().for_each(|node| self.send_to(node, change));
            key.is(resource::SECRETS) && ingress::is_secret_used(cache, key)
        } else if key.is(resource::NODES) {
            self.send_to(&key.name, change);
            concerns_other_nodes(change) || ingress::changes_node_labels(change)
        } else if key.is(resource::NAMESPACES) {
            // It has the settings.
            key.name == NAMESPACE_SYSTEM
        } else {
            SHARED_RESOURCES.contains(&key.resource)
        };
        if is_shared
            || ingress::changes_classes(change)
            || traefik_routes::changes_defaults(change)
            || gateway_routes::concerns_nodes(change, cache)
        {
            if LISTED_FOR_ALL.contains(&key.resource) {
                let (generation, keys) = &mut *self.listed_changes.lock();
                *generation += 1;
                if keys.len() == KEYS_KEPT {
                    keys.pop_front();
                }
                keys.push_back(key.clone());
            }
            self.shared.add(change);
        }
    }

    fn send_to(&self, node: &str, change: &Arc<CacheChange>) {
        let mut all = self.own.lock();
        let Some(senders) = all.get_mut(node) else { return };
        let follows = if is_new_pod(change, node) { self.shared.needed_by_new_pod() } else { 0 };
        let own = || OwnChange { change: Arc::clone(change), follows };
        // The channel of a node that has disconnected or is too slow closes.
        senders.retain(|sender| sender.try_send(own()).is_ok());
        if senders.is_empty() {
            all.remove(node);
        }
    }
}

/// Whether the change brings a pod to this node.
fn is_new_pod(change: &CacheChange, node: &str) -> bool {
    let [before, after] = [&change.old, &change.new].map(|state| {
        let pod = state.as_ref().filter(|pod| node_of(pod) == Some(node))?;
        Some(&pod.meta().uid)
    });
    after.is_some() && after != before
}

/// The node that a pod is bound to.
fn node_of(pod: &CachedObject) -> Option<&str> {
    let node = pod.get::<Pod>()?.spec.as_ref()?.node_name.as_deref();
    node.filter(|node| !node.is_empty())
}

/// Whether a Node was created or deleted, or something has changed that other nodes use: its
/// UID, its addresses, its pod range, its boot ID, its offer of paths, whether it is lost, or whether
/// it lacks a proxy. Most changes are only heartbeats, and each would go to all nodes.
fn concerns_other_nodes(change: &CacheChange) -> bool {
    let (Some(old), Some(new)) = (&change.old, &change.new) else { return true };
    let [old, new] = [old, new].map(|entry| {
        let node = entry.get::<Node>()?;
        let (spec, status) = (node.spec.as_ref(), node.status.as_ref());
        let boot_id = status.and_then(|status| Some(&status.node_info.as_ref()?.boot_id));
        let endpoint = status.map(|status| (&status.addresses, &status.daemon_endpoints));
        let ranges = spec.map(|spec| (&spec.pod_cidr, &spec.pod_cidrs));
        let offer = current_offer(node);
        let health = (node.is_recorded_lost(), lacks_proxy(node));
        Some((&node.metadata.uid, ranges, endpoint, boot_id, offer, health))
    });
    old != new
}

#[cfg(test)]
mod tests;
