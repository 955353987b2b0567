//! The manager's side of the assignment stream: filters the watch cache for what one node needs.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_cluster::gossip_keys::GossipKeys;
use pontoon_cluster::records::{CaBundle, NodeRecord};
use pontoon_discovery::dns::LatestDnsRecords;
use pontoon_manager::view::{ChangeBatch, Lagged, NodeChange, NodeChanges, View, is_of_node};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource;
use tokio::sync::{mpsc, watch};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::batches::shared_events;
use crate::compressed::ChangeEncoder;
use crate::digests::{BucketDigests, NodeDigests};
use crate::dns::{DnsFeed, SharedDns};
use crate::encode::put_event;
use crate::ingresses::IngressFeed;
use crate::node_list::NodeList;
use crate::pacing::{StreamPacing, not_before};
use crate::policies::PolicyStream;
use crate::records::{Ended, RecordFeed, RecordReceivers};
use crate::references::{ObjectUpdate, ReferenceFeed};
use crate::shared_list::{SharedList, plain_events};
use crate::{AssignedKind, AssignmentEvent};

/// Events buffered for one node. A slow node delays only its own stream.
const EVENTS_BUFFERED: usize = 256;

/// The data that a manager's assignment streams are made from.
#[derive(Clone)]
pub struct AssignmentSource {
    pub view: Arc<View>,
    /// The newest records of all nodes.
    pub node_records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    /// The gossip keys, never newer than the node records.
    pub gossip_keys: watch::Receiver<Option<Arc<GossipKeys>>>,
    /// The trusted certificate authorities, once known.
    pub ca_bundle: watch::Receiver<Option<CaBundle>>,
    /// The DNS records of a dialect's domain, if a dialect has a domain.
    pub domain: Option<watch::Receiver<LatestDnsRecords>>,
    /// Whether this manager is in contact with the leader.
    pub leader_contact: watch::Receiver<bool>,
    pub shared: Arc<SharedByStreams>,
}

/// The state that all streams of a manager have in common.
#[derive(Default)]
pub struct SharedByStreams {
    pacing: StreamPacing,
    objects: SharedList,
    nodes: Mutex<NodeList>,
    dns: SharedDns,
    slices: ChangeEncoder,
}

/// Who reads a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StreamReader {
    /// The node of this manager.
    OwnNode,
    OtherNode {
        /// Whether it can read [`AssignmentEvent::Compressed`].
        decompresses: bool,
    },
}

impl AssignmentSource {
    /// Starts a node's stream. It ends when the node disconnects or is removed, or with `stop`.
    #[must_use]
    pub fn events(
        &self,
        node: &NodeRecord,
        reader: StreamReader,
        digests: NodeDigests,
        stop: CancellationToken,
    ) -> mpsc::Receiver<AssignmentEvent> {
        let (out, events) = mpsc::channel(EVENTS_BUFFERED);
        let mut stream = NodeWatch::new(self.clone(), node, reader, out);
        stream.digests = digests.buckets;
        stream.dns.first_digest = digests.dns;
        let streaming = async move {
            tokio::select! {
                _ = stream.run() => {}
                () = stop.cancelled() => {}
            }
        };
        tokio::spawn(streaming.boxed());
        events
    }
}

/// One node's stream, with what the node has received so far.
struct NodeWatch {
    source: AssignmentSource,
    node: String,
    /// Whether this is the manager's own node.
    is_own: bool,
    /// Whether the node can read compressed events.
    decompresses: bool,
    /// What the node had when it connected.
    digests: Option<BucketDigests>,
    out: mpsc::Sender<AssignmentEvent>,
    ingresses: IngressFeed,
    records: RecordFeed,
    references: ReferenceFeed,
    dns: DnsFeed,
    policies: PolicyStream,
}

impl NodeWatch {
    fn new(
        source: AssignmentSource,
        node: &NodeRecord,
        reader: StreamReader,
        out: mpsc::Sender<AssignmentEvent>,
    ) -> Self {
        let decompresses = reader == StreamReader::OtherNode { decompresses: true };
        let is_own = reader == StreamReader::OwnNode;
        // A manager already has the DNS records that it sends.
        let domain = source.domain.filter(|_| !is_own);
        let records = RecordReceivers {
            nodes: source.node_records.clone(),
            gossip_keys: source.gossip_keys.clone(),
            ca_bundle: source.ca_bundle.clone(),
        };

        Self {
            policies: PolicyStream::new(&source.view),
            ingresses: IngressFeed::new(&node.name),
            records: RecordFeed::new(node, records),
            references: ReferenceFeed::new(&source.view, &node.name),
            source: AssignmentSource { domain, ..source },
            node: node.name.clone(),
            is_own,
            decompresses,
            digests: None,
            out,
            dns: DnsFeed { decompresses, ..DnsFeed::default() },
        }
    }

