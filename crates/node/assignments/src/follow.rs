//! The node's side of the assignment stream: builds the desired state that the agent reconciles.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ConfigMap, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_agent_state::{Assignments, ObjectKey, ObjectMap};
use pontoon_cluster::gossip_keys::GossipKey;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::known_nodes::{KnownNode, ManagerAddress};
use pontoon_cluster::records::CaBundle;
use pontoon_codec::Codec;
use pontoon_model::tunnel::TunnelPeers;
use pontoon_routes::gateway::Served;
use serde_json::value::RawValue;
use tokio::sync::watch;

use crate::digests::{BucketDigests, ReceivedDigests};
use crate::endpoint_changes::{EndpointChange, MissedChange};
use crate::{AssignedKind, AssignmentEvent, NodeListChange};

/// Applies events and publishes the resulting [`Assignments`].
pub struct AssignmentReceiver {
    /// The name of this node.
    this_node: String,
    assignments: watch::Sender<Arc<Assignments>>,
    digests: ReceivedDigests,
    /// `None` in the middle of a batch of changes.
    dns_digest: Option<u64>,
    /// The newest revision of the pods that were removed since the last full list.
    removed_revision: u64,
    has_missed_change: bool,
    /// The full list that is being received, between `Begin` and `Complete`.
    incoming: Option<(Assignments, ReceivedDigests)>,
}

/// An event that is not for the agent: about the node or the cluster rather than an object. For the
/// variants see [`AssignmentEvent`].
pub enum NodeUpdate {
    Managers(Vec<ManagerAddress>, Option<CaBundle>),
    Nodes(Vec<KnownNode>),
    NodesChanged { put: Vec<KnownNode>, gone: Vec<String> },
    Role(NodeRole),
    Gossip(Vec<GossipKey>),
    DnsChange(Arc<RawValue>),
    Current,
}

impl AssignmentReceiver {
    /// A receiver that starts with the state cached on disk.
    #[must_use]
    pub fn new(this_node: &str, cached: Assignments) -> Self {
        let (assignments, _) = watch::channel(Arc::new(cached));
        Self {
            this_node: this_node.to_owned(),
            assignments,
            digests: ReceivedDigests::default(),
            dns_digest: None,
            removed_revision: 0,
            has_missed_change: false,
            incoming: None,
        }
    }

    /// The newest desired state. At first it is the cached one, which is not marked complete.
    #[must_use]
    pub fn assignments(&self) -> watch::Receiver<Arc<Assignments>> {
        self.assignments.subscribe()
    }

    /// What the node has, for the request of its next stream.
    #[must_use]
    pub fn digests(&self) -> BucketDigests {
        self.digests.sums()
    }

    /// The digest of the node's [DNS records](crate::dns), for the request of its next stream.
    #[must_use]
    pub fn dns_digest(&self) -> Option<u64> {
        self.dns_digest
    }

    /// The newest revision of this node's pods, for the [request](crate::freshness) of its next
    /// stream.
    #[must_use]
    pub fn pods_revision(&self) -> u64 {
        let all = self.assignments.borrow();
        let revisions = all.pods.values().map(|pod| revision_of(&pod.metadata));
        revisions.fold(self.removed_revision, u64::max)
    }

    /// Whether a change didn't follow from the node's state. Only a new stream repairs that.
    #[must_use]
    pub fn has_missed_change(&self) -> bool {
        self.has_missed_change
    }

    /// Drops an incomplete list: the stream broke off, and the next one starts with a full list.
    pub fn discard_incomplete_list(&mut self) {
        self.incoming = None;
        self.has_missed_change = false;
    }

