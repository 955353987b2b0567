//! The changes of the watch cache that a node may need. Each node gets those of its own pods, of
//! its Node object and of what it uses, so that they cost the same however many nodes there are.
//! The changes that all nodes need come in batches.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use parking_lot::Mutex;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_controllers::{gateway_routes, ingress};
use pontoon_model::names::{LABEL_SERVICE_NAME, NAMESPACE_SYSTEM};
use pontoon_model::node_paths::current_offer;
use pontoon_model::node_state::{NodeExt, lacks_proxy};
use pontoon_model::resource::{self, Resource};
use pontoon_model::volumes::nodes_with_data;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::node_interests::InterestIndex;

/// Changes buffered for a slow node, of its own objects and of shared ones. One that falls further
/// behind must list everything again.
const OWN_BUFFERED: usize = 1024;
const SHARED_BUFFERED: usize = 4096;
/// How many changes of [`LISTED_FOR_ALL`] are remembered by their keys.
const KEYS_KEPT: usize = 1024;

/// After a batch, a stream pauses for a millisecond per this many streams. So a manager sends about
/// 10,000 batches a second at most, however many nodes join or endpoints change.
const STREAMS_PER_MILLISECOND: usize = 10;
/// Agents allow for this before they stop a pod that has left its Services.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// What a join changes waits this many pauses, or thousands of joins would leave no time for pods.
const LONG_PAUSE_FACTOR: u32 = 5;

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
pub(super) struct NodeSenders {
    /// By the node's name. A node that connects again may have two for a while.
    own: Mutex<HashMap<String, Vec<mpsc::Sender<Arc<CacheChange>>>>>,
    shared: broadcast::Sender<Arc<CacheChange>>,
    /// Changes after `shared` got anything but a Node.
    urgent: watch::Sender<()>,
    /// How many changes of [`LISTED_FOR_ALL`] were sent to `shared`, and the keys of the last ones.
    listed_changes: Mutex<(u64, VecDeque<Key>)>,
    pub(super) interests: InterestIndex,
}

/// The changes that one node may need.
pub struct NodeChanges {
    node: String,
    /// Changes of the node's pods, its Node object, and what it uses.
    own: mpsc::Receiver<Arc<CacheChange>>,
    /// Changes of objects that all nodes may need.
    shared: broadcast::Receiver<Arc<CacheChange>>,
    /// Counts the streams.
    shared_sender: broadcast::Sender<Arc<CacheChange>>,
    /// The rest of the present batch, with the next change last.
    batch: Vec<Arc<CacheChange>>,
    next_batch: Instant,
    /// Until this time, Nodes begin no batch. Anything `urgent` takes them along.
    long_pause_end: Instant,
    urgent: watch::Receiver<()>,
    keeps_slice_states: bool,
}

/// The receiver was too slow, and changes were lost.
#[derive(Debug)]
pub struct Lagged;

impl NodeChanges {
    /// Never skips an outdated state of an EndpointSlice, for a node that gets differences.
    pub fn keep_all_slice_states(&mut self) {
        self.keeps_slice_states = true;
    }

    /// The next change. Cancel safe.
    ///
    /// # Errors
    /// When changes were lost. Subscribe again, and then read the whole cache.
    pub async fn next(&mut self) -> Result<Arc<CacheChange>, Lagged> {
        loop {
            if let Some(change) = self.batch.pop() {
                return Ok(change);
            }

            let shared = async {
                if Instant::now() < self.long_pause_end {
                    // The clone keeps the signal unread if this future is dropped.
                    drop(timeout_at(self.long_pause_end, self.urgent.clone().changed()).await);
                }
                if Instant::now() < self.next_batch {
                    sleep_until(self.next_batch).await;
                }
                self.shared.recv().await
            };
            tokio::select! {
                // A pod does not wait, and must not overtake the Services in its environment.
                own = self.own.recv() => {
                    self.batch.push(own.ok_or(Lagged)?);
                    self.prepend_shared(Vec::new())?;
                }
                first = shared => {
                    self.prepend_shared(vec![first.map_err(|_| Lagged)?])?;
                    self.next_batch = Instant::now() + self.pause();
                    self.long_pause();
                }
            }
        }
    }

    /// How long a stream collects what all nodes need, after it has sent some of that.
    #[must_use]
    pub fn pause(&self) -> Duration {
        let milliseconds = self.shared_sender.receiver_count() / STREAMS_PER_MILLISECOND;
        Duration::from_millis(milliseconds as u64).min(PAUSE_MAX)
    }

