//! The changes of the watch cache that a node may need. Each node gets those of its own pods and of
//! its Node object, so that a change of a pod costs the same however many nodes there are.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use parking_lot::Mutex;
use pontoon_cache::{Cache, CacheChange, CachedObject};
use pontoon_controllers::{gateway_routes, ingress};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::node_paths::current_offer;
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource::{self, Resource};
use tokio::sync::{broadcast, mpsc};

/// Changes buffered for a slow node, of its own objects and of shared ones. One that falls further
/// behind must list everything again.
const OWN_BUFFERED: usize = 1024;
const SHARED_BUFFERED: usize = 4096;

/// The resources whose objects several nodes may need. A change of any other must not wake the
/// streams of all nodes.
pub const SHARED_RESOURCES: [&Resource; 9] = [
    resource::CSI_DRIVERS,
    resource::INGRESSES,
    resource::INGRESS_CLASSES,
    resource::SERVICES,
    resource::ENDPOINT_SLICES,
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
    /// How many changes of [`LISTED_FOR_ALL`] were sent to `shared`.
    shared_count: AtomicU64,
}

/// The changes that one node may need.
pub struct NodeChanges {
    node: String,
    /// Changes of the node's pods, its VolumeAttachments and its Node object.
    own: mpsc::Receiver<Arc<CacheChange>>,
    /// Changes of objects that several nodes may need.
    shared: broadcast::Receiver<Arc<CacheChange>>,
}

/// The receiver was too slow, and changes were lost.
#[derive(Debug)]
pub struct Lagged;

impl NodeChanges {
    /// The next change. Cancel safe.
    ///
    /// # Errors
    /// When changes were lost. Subscribe again, and then read the whole cache.
    pub async fn next(&mut self) -> Result<Arc<CacheChange>, Lagged> {
        loop {
            let change = tokio::select! {
                own = self.own.recv() => return own.ok_or(Lagged),
                shared = self.shared.recv() => shared.map_err(|_| Lagged)?,
            };
            // It comes with the node's own changes. In two channels, an older state could be last.
            let is_own = change.key.is(resource::NODES) && change.key.name == self.node;
            if !is_own {
                return Ok(change);
            }
        }
    }
}

impl Default for NodeSenders {
    fn default() -> Self {
        let shared = broadcast::Sender::new(SHARED_BUFFERED);
        Self { own: Mutex::default(), shared, shared_count: AtomicU64::new(0) }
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
        NodeChanges { node: node.to_owned(), own, shared }
    }

    pub(super) fn shared_count(&self) -> u64 {
        self.shared_count.load(Ordering::SeqCst)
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
                self.shared_count.fetch_add(1, Ordering::SeqCst);
            }
            // Fails without subscribers, which is not an error.
            drop(self.shared.send(Arc::clone(change)));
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

/// The node that a pod is bound to.
fn node_of(pod: &CachedObject) -> Option<&str> {
    let node = pod.get::<Pod>()?.spec.as_ref()?.node_name.as_deref();
    node.filter(|node| !node.is_empty())
}

/// Whether a Node was created or deleted, or something has changed that other nodes use: its
/// UID, its addresses, its pod range, its boot ID, its offer of paths, or whether it is lost. Most
/// changes are only heartbeats, and each would go to all nodes.
fn concerns_other_nodes(change: &CacheChange) -> bool {
    let (Some(old), Some(new)) = (&change.old, &change.new) else { return true };
    let [old, new] = [old, new].map(|entry| {
        let node = entry.get::<Node>()?;
        let (spec, status) = (node.spec.as_ref(), node.status.as_ref());
        let boot_id = status.and_then(|status| Some(&status.node_info.as_ref()?.boot_id));
        let endpoint = status.map(|status| (&status.addresses, &status.daemon_endpoints));
        let ranges = spec.map(|spec| (&spec.pod_cidr, &spec.pod_cidrs));
        let offer = current_offer(node);
        Some((&node.metadata.uid, ranges, endpoint, boot_id, offer, node.is_recorded_lost()))
    });
    old != new
}

#[cfg(test)]
mod tests {
    use pontoon_cache::ClusterSettings;
    use pontoon_model::object::Object;
    use serde_json::{Value, json};

