//! The manager's side of the assignment stream: filters the watch cache for what one node needs.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use pontoon_cache::relations::Relation;
use pontoon_cache::{CacheChange, CachedObject, Key};
use pontoon_cluster::gossip_keys::GossipKeys;
use pontoon_cluster::known_nodes::KnownNode;
use pontoon_cluster::records::{CaBundle, NodeRecord, manager_addresses, tunnel_peers};
use pontoon_controllers::volumes::{is_claim_used_on, is_needed_on, volumes_on};
use pontoon_discovery::dns::LatestDnsRecords;
use pontoon_manager::view::{Lagged, NodeChanges, View};
use pontoon_model::csi::has_volume_devices;
use pontoon_model::names::{ANNOTATION_ATTACHMENTS, ANNOTATION_RUNTIME_HANDLER, NAMESPACE_SYSTEM};
use pontoon_model::pod_references::{self, PodReference};
use pontoon_model::resource::{self, Resource};
use pontoon_model::runtime_class::HANDLERS;
use pontoon_model::volumes::volume_name;
use pontoon_store::PROTOCOL;
use tokio::sync::{mpsc, watch};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::compressed::ListCompressor;
use crate::encode::{ServedFeatures, put_event};
use crate::ingresses::IngressFeed;
use crate::pacing::StreamPacing;
use crate::policies::PolicyStream;
use crate::shared_list::SharedList;
use crate::{AssignedKind, AssignmentEvent, csi};

/// The minimum interval between two full node lists on a stream, per node in the list. It limits
/// the traffic while many nodes join: each join changes the list for all of them.
const PAUSE_PER_NODE: Duration = Duration::from_millis(1);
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
    dns_records: ListCompressor,
}

/// Who reads a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StreamReader {
    /// The node of this manager.
    OwnNode,
    OtherNode {
        /// The newest protocol version that it supports.
        protocol: u32,
        /// Whether it can read [`AssignmentEvent::Compressed`].
        decompresses: bool,
    },
}

/// Why a stream ends: the node has disconnected or was removed, or this manager stops.
struct Ended;