    /// Begins a long pause unless one is running, and returns its end. All that waits for this
    /// shares one message.
    pub fn long_pause(&mut self) -> Instant {
        let now = Instant::now();
        if self.long_pause_end <= now {
            self.long_pause_end = now + self.pause() * LONG_PAUSE_FACTOR;
        }
        self.long_pause_end
    }

    /// Begins the batch with these shared changes and those that wait. Of consecutive states of an
    /// object in a [`sequence`] it gets only the last.
    fn prepend_shared(&mut self, mut changes: Vec<Arc<CacheChange>>) -> Result<(), Lagged> {
        self.urgent.mark_unchanged();
        while changes.len() < SHARED_BUFFERED {
            match self.shared.try_recv() {
                Ok(change) => changes.push(change),
                Err(TryRecvError::Empty) => break,
                Err(_) => return Err(Lagged),
            }
        }

        let mut next_in_sequence = HashMap::with_capacity(changes.len());
        for change in changes.iter().rev() {
            let key = &change.key;
            // It comes with the node's own changes. In two channels, an older state could be last.
            let is_own = key.is(resource::NODES) && key.name == self.node;
            let may_skip = !(self.keeps_slice_states && key.is(resource::ENDPOINT_SLICES));
            let sequence = may_skip.then(|| sequence(change)).flatten();
            let next = sequence.and_then(|sequence| next_in_sequence.insert(sequence, key));
            let is_outdated = next == Some(key);
            if !is_own && !is_outdated {
                self.batch.push(Arc::clone(change));
            }
        }
        Ok(())
    }
}

impl Default for NodeSenders {
    fn default() -> Self {
        let shared = broadcast::Sender::new(SHARED_BUFFERED);
        Self {
            own: Mutex::default(),
            shared,
            urgent: watch::Sender::default(),
            listed_changes: Mutex::default(),
            interests: InterestIndex::default(),
        }
    }
}

impl NodeSenders {
    pub(super) fn subscribe(&self, node: &str) -> NodeChanges {
        let (sender, own) = mpsc::channel(OWN_BUFFERED);
        let shared = self.shared.subscribe();
        let mut senders = self.own.lock();
        let senders = senders.entry(node.to_owned()).or_default();
        senders.retain(|sender| !sender.is_closed());
        senders.push(sender);
        NodeChanges {
            node: node.to_owned(),
            own,
            shared,
            shared_sender: self.shared.clone(),
            batch: Vec::new(),
            next_batch: Instant::now(),
            long_pause_end: Instant::now(),
            urgent: self.urgent.subscribe(),
            keeps_slice_states: false,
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
        } else if USED_RESOURCES.contains(&key.resource) {
            let mut nodes = BTreeSet::from_iter(self.interests.nodes(key));
            // A node cannot know of a volume that it has yet to create.
            let volume = change.new.as_ref().and_then(|entry| entry.get::<PersistentVolume>());
            let keepers = volume.into_iter().flat_map(|volume| nodes_with_data(volume));
            nodes.extend(keepers.map(Arc::from));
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
        if is_shared || gateway_routes::concerns_nodes(change, cache) {
            if LISTED_FOR_ALL.contains(&key.resource) {
                let (generation, keys) = &mut *self.listed_changes.lock();
                *generation += 1;
                if keys.len() == KEYS_KEPT {
                    keys.pop_front();
                }
                keys.push_back(key.clone());
            }
            // Fails without subscribers, which is not an error.
            drop(self.shared.send(Arc::clone(change)));
            if !key.is(resource::NODES) {
                self.urgent.send_replace(());
            }
        }
    }

    fn send_to(&self, node: &str, change: &Arc<CacheChange>) {
        let mut all = self.own.lock();
        let Some(senders) = all.get_mut(node) else { return };
        // The channel of a node that has disconnected or is too slow closes.
        senders.retain(|sender| sender.try_send(Arc::clone(change)).is_ok());
        if senders.is_empty() {
            all.remove(node);
        }
    }
}

/// The namespace and name of the Node or Service whose changes must keep their order: an endpoint
/// may move between a Service's slices. `None` for a change that is never skipped.
fn sequence(change: &CacheChange) -> Option<(&str, &str)> {
    let key = &change.key;
    if key.is(resource::ENDPOINT_SLICES) {
        let service = change.states().last()?.meta().labels.get(LABEL_SERVICE_NAME);
        return Some((key.namespace(), service.map_or("", String::as_str)));
    }

    let is_skippable = key.is(resource::NODES) && !ingress::changes_node_labels(change);
    is_skippable.then_some(("", &key.name))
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