    /// Applies one event. Returns what is not for the agent.
    pub fn apply(&mut self, event: AssignmentEvent) -> Option<NodeUpdate> {
        match event {
            AssignmentEvent::Begin => {
                let tunnel = Arc::clone(&self.assignments.borrow().tunnel);
                let empty = Assignments { tunnel, ..Assignments::default() };
                self.incoming = Some((empty, ReceivedDigests::default()));
            }
            AssignmentEvent::Kept(buckets) => self.keep(&buckets),
            AssignmentEvent::Complete => {
                if let Some((mut complete, digests)) = self.incoming.take() {
                    self.digests = digests;
                    self.removed_revision = 0;
                    complete.complete = true;
                    self.assignments.send_replace(Arc::new(complete));
                }
            }
            AssignmentEvent::Put { kind, object } => {
                let mut key = None;
                self.change(|all, this_node| key = put(all, this_node, kind, &object));
                self.digests_mut().set(kind, key?, Some(&object));
            }
            AssignmentEvent::PutPod(pod) => {
                self.change(|all, _| drop(insert(&mut all.pods, pod.get::<Pod>().cloned())));
            }
            AssignmentEvent::Endpoints(change) => self.change_endpoints(&change),
            AssignmentEvent::Gone { kind, namespace, name } => {
                let key = (namespace.unwrap_or_default(), name);
                if kind == AssignedKind::Pod {
                    self.note_removed_pod(&key);
                }
                self.change(|all, this_node| remove(all, this_node, kind, &key));
                self.digests_mut().set(kind, key, None);
            }
            AssignmentEvent::ServesIngress(serves) => self.change(|all, _| {
                all.serves_ingress = serves;
                if !serves {
                    all.ingress_secrets.clear();
                }
            }),
            AssignmentEvent::Policy(change) => self.change(|all, _| all.policies.apply(change)),
            AssignmentEvent::Managers { managers, ca_bundle } => {
                return Some(NodeUpdate::Managers(managers, ca_bundle));
            }
            AssignmentEvent::Nodes { nodes, tunnel } => {
                // A manager that has just started may not have read the nodes' records yet.
                if !nodes.is_empty() {
                    self.set_tunnel(tunnel);
                }
                return Some(NodeUpdate::Nodes(nodes));
            }
            AssignmentEvent::NodesChanged(change) => return Some(self.change_nodes(change)),
            AssignmentEvent::Encoded(json) => return self.apply(serde_json::from_str(&json).ok()?),
            AssignmentEvent::Role { role } => return Some(NodeUpdate::Role(role)),
            AssignmentEvent::Gossip { keys } => return Some(NodeUpdate::Gossip(keys)),
            AssignmentEvent::DnsChange(change) => {
                self.dns_digest = None;
                return Some(NodeUpdate::DnsChange(change));
            }
            AssignmentEvent::DnsDigest(digest) => self.dns_digest = Some(digest),
            AssignmentEvent::Current => return Some(NodeUpdate::Current),
            // The reader of the stream decompresses events, and they do not nest.
            AssignmentEvent::Ping | AssignmentEvent::Compressed(_) => {}
        }
        None
    }

    fn change_endpoints(&mut self, change: &EndpointChange) {
        let key = change.key();
        // A slice is missing if it was deleted before the full list. Its removal follows.
        let Some(old) = self.assignments.borrow().slices.get(&key).cloned() else { return };
        match change.apply(&old) {
            Ok(Some(new)) => {
                self.change(|all, _| drop(all.slices.insert(key.clone(), Arc::new(new))));
                self.digests_mut().set_digest(AssignedKind::Slice, key, Some(change.digest));
            }
            Ok(None) => {}
            Err(MissedChange) => {
                tracing::warn!(slice = ?key, "missed a change of endpoints; listing them again");
                self.has_missed_change = true;
            }
        }
    }

    fn note_removed_pod(&mut self, key: &ObjectKey) {
        let revision =
            self.assignments.borrow().pods.get(key).map(|pod| revision_of(&pod.metadata));
        self.removed_revision = self.removed_revision.max(revision.unwrap_or_default());
    }

    /// Takes buckets over into the incomplete list. Its maps then share their unchanged parts with
    /// the published maps, so that readers compare only the rest.
    fn keep(&mut self, buckets: &[u8]) {
        let Some((incoming, digests)) = &mut self.incoming else { return };
        let published = self.assignments.borrow().clone();
        incoming.nodes = published.nodes.clone();
        incoming.services = published.services.clone();
        incoming.slices = published.slices.clone();

        *digests = self.digests.clone();
        for (kind, key) in digests.keep(buckets) {
            remove(incoming, &self.this_node, kind, &key);
        }
    }

    fn change_nodes(&mut self, NodeListChange { put, gone, tunnel }: NodeListChange) -> NodeUpdate {
        if !tunnel.is_empty() {
            self.change(|all, _| {
                let peers = Arc::make_mut(&mut all.tunnel);
                for (name, peer) in tunnel {
                    match peer {
                        Some(peer) => peers.insert(name, peer),
                        None => peers.remove(&name),
                    };
                }
            });
        }
        NodeUpdate::NodesChanged { put, gone }
    }