    async fn run(self) -> Result<(), Ended> {
        self.source.view.wait_until_synced().await;
        self.list_and_watch().await
    }

    async fn list_and_watch(mut self) -> Result<(), Ended> {
        loop {
            let mut changes = self.list_in_turn().await?;
            let mut ping = self.source.shared.pacing.keepalives();
            let mut is_first_ping = true;
            let [mut policies_from, mut records_from, mut dns_from] = [Instant::now(); 3];
            loop {
                // `biased` prefers changes: a keepalive says that the node has those of its pods.
                tokio::select! {
                    biased;
                    change = changes.next() => match change {
                        Ok(NodeChange::Single(change)) => self.send_change(&change).await?,
                        Ok(NodeChange::Batch(batch)) => self.send_batch(&batch).await?,
                        // Changes were lost. A node with digests reconnects, and so gets only what
                        // it lacks. The others get a new full list.
                        Err(Lagged) if self.digests.is_some() => return Err(Ended),
                        Err(Lagged) => break,
                    },
                    () = not_before(policies_from, self.policies.changed()) => {
                        self.send_policies().await?;
                        policies_from = Instant::now() + changes.pause();
                    }
                    changed = self.records.changed(records_from) => {
                        changed?;
                        self.send_records().await?;
                        records_from = changes.long_pause();
                    }
                    changed = not_before(dns_from, changed(&mut self.source.domain)) => {
                        changed?;
                        self.send_dns_changes().await?;
                        dns_from = changes.long_pause();
                    }
                    // The node learns at once that it is up to date. Without tokio's budget this
                    // is not ready, as changes may then only seem to be absent.
                    () = consume_budget(), if is_first_ping => {
                        is_first_ping = false;
                        self.send_keepalive(&changes).await?;
                    }
                    _ = ping.tick() => self.send_keepalive(&changes).await?,
                }
            }
        }
    }

    /// Waits for the stream's turn, and then sends the full list. Returns the changes after it.
    async fn list_in_turn(&mut self) -> Result<NodeChanges, Ended> {
        if self.is_own {
            return self.list().await;
        }
        // A node that is removed while it waits must not be taken for a new one.
        self.records.check_membership()?;
        let shared = Arc::clone(&self.source.shared);
        let (mut turn, mut ping) = (pin!(shared.pacing.turn()), shared.pacing.keepalives());
        loop {
            tokio::select! {
                biased;
                turn = &mut turn => return turn.run(self.out.clone(), self.list()).await,
                // It must not wait for a slow node, since the turn may come meanwhile.
                _ = ping.tick() => drop(self.out.try_send(AssignmentEvent::Ping)),
                () = self.out.closed() => return Err(Ended),
            }
        }
    }

    async fn list(&mut self) -> Result<NodeChanges, Ended> {
        // Subscribed before the full list is read: a change in between is sent twice, never lost.
        let changes = self.source.view.subscribe_node(&self.node);
        self.send_full_list().await?;
        self.send_dns_changes().await?;
        Ok(changes)
    }

    async fn send(&self, event: AssignmentEvent) -> Result<(), Ended> {
        self.out.send(event).await.map_err(|_| Ended)
    }

    async fn send_all(&self, events: Vec<AssignmentEvent>) -> Result<(), Ended> {
        for event in events {
            self.send(event).await?;
        }
        Ok(())
    }

    async fn send_policies(&mut self) -> Result<(), Ended> {
        let events = self.policies.events();
        self.send_all(events).await
    }

    async fn send_records(&mut self) -> Result<(), Ended> {
        let events = self.records.events(&self.source.shared.nodes, self.decompresses)?;
        self.send_all(events).await
    }

    async fn send_keepalive(&self, changes: &NodeChanges) -> Result<(), Ended> {
        let is_current = *self.source.leader_contact.borrow() && !changes.is_holding_back();
        self.send(if is_current { AssignmentEvent::Current } else { AssignmentEvent::Ping }).await
    }

    /// Sends the records of the cluster and all objects that the node needs.
    async fn send_full_list(&mut self) -> Result<(), Ended> {
        self.send(AssignmentEvent::Begin).await?;
        let view = Arc::clone(&self.source.view);
        self.references = ReferenceFeed::new(&view, &self.node);
        self.policies.restart(&view, &self.node);
        self.records.restart();
        self.send_policies().await?;
        self.send_records().await?;

        let (shared, digests) = (&self.source.shared.objects, self.digests.as_ref());
        let mut events = match self.decompresses {
            true => shared.events(&view, digests).await,
            false => plain_events(&view),
        };
        events.extend(self.ingresses.list(&view.read()));
        self.send_all(events).await?;

        let own_objects = self.own_objects(&view.read());
        self.send_updates(own_objects).await?;
        self.send(AssignmentEvent::Complete).await
    }