impl AssignmentSource {
    /// Starts a node's stream. It ends when the node disconnects or is removed, or with `stop`.
    #[must_use]
    pub fn events(
        &self,
        node: &NodeRecord,
        reader: StreamReader,
        stop: CancellationToken,
    ) -> mpsc::Receiver<AssignmentEvent> {
        let (out, events) = mpsc::channel(EVENTS_BUFFERED);
        let stream = NodeWatch::new(self.clone(), node, reader, out);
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

/// Kind, namespace and name of an object.
type AssignedObjectId = (AssignedKind, String, String);

/// One node's stream, with what the node has received so far.
struct NodeWatch {
    source: AssignmentSource,
    node: String,
    node_id: u64,
    /// Whether this is the manager's own node.
    is_own: bool,
    /// Whether the node can read compressed events.
    decompresses: bool,
    serves: ServedFeatures,
    ingresses: IngressFeed,
    /// Whether the node records have changed since the node has received them, and when it may
    /// receive them again.
    has_unsent_records: bool,
    records_from: Instant,
    /// Whether this manager has seen the node's record. If it never has, the node may be new rather
    /// than removed.
    has_seen_record: bool,
    out: mpsc::Sender<AssignmentEvent>,
    /// The objects that the node has, without those that all nodes have.
    sent: BTreeSet<AssignedObjectId>,
    /// The DNS records that the node has; `None` before the first were sent.
    dns_records: LatestDnsRecords,
    policies: PolicyStream,
}

impl NodeWatch {
    fn new(
        source: AssignmentSource,
        node: &NodeRecord,
        reader: StreamReader,
        out: mpsc::Sender<AssignmentEvent>,
    ) -> Self {
        let (protocol, decompresses) = match reader {
            StreamReader::OwnNode => (PROTOCOL, false),
            StreamReader::OtherNode { protocol, decompresses } => (protocol, decompresses),
        };
        let is_own = reader == StreamReader::OwnNode;
        // A manager already has the DNS records that it sends.
        let domain = source.domain.filter(|_| !is_own);
        Self {
            policies: PolicyStream::new(&source.view, ServedFeatures::of(protocol)),
            source: AssignmentSource { domain, ..source },
            node: node.name.clone(),
            node_id: node.node_id,
            is_own,
            decompresses,
            serves: ServedFeatures::of(protocol),
            ingresses: IngressFeed::new(&node.name, ServedFeatures::of(protocol)),
            has_unsent_records: false,
            records_from: Instant::now(),
            has_seen_record: false,
            out,
            sent: BTreeSet::new(),
            dns_records: None,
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
            loop {
                // `biased` prefers changes: a keepalive says that the node has received them.
                tokio::select! {
                    biased;
                    change = changes.next() => match change {
                        Ok(change) => self.send_change(&change).await?,
                        // Changes were lost, so a new full list is sent.
                        Err(Lagged) => break,
                    },
                    () = self.policies.changed() => self.send_policies().await?,
                    changed = self.source.node_records.changed() => {
                        changed.map_err(|_| Ended)?;
                        let records = self.source.node_records.borrow().clone();
                        self.own_record(&records)?;
                        self.has_unsent_records = true;
                    }
                    () = sleep_until(self.records_from), if self.has_unsent_records => {
                        self.send_records().await?;
                    }
                    changed = self.source.gossip_keys.changed() => {
                        changed.map_err(|_| Ended)?;
                        self.send_records().await?;
                    }
                    changed = self.source.ca_bundle.changed() => {
                        changed.map_err(|_| Ended)?;
                        self.send_records().await?;
                    }
                    changed = changed(&mut self.source.domain) => {
                        changed?;
                        self.send_dns_changes().await?;
                    }
                    // The node learns at once that it is up to date. Without tokio's budget this
                    // is not ready, as changes may then only seem to be absent.
                    () = consume_budget(), if is_first_ping => {
                        is_first_ping = false;
                        self.send_keepalive().await?;
                    }
                    _ = ping.tick() => self.send_keepalive().await?,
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
        let records = self.source.node_records.borrow().clone();
        self.own_record(&records)?;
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

    async fn send_policies(&mut self) -> Result<(), Ended> {
        for event in self.policies.events() {
            self.send(event).await?;
        }
        Ok(())
    }

    async fn send_keepalive(&self) -> Result<(), Ended> {
        let is_current = self.serves.volumes && *self.source.leader_contact.borrow();
        self.send(if is_current { AssignmentEvent::Current } else { AssignmentEvent::Ping }).await
    }

    /// Sends the records of the cluster and all objects that the node needs.
    async fn send_full_list(&mut self) -> Result<(), Ended> {
        self.send(AssignmentEvent::Begin).await?;
        self.sent.clear();
        self.policies.restart(&self.source.view, &self.node);
        self.send_policies().await?;
        self.send_records().await?;
        let (view, shared) = (&self.source.view, &self.source.shared.objects);
        let ingresses = self.ingresses.list(&view.read());
        for event in
            shared.events(view, self.serves, self.decompresses).into_iter().chain(ingresses)
        {
            self.send(event).await?;
        }
        for (kind, entry) in self.own_objects() {
            self.send_object(kind, &entry).await?;
        }
        self.send(AssignmentEvent::Complete).await
    }

    /// The objects that only this node needs. Its whole Node object replaces the shared one.
    fn own_objects(&self) -> Vec<(AssignedKind, Arc<CachedObject>)> {
        let cache = self.source.view.read();
        let mut found = Vec::new();
        let own_node = cache.entry(&Key::new(resource::NODES, None, &self.node));
        found.extend(own_node.map(|entry| (AssignedKind::Node, entry.clone())));
        let system = cache.entry(&Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM));
        found.extend(system.map(|entry| (AssignedKind::Namespace, entry.clone())));
        for key in volumes_on(&cache, &self.node) {
            found.extend(cache.entry(&key).map(|entry| (AssignedKind::Volume, entry.clone())));
        }
        let drivers = cache.entries(resource::CSI_DRIVERS, None);
        found.extend(drivers.map(|(_, entry)| (AssignedKind::Driver, entry.clone())));
        for one in cache.related::<VolumeAttachment>(&Relation::AttachedTo(self.node.clone())) {
            let name = one.metadata.name.as_deref().unwrap_or_default();
            let entry = cache.entry(&Key::new(resource::VOLUME_ATTACHMENTS, None, name));
            found.extend(entry.map(|entry| (AssignedKind::Attachment, entry.clone())));
        }
        // What a pod uses is sent before the pod.
        for pod in cache.pods_on(&self.node) {
            found.extend(referenced_entries(&cache, pod, self.serves).into_values());
        }
        for pod in cache.pods_on(&self.node) {
            let (namespace, name) = namespace_and_name(pod);
            let key = Key::new(resource::PODS, Some(namespace), name);
            found.extend(cache.entry(&key).map(|entry| (AssignedKind::Pod, entry.clone())));
        }
        found
    }

    /// Sends a change of an object, if the node needs the object or has it.
    async fn send_change(&mut self, change: &CacheChange) -> Result<(), Ended> {
        let events = self.ingresses.change(change, &self.source.view.read());
        for event in events {
            self.send(event).await?;
        }
        let Some(kind) = AssignedKind::of(change.key.resource) else { return Ok(()) };
        match kind {
            // Others matter only for the routes in them.
            AssignedKind::Namespace if change.key.name != NAMESPACE_SYSTEM => Ok(()),
            AssignedKind::Node
            | AssignedKind::Service
            | AssignedKind::Slice
            | AssignedKind::Namespace => match &change.new {
                Some(entry) => self.send_object(kind, entry).await,
                None => self.send_removal(kind, &change.key).await,
            },
            AssignedKind::Pod => self.send_pod(change).await,
            AssignedKind::Ingress | AssignedKind::IngressSecret | AssignedKind::Gateway => Ok(()),
            AssignedKind::ConfigMap
            | AssignedKind::Secret
            | AssignedKind::Claim
            | AssignedKind::Volume
            | AssignedKind::Driver
            | AssignedKind::Attachment => {
                let id = (kind, change.key.namespace().to_owned(), change.key.name.clone());
                match &change.new {
                    Some(entry) if self.sent.contains(&id) || self.is_needed(&id) => {
                        self.send_volume_secrets(entry).await?;
                        self.send_object(kind, entry).await
                    }
                    None if self.sent.contains(&id) => self.send_removal(kind, &change.key).await,
                    _ => Ok(()),
                }
            }
        }
    }

    /// Sends the Secrets that a claim or a volume leads to, if it was bound after its pod came.
    async fn send_volume_secrets(&mut self, entry: &CachedObject) -> Result<(), Ended> {
        let missing: Vec<_> = {
            let cache = self.source.view.read();
            let needed = csi::secrets_for(&cache, &self.node, entry).into_iter();
            let needed =
                needed.filter(|key| self.serves.csi && !self.sent.contains(&secret_id(key)));
            needed.filter_map(|key| cache.entry(&key).cloned()).collect()
        };
        for secret in missing {
            self.send_object(AssignedKind::Secret, &secret).await?;
        }
        Ok(())
    }

    /// Sends a change of a pod of this node, after the objects that it references.
    /// For a pod that the node has and should not have any more, sends the removal.
    async fn send_pod(&mut self, change: &CacheChange) -> Result<(), Ended> {
        let is_on_node = |entry: &&Arc<CachedObject>| {
            let pod = entry.get::<Pod>();
            pod.and_then(|pod| pod.spec.as_ref()?.node_name.as_deref()) == Some(self.node.as_str())
        };
        let Some(entry) = change.new.as_ref().filter(is_on_node) else {
            let id =
                (AssignedKind::Pod, change.key.namespace().to_owned(), change.key.name.clone());
            if self.sent.contains(&id) {
                self.send_removal(AssignedKind::Pod, &change.key).await?;
                self.remove_unreferenced(change.key.namespace()).await?;
            }
            return Ok(());
        };
        let needed = {
            let cache = self.source.view.read();
            entry
                .get::<Pod>()
                .map(|pod| referenced_entries(&cache, pod, self.serves))
                .unwrap_or_default()
        };
        for (id, (kind, entry)) in needed {
            if !self.sent.contains(&id) {
                self.send_object(kind, &entry).await?;
            }
        }
        self.send_object(AssignedKind::Pod, entry).await
    }

    /// Removes the objects that no pod of this node references any more, so that the node does not
    /// see their later changes.
    async fn remove_unreferenced(&mut self, namespace: &str) -> Result<(), Ended> {
        let used: BTreeSet<AssignedObjectId> = {
            let cache = self.source.view.read();
            // Claims of any namespace have volumes.
            let pods = cache.pods_on(&self.node);
            let referenced =
                pods.flat_map(|pod| referenced_entries(&cache, pod, self.serves).into_keys());
            let kept = volumes_on(&cache, &self.node).into_iter();
            let kept = kept.map(|key| (AssignedKind::Volume, String::new(), key.name));
            referenced.chain(kept).collect()
        };
        let is_unused = |id: &&AssignedObjectId| match id.0 {
            AssignedKind::ConfigMap | AssignedKind::Claim => {
                id.1 == namespace && !used.contains(*id)
            }
            // The Secrets of a volume may be in another namespace.
            AssignedKind::Volume | AssignedKind::Secret => !used.contains(*id),
            _ => false,
        };
        let unused: Vec<_> = self.sent.iter().filter(is_unused).cloned().collect();
        for (kind, namespace, name) in unused {
            let namespace = Some(namespace.as_str()).filter(|namespace| !namespace.is_empty());
            self.send_removal(kind, &Key::new(resource_of(kind), namespace, &name)).await?;
        }
        Ok(())
    }

    /// Whether a pod of this node references the object, or the node has to keep the volume.
    fn is_needed(&self, (kind, namespace, name): &AssignedObjectId) -> bool {
        let cache = self.source.view.read();
        match kind {
            AssignedKind::Claim => return is_claim_used_on(&cache, &self.node, namespace, name),
            AssignedKind::Volume => return is_needed_on(&cache, &self.node, name),
            AssignedKind::Driver => return true,
            AssignedKind::Attachment => {
                let attachment = cache.get::<VolumeAttachment>(None, name);
                return attachment.is_some_and(|one| one.spec.node_name == self.node);
            }
            AssignedKind::Secret
                if self.serves.csi
                    && csi::is_secret_needed(&cache, &self.node, namespace, name) =>
            {
                return true;
            }
            _ => {}
        }
        let is_it = |reference: &PodReference| {
            reference.name == *name && AssignedKind::of(reference.resource) == Some(*kind)
        };
        cache
            .pods_on(&self.node)
            .filter(|pod| namespace_and_name(pod).0 == namespace)
            .any(|pod| pod_references::of_pod(pod).iter().any(is_it))
    }

    /// Sends what the node needs of the cluster's records: managers, nodes, its role and the gossip
    /// keys.
    async fn send_records(&mut self) -> Result<(), Ended> {
        // Read the keys before the records, so that the records are at least as new: a removed node
        // must not get a new key.
        let keys = self.source.gossip_keys.borrow_and_update().clone();
        let records = self.source.node_records.borrow_and_update().clone();
        let ca_bundle = self.source.ca_bundle.borrow_and_update().clone();
        let role = self.own_record(&records)?.map(|record| record.role);
        let node_count = u32::try_from(records.len()).unwrap_or(u32::MAX);
        self.records_from = Instant::now() + PAUSE_PER_NODE * node_count;
        self.has_unsent_records = false;
        self.send(AssignmentEvent::Managers { managers: manager_addresses(&records), ca_bundle })
            .await?;
        let known_node = |r: &NodeRecord| KnownNode { name: r.name.clone(), node_id: r.node_id };
        let nodes = records.iter().map(known_node).collect();
        self.send(AssignmentEvent::Nodes { nodes, tunnel: tunnel_peers(&records) }).await?;
        // Without a role, this function is called again when the node records change.
        let Some(role) = role else { return Ok(()) };
        self.send(AssignmentEvent::Role { role }).await?;
        match keys {
            Some(keys) => self.send(AssignmentEvent::Gossip { keys: keys.decryption_keys() }).await,
            None => Ok(()),
        }
    }

    /// The node's own record among these, which are sorted by name. `None` if this manager lags
    /// behind. Ends the stream if the node was removed.
    fn own_record<'r>(
        &mut self,
        records: &'r [NodeRecord],
    ) -> Result<Option<&'r NodeRecord>, Ended> {
        let position = records.binary_search_by(|record| record.name.as_str().cmp(&self.node));
        let record = position.ok().map(|position| &records[position]);
        let record = record.filter(|record| record.node_id == self.node_id);
        let is_removed = record.is_none() && self.has_seen_record;
        self.has_seen_record |= record.is_some();
        if is_removed { Err(Ended) } else { Ok(record) }
    }

    /// Sends the changes of the DNS records since the last ones that the node has received.
    async fn send_dns_changes(&mut self) -> Result<(), Ended> {
        let Some(domain) = &mut self.source.domain else { return Ok(()) };
        let Some(records) = domain.borrow_and_update().clone() else { return Ok(()) };
        let changes = records.since(self.dns_records.as_deref());
        let mut changes: Vec<_> = changes.into_iter().map(AssignmentEvent::DnsChange).collect();
        if self.dns_records.replace(records).is_none() && self.decompresses {
            changes = self.source.shared.dns_records.compress(changes);
        }
        for change in changes {
            self.send(change).await?;
        }
        Ok(())
    }

    /// Sends an object that was created or changed.
    async fn send_object(
        &mut self,
        kind: AssignedKind,
        entry: &Arc<CachedObject>,
    ) -> Result<(), Ended> {
        if matches!(kind, AssignedKind::Claim | AssignedKind::Volume) && !self.serves.volumes {
            return Ok(());
        }
        if kind == AssignedKind::Namespace && !self.serves.traffic {
            return Ok(());
        }
        if matches!(kind, AssignedKind::Driver | AssignedKind::Attachment) && !self.serves.csi {
            return Ok(());
        }
        let meta = entry.meta();
        if !self.serves.csi && entry.get::<Pod>().is_some_and(|pod| has_volume_devices(pod)) {
            tracing::warn!(
                node = self.node,
                pod = meta.name,
                "a pod waits, because its node's version would ignore its volumeDevices"
            );
            return Ok(());
        }
        let is_in_network = || meta.annotations.contains_key(ANNOTATION_ATTACHMENTS);
        if kind == AssignedKind::Pod && !self.serves.networks && is_in_network() {
            tracing::warn!(
                node = self.node,
                pod = meta.name,
                "a pod waits, because its node's version cannot connect it to its networks"
            );
            return Ok(());
        }
        let handler = || meta.annotations.get(ANNOTATION_RUNTIME_HANDLER).map(String::as_str);
        let needs_sandbox = || handler().is_some_and(|handler| !HANDLERS.contains(&handler));
        if kind == AssignedKind::Pod && !self.serves.traffic && needs_sandbox() {
            tracing::warn!(
                node = self.node,
                pod = meta.name,
                "a pod waits, because its node's version would ignore its RuntimeClass"
            );
            return Ok(());
        }
        let Some(event) = put_event(kind, entry, &self.node, self.serves) else {
            return Ok(());
        };
        if kind == AssignedKind::Pod {
            self.policies.set_pod(entry);
            self.send_policies().await?;
        }
        if !kind.is_for_all_nodes() {
            self.sent.insert((kind, meta.namespace.clone().unwrap_or_default(), meta.name.clone()));
        }
        self.send(event).await
    }

    async fn send_removal(&mut self, kind: AssignedKind, key: &Key) -> Result<(), Ended> {
        self.policies.remove(key);
        self.sent.remove(&(kind, key.namespace().to_owned(), key.name.clone()));
        self.send(AssignmentEvent::Gone {
            kind,
            namespace: key.namespace.clone(),
            name: key.name.clone(),
        })
        .await
    }
}

/// Returns when the domain's records change; never without a domain.
async fn changed(domain: &mut Option<watch::Receiver<LatestDnsRecords>>) -> Result<(), Ended> {
    match domain {
        Some(domain) => domain.changed().await.map_err(|_| Ended),
        None => std::future::pending().await,
    }
}

/// Referenced objects by their id.
type Referenced = BTreeMap<AssignedObjectId, (AssignedKind, Arc<CachedObject>)>;

/// The ConfigMaps, Secrets and claims that a pod references, and the volumes of the claims with
/// their Secrets, as far as they exist.
fn referenced_entries(
    cache: &pontoon_cache::Cache,
    pod: &Pod,
    serves: ServedFeatures,
) -> Referenced {
    let namespace = namespace_and_name(pod).0;
    let entry = |PodReference { resource, name, .. }: PodReference| {
        let kind = AssignedKind::of(resource)?;
        let found = cache.entry(&Key::new(resource, Some(namespace), &name))?.clone();
        Some(((kind, namespace.to_owned(), name), (kind, found)))
    };
    let references = pod_references::of_pod(pod).into_iter();
    let mut found: Referenced = references.filter_map(entry).collect();
    let volume = |(_, claim): &(AssignedKind, Arc<CachedObject>)| {
        let name = volume_name(claim.get::<PersistentVolumeClaim>()?)?;
        let volume = cache.entry(&Key::new(resource::PERSISTENT_VOLUMES, None, name))?.clone();
        Some((
            (AssignedKind::Volume, String::new(), name.to_owned()),
            (AssignedKind::Volume, volume),
        ))
    };
    let volumes: Vec<_> = found.values().filter_map(volume).collect();
    found.extend(volumes);

    let claims = found.values().filter_map(|(_, entry)| entry.get::<PersistentVolumeClaim>());
    let secrets = claims.filter(|_| serves.csi).flat_map(|claim| csi::secrets_of(cache, claim));
    for key in Vec::from_iter(secrets) {
        let secret = cache.entry(&key).map(|entry| (AssignedKind::Secret, entry.clone()));
        found.extend(secret.map(|secret| (secret_id(&key), secret)));
    }
    found
}

fn secret_id(key: &Key) -> AssignedObjectId {
    (AssignedKind::Secret, key.namespace().to_owned(), key.name.clone())
}

/// The resource of a referenced object.
fn resource_of(kind: AssignedKind) -> &'static Resource {
    match kind {
        AssignedKind::Secret => resource::SECRETS,
        AssignedKind::Claim => resource::PERSISTENT_VOLUME_CLAIMS,
        AssignedKind::Volume => resource::PERSISTENT_VOLUMES,
        _ => resource::CONFIG_MAPS,
    }
}

fn namespace_and_name(pod: &Pod) -> (&str, &str) {
    let meta = &pod.metadata;
    (meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests;