    fn set_tunnel(&mut self, peers: TunnelPeers) {
        let is_same = match &self.incoming {
            Some((incoming, _)) => *incoming.tunnel == peers,
            None => *self.assignments.borrow().tunnel == peers,
        };
        if !is_same {
            self.change(|all, _| all.tunnel = Arc::new(peers));
        }
    }

    /// The digests of the assignments that [`Self::change`] changes.
    fn digests_mut(&mut self) -> &mut ReceivedDigests {
        self.incoming.as_mut().map_or(&mut self.digests, |(_, digests)| digests)
    }

    /// Changes the incomplete list if there is one, otherwise the published assignments. `change`
    /// also gets the name of this node.
    fn change(&mut self, change: impl FnOnce(&mut Assignments, &str)) {
        let this_node = self.this_node.as_str();
        match &mut self.incoming {
            Some((incoming, _)) => change(incoming, this_node),
            // Copies only what changes, and only while a reader still holds the old value.
            None => self.assignments.send_modify(|all| change(Arc::make_mut(all), this_node)),
        }
    }
}

/// The resource version; 0 if there is none.
pub(crate) fn revision_of(meta: &ObjectMeta) -> u64 {
    meta.resource_version.as_ref().and_then(|version| version.parse().ok()).unwrap_or_default()
}

/// Adds or replaces an object. Returns its key, if the object is valid and kept in a map.
fn put(
    all: &mut Assignments,
    this_node: &str,
    kind: AssignedKind,
    raw: &RawValue,
) -> Option<ObjectKey> {
    match kind {
        AssignedKind::Pod => insert(&mut all.pods, read::<Pod>(raw)),
        AssignedKind::ConfigMap => insert(&mut all.config_maps, read::<ConfigMap>(raw)),
        AssignedKind::Secret => insert(&mut all.secrets, read::<Secret>(raw)),
        AssignedKind::Service => insert(&mut all.services, read::<Service>(raw)),
        AssignedKind::Slice => insert(&mut all.slices, read::<EndpointSlice>(raw)),
        AssignedKind::Claim => insert(&mut all.claims, read::<PersistentVolumeClaim>(raw)),
        AssignedKind::Volume => insert(&mut all.volumes, read::<PersistentVolume>(raw)),
        AssignedKind::Driver => insert(&mut all.csi_drivers, read(raw)),
        AssignedKind::Attachment => insert(&mut all.attachments, read(raw)),
        AssignedKind::Pair => insert(&mut all.pairs, shared(serde_json::from_str(raw.get()))),
        AssignedKind::Namespace => {
            all.system = read(raw);
            None
        }
        AssignedKind::Ingress => insert(&mut all.ingresses, read(raw)),
        AssignedKind::IngressSecret => insert(&mut all.ingress_secrets, read(raw)),
        AssignedKind::Gateway => {
            let served = shared::<Served>(serde_json::from_str(raw.get()))?;
            let key = served.key();
            all.gateways.insert(key.clone(), served);
            Some(key)
        }
        AssignedKind::Node => {
            let object = read::<Node>(raw)?;
            let name = object.metadata.name.clone().unwrap_or_default();
            if name == this_node {
                all.node = Some(object.clone());
            }
            all.nodes.insert(name.clone(), object);
            Some((String::new(), name))
        }
    }
}

fn insert<K>(map: &mut ObjectMap<K>, object: Option<Arc<K>>) -> Option<ObjectKey>
where
    K: k8s_openapi::Metadata<Ty = ObjectMeta>,
{
    let object = object?;
    let meta = object.metadata();
    let key = (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default());
    map.insert(key.clone(), object);
    Some(key)
}

fn read<K: Codec>(raw: &RawValue) -> Option<Arc<K>> {
    shared(K::from_json_text(raw.get()))
}

/// Shares a decoded object, or logs why there is none.
fn shared<K>(decoded: serde_json::Result<K>) -> Option<Arc<K>> {
    decoded
        .map(Arc::new)
        .inspect_err(
            |error| tracing::warn!(%error, "skipped an assigned object that cannot be decoded"),
        )
        .ok()
}