    /// The objects that only this node needs. Its whole Node object replaces the shared one.
    fn own_objects(&mut self, cache: &Cache) -> Vec<ObjectUpdate> {
        let node = Key::new(resource::NODES, None, &self.node);
        let system = Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM);
        let pods = cache.pods_on(&self.node).map(|pod| Key::of_pod(pod));

        let mut updates = self.references.add_all(cache);
        for key in [node, system].into_iter().chain(pods) {
            updates.extend(cache.entry(&key).cloned().map(|entry| (key, Some(entry))));
        }
        updates
    }

    /// Sends a change of an object, if the node needs the object or has it.
    async fn send_change(&mut self, change: &CacheChange) -> Result<(), Ended> {
        let key = &change.key;
        let events = self.ingresses.change(change, &self.source.view.read());
        self.send_all(events).await?;

        let updates = match AssignedKind::of(key.resource) {
            None => return Ok(()),
            // Others matter only for the routes in them.
            Some(AssignedKind::Namespace) if key.name != NAMESPACE_SYSTEM => return Ok(()),
            Some(kind) if kind.is_for_all_nodes() || kind == AssignedKind::Namespace => {
                return self.send_object(key, change.new.as_ref()).await;
            }
            Some(AssignedKind::Pod) => return self.send_pod(change).await,
            Some(_) => self.references.change(&self.source.view.read(), key),
        };
        self.send_updates(updates).await
    }

    /// Sends the lines that all streams share, or else the whole objects.
    async fn send_batch(&mut self, batch: &ChangeBatch) -> Result<(), Ended> {
        if self.decompresses && !batch.has_node(&self.node) {
            return self.send_all(shared_events(batch)).await;
        }
        for change in batch.latest() {
            if !is_of_node(change, &self.node) {
                self.send_change(change).await?;
            }
        }
        Ok(())
    }

    /// Sends a pod after the objects that it references, or its removal before theirs.
    async fn send_pod(&mut self, change: &CacheChange) -> Result<(), Ended> {
        let pod = change.new.as_ref().and_then(|entry| entry.get::<Pod>());
        let node = pod.and_then(|pod| pod.spec.as_ref()?.node_name.as_ref());
        if let Some(pod) = pod.filter(|_| node == Some(&self.node)) {
            let referenced = self.references.add_pod(&self.source.view.read(), pod);
            self.send_updates(referenced).await?;
            return self.send_object(&change.key, change.new.as_ref()).await;
        }

        self.send_object(&change.key, None).await?;
        let unused = self.references.remove_unused(&self.source.view.read());
        self.send_updates(unused).await
    }

    /// Sends the changes of the DNS records since the last ones that the node has received.
    async fn send_dns_changes(&mut self) -> Result<(), Ended> {
        let Some(domain) = &mut self.source.domain else { return Ok(()) };
        let Some(records) = domain.borrow_and_update().clone() else { return Ok(()) };
        let events = self.dns.events(&self.source.shared.dns, &records);
        self.send_all(events).await
    }

    async fn send_updates(&mut self, updates: Vec<ObjectUpdate>) -> Result<(), Ended> {
        for (key, entry) in updates {
            self.send_object(&key, entry.as_ref()).await?;
        }
        Ok(())
    }

    /// Sends an object, or without an entry its removal.
    async fn send_object(
        &mut self,
        key: &Key,
        entry: Option<&Arc<CachedObject>>,
    ) -> Result<(), Ended> {
        let Some(kind) = AssignedKind::of(key.resource) else { return Ok(()) };
        let Some(entry) = entry else {
            self.policies.remove(key);
            let Key { namespace, name, .. } = key.clone();
            return self.send(AssignmentEvent::Gone { kind, namespace, name }).await;
        };

        let Some(event) = put_event(kind, entry, &self.node) else { return Ok(()) };
        if kind == AssignedKind::Slice && self.decompresses {
            return self.send_all(self.source.shared.slices.encode(vec![event])).await;
        }
        if kind == AssignedKind::Pod {
            self.policies.set_pod(entry);
            self.send_policies().await?;
        }
        self.send(event).await
    }
}

/// Returns when the domain's records change; never without a domain.
async fn changed(domain: &mut Option<watch::Receiver<LatestDnsRecords>>) -> Result<(), Ended> {
    match domain {
        Some(domain) => domain.changed().await.map_err(|_| Ended),
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