    use super::*;

    /// A watch cache whose changes are sent to nodes.
    struct NodeChangesFixture {
        cache: Cache,
        senders: NodeSenders,
        revision: u64,
    }

    impl NodeChangesFixture {
        fn put(&mut self, resource: &'static Resource, name: &str, mut body: Value) {
            self.revision += 1;
            body["metadata"] = json!({"name": name, "namespace": "n", "uid": name});
            let object = Object::from_value(resource, body, self.revision).unwrap();
            let change = self.cache.apply(resource, Some("n"), name, Some(object)).unwrap();
            self.senders.send(&Arc::new(change.unwrap()), &self.cache);
        }

        fn bind(&mut self, pod: &str, node: &str) {
            self.put(resource::PODS, pod, json!({"spec": {"containers": [], "nodeName": node}}));
        }
    }

    fn fixture() -> NodeChangesFixture {
        let cache = Cache::new(ClusterSettings::default());
        NodeChangesFixture { cache, senders: NodeSenders::default(), revision: 0 }
    }

    /// The names of the changed objects since the last call.
    async fn received(changes: &mut NodeChanges) -> Vec<String> {
        let mut names = Vec::new();
        while !changes.own.is_empty() || !changes.shared.is_empty() {
            // Nothing comes after a change that is skipped.
            let next = tokio::time::timeout(std::time::Duration::from_millis(1), changes.next());
            names.extend(next.await.map(|change| change.unwrap().key.name.clone()));
        }
        names.sort();
        names
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_get_their_own_pods_and_shared_objects() {
        let mut fixture = fixture();
        let [mut a, mut b] = ["a", "b"].map(|node| fixture.senders.subscribe(node));
        fixture.bind("p1", "a");
        fixture.bind("p2", "b");
        fixture.bind("pending", "");
        fixture.put(resource::SERVICES, "s", json!({}));
        fixture.put(resource::DEPLOYMENTS, "d", json!({}));
        assert_eq!(received(&mut a).await, ["p1", "s"]);
        assert_eq!(received(&mut b).await, ["p2", "s"]);
        // Another pod with the name of a deleted one: both nodes must know.
        fixture.bind("p1", "b");
        for changes in [&mut a, &mut b] {
            assert_eq!(received(changes).await, ["p1"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_go_only_to_their_node() {
        let mut fixture = fixture();
        let [mut a, mut b] = ["a", "b"].map(|node| fixture.senders.subscribe(node));
        let node = |range: &str, heartbeat: &str| {
            let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat});
            json!({"spec": {"podCIDR": range}, "status": {"conditions": [ready]}})
        };
        for (range, second, is_heartbeat) in
            [("10.0.1.0/24", 1, false), ("10.0.1.0/24", 2, true), ("10.0.2.0/24", 2, false)]
        {
            fixture.put(resource::NODES, "a", node(range, &format!("2026-01-01T00:00:0{second}Z")));
            assert_eq!(received(&mut a).await, ["a"], "once");
            assert_eq!(received(&mut b).await.is_empty(), is_heartbeat);
        }
        let lost = json!({"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"});
        let lost = json!({"spec": {"podCIDR": "10.0.2.0/24"}, "status": {"conditions": [lost]}});
        fixture.put(resource::NODES, "a", lost);
        assert_eq!(received(&mut b).await, ["a"], "all nodes must know that it is lost");
    }

    #[tokio::test]
    async fn a_node_that_is_too_slow_must_list_again() {
        let mut fixture = fixture();
        let mut slow = fixture.senders.subscribe("a");
        let count = OWN_BUFFERED + 1;
        (0..count).for_each(|number| fixture.bind(&number.to_string(), "a"));
        for _ in 0..OWN_BUFFERED {
            slow.next().await.unwrap();
        }
        assert!(slow.next().await.is_err());
        let mut again = fixture.senders.subscribe("a");
        fixture.bind("last", "a");
        assert_eq!(again.next().await.unwrap().key.name, "last");
    }
}