/// Removes an object by its namespace and name.
fn remove(all: &mut Assignments, this_node: &str, kind: AssignedKind, key: &(String, String)) {
    match kind {
        AssignedKind::Pod => drop(all.pods.remove(key)),
        AssignedKind::ConfigMap => drop(all.config_maps.remove(key)),
        AssignedKind::Secret => drop(all.secrets.remove(key)),
        AssignedKind::Service => drop(all.services.remove(key)),
        AssignedKind::Slice => drop(all.slices.remove(key)),
        AssignedKind::Claim => drop(all.claims.remove(key)),
        AssignedKind::Volume => drop(all.volumes.remove(key)),
        AssignedKind::Driver => drop(all.csi_drivers.remove(key)),
        AssignedKind::Attachment => drop(all.attachments.remove(key)),
        AssignedKind::Pair => drop(all.pairs.remove(key)),
        AssignedKind::Namespace => all.system = None,
        AssignedKind::Ingress => drop(all.ingresses.remove(key)),
        AssignedKind::IngressSecret => drop(all.ingress_secrets.remove(key)),
        AssignedKind::Gateway => drop(all.gateways.remove(key)),
        AssignedKind::Node => {
            let (_, name) = key;
            if name == this_node {
                all.node = None;
            }
            all.nodes.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> AssignmentEvent {
        let text = format!(r#"{{"metadata":{{"namespace":"d","name":"{name}"}}}}"#);
        AssignmentEvent::Put {
            kind: AssignedKind::Service,
            object: RawValue::from_string(text).unwrap().into(),
        }
    }

    fn names(receiver: &AssignmentReceiver) -> Vec<String> {
        let all = receiver.assignments.borrow();
        all.services.keys().map(|(_, name)| name.clone()).collect()
    }

    #[test]
    fn a_list_has_no_effect_before_it_is_complete() {
        let mut receiver = AssignmentReceiver::new("n", Assignments::default());
        receiver.apply(AssignmentEvent::Begin);
        receiver.apply(service("a"));
        assert!(!receiver.assignments.borrow().complete);
        assert_eq!(names(&receiver), Vec::<String>::new());
        receiver.apply(AssignmentEvent::Complete);
        assert!(receiver.assignments.borrow().complete);
        assert_eq!(names(&receiver), ["a"]);
    }

    #[test]
    fn the_revision_of_the_pods_includes_a_removed_pod() {
        let mut receiver = AssignmentReceiver::new("n", Assignments::default());
        for (name, revision) in [("old", 3), ("new", 7)] {
            let text =
                format!(r#"{{"metadata":{{"name":"{name}","resourceVersion":"{revision}"}}}}"#);
            let object = RawValue::from_string(text).unwrap().into();
            receiver.apply(AssignmentEvent::Put { kind: AssignedKind::Pod, object });
        }
        assert_eq!(receiver.pods_revision(), 7);
        let name = "new".to_owned();
        receiver.apply(AssignmentEvent::Gone { kind: AssignedKind::Pod, namespace: None, name });
        assert_eq!(receiver.pods_revision(), 7);
    }

    #[test]
    fn a_gap_in_the_changes_of_endpoints_needs_a_new_stream() {
        let mut receiver = AssignmentReceiver::new("n", Assignments::default());
        let slice = r#"{"metadata":{"name":"s","resourceVersion":"3"},"addressType":"IPv4"}"#;
        let object = RawValue::from_string(slice.to_owned()).unwrap().into();
        receiver.apply(AssignmentEvent::Put { kind: AssignedKind::Slice, object });

        for (from, is_missed) in [(2, false), (3, false), (5, true)] {
            let change = serde_json::json!({"endpoints": {
                "namespace": "", "name": "s", "from": from, "to": from + 1, "digest": 1, "parts": [],
            }});
            receiver.apply(serde_json::from_str(&change.to_string()).unwrap());
            assert_eq!(receiver.has_missed_change(), is_missed, "from {from}");
        }
        receiver.discard_incomplete_list();
        assert!(!receiver.has_missed_change());
    }

    #[test]
    fn a_second_list_replaces_the_first_at_once() {
        let mut receiver = AssignmentReceiver::new("n", Assignments::default());
        for event in [AssignmentEvent::Begin, service("a"), service("b"), AssignmentEvent::Complete]
        {
            receiver.apply(event);
        }
        receiver.apply(AssignmentEvent::Gone {
            kind: AssignedKind::Service,
            namespace: Some("d".into()),
            name: "a".into(),
        });
        assert_eq!(names(&receiver), ["b"]);
        receiver.apply(AssignmentEvent::Begin);
        receiver.discard_incomplete_list();
        assert_eq!(names(&receiver), ["b"], "an interrupted list changes nothing");
        for event in [AssignmentEvent::Begin, service("c")] {
            receiver.apply(event);
        }
        assert_eq!(names(&receiver), ["b"]);
        receiver.apply(AssignmentEvent::Complete);
        assert_eq!(names(&receiver), ["c"]);
    }
}
