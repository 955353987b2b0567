//! The cluster's own records in the replicated store: one for the whole cluster, with the CA, join
//! tokens, gossip keys and address ranges, and one per node. They decide who is a member of the
//! cluster; API objects do not.

mod addresses;
mod ca_rotation;
mod certificates;
mod follow;
mod pod_range;
mod protocol;
mod proxy_cas;
mod token_keys;
mod token_times;
mod tokens;
mod tombstone;
mod tunnel;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bytes::Bytes;
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use pontoon_store::{Compare, Put, Range, Read, Store, StoreRole, Txn};
use serde::{Deserialize, Serialize};

pub use addresses::{AddressClaim, NodeEndpoint, address_key, address_taken, manager_addresses};
pub use ca_rotation::{CaBundle, no_rotation};
pub use follow::RecordSenders;
pub use proxy_cas::{PROXY_CLIENT, ProxyCas};
pub use token_times::TokenTimes;
pub use tokens::TokenRequest;
pub use tombstone::{put_tombstone, tombstone_key};
pub use tunnel::{TunnelRecord, tunnel_peers};

use crate::gossip_keys::{GossipKey, GossipKeys};
use crate::identity::NodeRole;
use crate::identity::ca::CertificateAuthority;
use crate::identity::certificate::CertifiedPeer;
use crate::identity::token::JoinToken;
use crate::known_nodes::ManagerAddress;
use crate::ports::{ClusterPorts, Ports};
use crate::rpc::RpcError;

/// Prefix of all of these records.
const PREFIX: &str = "/pontoon/";
/// The key of the [`ClusterRecord`].
pub const CLUSTER_KEY: &str = "/pontoon/cluster";
/// Prefix of the keys of [`NodeRecord`]s, which end in the node's name.
pub const NODES_PREFIX: &str = "/pontoon/nodes/";

/// The modification revision of a key that does not exist.
const ABSENT: u64 = 0;

/// The cluster's record, created by `pontoon init`.
#[derive(Clone, Serialize, Deserialize)]
pub struct ClusterRecord {
    pub id: String,
    #[serde(rename = "authority")]
    pub ca: CertificateAuthority,
    /// The former CA, while it is still accepted.
    #[serde(rename = "former_authority", default, skip_serializing_if = "Option::is_none")]
    pub former_ca: Option<FormerCa>,
    pub worker_token: JoinToken,
    pub manager_token: JoinToken,
    #[serde(default)]
    pub token_times: TokenTimes,
    pub gossip_keys: GossipKeys,
    /// The range of the pods' addresses.
    pub cluster_cidr: Ipv4Net,
    /// The range of the Services' cluster IPs.
    pub service_cidr: Ipv4Net,
    #[serde(default, skip_serializing_if = "ClusterPorts::are_default")]
    pub ports: ClusterPorts,
}

/// A CA that was replaced and is still accepted.
#[derive(Clone, Serialize, Deserialize)]
pub struct FormerCa {
    #[serde(rename = "authority")]
    pub ca: CertificateAuthority,
    /// The current CA's certificate, cross-signed by the former one (PEM).
    pub cross_signed_pem: String,
    /// When it was replaced, in seconds since the epoch.
    pub replaced: i64,
    /// Serial numbers of the administrators' certificates that it signed.
    #[serde(rename = "admins")]
    pub admin_serials: Vec<String>,
}

/// The record of a node that has joined. Removed by `leave` and `node rm`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub name: String,
    /// The node's id, which is in its certificate. Never reused.
    #[serde(rename = "member")]
    pub node_id: u64,
    /// The node's raft id while it is a manager. A new one each time it becomes a manager: the node
    /// has forgotten its old votes, so the log must not identify it with the old voter.
    #[serde(rename = "store")]
    pub raft_id: u64,
    /// The desired role. Differs from the role in the node's certificate during a promotion or
    /// demotion.
    pub role: NodeRole,
    /// A raft learner: a manager that replicates the state but has no vote until it is promoted
    /// again.
    #[serde(default)]
    pub learner: bool,
    /// The advertised address, which is unique in the cluster. To reach the node or to tell others
    /// where it is, choose one of [`Self::addresses`].
    pub address: IpAddr,
    /// If no device of the node has that as an IPv4 address, the node's address in the tunnel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<Ipv4Addr>,
    #[serde(default, skip_serializing_if = "Ports::are_default")]
    pub ports: Ports,
    /// Digest of the certificate request with which the node joined. A node that did not receive
    /// the response can repeat the request, and is recognized by this digest. Empty for the first
    /// manager, which has not joined.
    #[serde(rename = "request", default)]
    pub request_digest: String,
    /// `None` until the node has needed the tunnel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<TunnelRecord>,
}

impl NodeRecord {
    /// Whether the certificate identifies this node, and not an earlier node of the same name.
    #[must_use]
    pub fn matches_certificate(&self, peer: &CertifiedPeer) -> bool {
        self.name == peer.name && Some(self.node_id) == peer.node_id
    }

    /// Checks that the cluster of these nodes can do without this one as a manager.
    ///
    /// # Errors
    /// When the other voters would have no live quorum.
    pub fn check_demotion<'a>(
        &self,
        nodes: impl Iterator<Item = &'a Self>,
        is_alive: impl Fn(&Self) -> bool,
    ) -> Result<(), RpcError> {
        match self.is_voter() {
            true => {
                check_remaining_quorum(&self.name, nodes.filter(|node| node.is_voter()), is_alive)
            }
            false => Ok(()),
        }
    }

    /// Whether the node should have a vote in the raft group.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.role == NodeRole::Manager && !self.learner
    }
}

/// Access to the cluster's records. Every write is durable on a quorum when it returns.
#[derive(Clone)]
pub struct ClusterRecords {
    store: Store,
    decoded_nodes: Arc<Mutex<Vec<DecodedNode>>>,
}

/// A node's record, decoded from this revision of its key. With many nodes it would take too long
/// to decode all of them again for each that joins.
struct DecodedNode {
    key: Bytes,
    revision: u64,
    record: NodeRecord,
}

impl ClusterRecords {
    /// Access to the records in this store.
    #[must_use]
    pub fn new(store: Store) -> Self {
        // A full store must not keep nodes from joining, or certificates from being renewed.
        let store = store.with_allowance(pontoon_store::Allowance::Unlimited);
        Self { store, decoded_nodes: Arc::default() }
    }

    /// The protocol version that the managers have agreed on.
    #[must_use]
    pub fn protocol(&self) -> u32 {
        self.store.protocol()
    }

    /// Writes the cluster's record if there is none yet.
    ///
    /// # Errors
    /// When the store cannot be written, or the cluster exists.
    pub async fn create_cluster(&self, cluster: &ClusterRecord) -> Result<(), RpcError> {
        let key = Bytes::from_static(CLUSTER_KEY.as_bytes());
        let created = self.compare_and_swap(key, ABSENT, encode(cluster)).await?;
        created.then_some(()).ok_or_else(|| RpcError::conflict("the cluster already exists"))
    }

    /// The cluster's record.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn cluster(&self) -> Result<ClusterRecord, RpcError> {
        let found = self.get(CLUSTER_KEY.into(), Read::Linearizable).await?;
        let (cluster, _) =
            found.ok_or_else(|| RpcError::unavailable("the cluster is being created"))?;
        Ok(cluster)
    }

    /// The cluster's record in this manager's copy of the state, which may be behind.
    ///
    /// # Errors
    /// When there is none yet.
    pub async fn local_cluster(&self) -> Result<ClusterRecord, RpcError> {
        let found = self.get(CLUSTER_KEY.into(), Read::Local).await?;
        found.map(|(cluster, _)| cluster).ok_or_else(|| {
            RpcError::unavailable("this manager has no copy of the cluster's record yet")
        })
    }

    /// Makes a manager a worker if the remaining ones have a quorum. The write is conditional on
    /// the records of all managers, so that concurrent demotions cannot remove the last one.
    /// Returns the new record, or that of a node that is a worker already.
    ///
    /// # Errors
    /// When there is no such node, the remaining live managers have no quorum, or the store fails.
    pub async fn demote(
        &self,
        name: &str,
        is_alive: impl Fn(&NodeRecord) -> bool,
    ) -> Result<NodeRecord, RpcError> {
        loop {
            let nodes = self.nodes_with_revisions(Read::Linearizable).await?;
            let record = nodes.iter().find(|(node, _)| node.name == name);
            let mut demoted =
                record.map(|(node, _)| node.clone()).ok_or_else(|| no_such_node(name))?;
            if demoted.role == NodeRole::Worker {
                return Ok(demoted);
            }
            let managers: Vec<_> =
                nodes.iter().filter(|(node, _)| node.role == NodeRole::Manager).collect();
            demoted.check_demotion(managers.iter().map(|(node, _)| node), &is_alive)?;
            demoted.role = NodeRole::Worker;
            demoted.learner = false;
            let unchanged = |(node, revision): &&(NodeRecord, u64)| {
                Compare::unchanged(node_key(&node.name), *revision)
            };
            let txn = managers.iter().map(unchanged).fold(Txn::new(), Txn::when);
            let txn = txn.then(Put::new(node_key(name), encode(&demoted)));
            if self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded {
                return Ok(demoted);
            }
        }
    }

    /// Promotes a worker or a learner to a manager with this role in the raft group.
    /// `check_version` gets the protocol version that managers must support, and fails if the node
    /// does not support it. Returns the new record.
    ///
    /// # Errors
    /// When the node's version is too old, there is no such node, or the store fails.
    pub async fn promote(
        &self,
        name: &str,
        store_role: StoreRole,
        check_version: impl Fn(u32) -> Result<(), RpcError>,
    ) -> Result<NodeRecord, RpcError> {
        loop {
            let (required, version_precondition) = self.required_protocol().await?;
            check_version(required)?;
            let found = self.get::<NodeRecord>(node_key(name), Read::Linearizable).await?;
            let (mut node, revision) = found.ok_or_else(|| no_such_node(name))?;
            if node.is_behind_nat() {
                return Err(RpcError::conflict(format!(
                    "{name} is behind NAT, and all nodes must reach a manager without the tunnel"
                )));
            }
            if node.role != NodeRole::Manager {
                node.raft_id = new_id();
            }
            node.role = NodeRole::Manager;
            node.learner = store_role == StoreRole::Learner;
            let txn = Txn::new()
                .when(version_precondition)
                .when(Compare::unchanged(node_key(name), revision))
                .then(Put::new(node_key(name), encode(&node)));
            if self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded {
                return Ok(node);
            }
        }
    }

    /// One node's record.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn node(&self, name: &str, read: Read) -> Result<Option<NodeRecord>, RpcError> {
        Ok(self.get(node_key(name), read).await?.map(|(node, _)| node))
    }

    /// Authorizes a node by its verified certificate, and returns its record. The certificate alone
    /// does not prove membership: it stays valid after the node's removal.
    ///
    /// # Errors
    /// When there is no such record. For a removed node, [`RpcError::is_removed`] is true.
    pub async fn authorize_node(&self, peer: &CertifiedPeer) -> Result<NodeRecord, RpcError> {
        let is_peer = |record: &NodeRecord| record.matches_certificate(peer);
        if let Some(record) = self.node(&peer.name, Read::Local).await?.filter(is_peer) {
            return Ok(record);
        }
        // This manager may not have replicated the record of a new node yet.
        if let Some(record) = self.node(&peer.name, Read::Linearizable).await?.filter(is_peer) {
            return Ok(record);
        }
        let name = &peer.name;
        if self.has_tombstone(peer.node_id.unwrap_or_default()).await? {
            return Err(RpcError::removed(format!("node {name} was removed from the cluster")));
        }
        Err(RpcError::forbidden(format!(
            "the cluster has no node {name}; run `pontoon leave --force` on it, then join again"
        )))
    }

    /// All nodes' records, sorted by name.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn nodes(&self, read: Read) -> Result<Vec<NodeRecord>, RpcError> {
        self.select_nodes(read, |node| Some(node.record.clone())).await
    }

    /// The addresses of the managers, sorted by name.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn managers(&self, read: Read) -> Result<Vec<ManagerAddress>, RpcError> {
        let manager = |node: &DecodedNode| {
            (node.record.role == NodeRole::Manager).then(|| node.record.clone())
        };
        Ok(manager_addresses(&self.select_nodes(read, manager).await?))
    }

    async fn nodes_with_revisions(&self, read: Read) -> Result<Vec<(NodeRecord, u64)>, RpcError> {
        self.select_nodes(read, |node| Some((node.record.clone(), node.revision))).await
    }

    async fn select_nodes<T>(
        &self,
        read: Read,
        select: fn(&DecodedNode) -> Option<T>,
    ) -> Result<Vec<T>, RpcError> {
        let found = self
            .store
            .range(Range::prefix(NODES_PREFIX), read)
            .await
            .map_err(|e| RpcError::internal(&e))?;
        let mut decoded = self.decoded_nodes.lock();
        // Both are sorted by key.
        for (index, kv) in found.kvs.iter().enumerate() {
            let revision = kv.mod_revision;
            let is_current = |node: &DecodedNode| node.revision == revision && node.key == kv.key;
            let is_outdated = |node: &&DecodedNode| !is_current(node) && node.key <= kv.key;
            let outdated = decoded[index..].iter().take_while(is_outdated).count();
            decoded.drain(index..index + outdated);
            if !decoded.get(index).is_some_and(is_current) {
                let (key, record) = (kv.key.clone(), decode(&kv.value)?);
                decoded.insert(index, DecodedNode { key, revision, record });
            }
        }
        decoded.truncate(found.kvs.len());

        Ok(decoded.iter().filter_map(select).collect())
    }

    /// Takes the next step of the gossip key rotation, if the rotation is still at the step of
    /// `seen`, the keys that the caller has read.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn advance_gossip_keys(&self, seen: &GossipKeys) -> Result<(), RpcError> {
        let found = self.get::<ClusterRecord>(CLUSTER_KEY.into(), Read::Linearizable).await?;
        let Some((mut cluster, revision)) = found else { return Ok(()) };
        if cluster.gossip_keys.is_at_same_step(seen) {
            cluster.gossip_keys.advance(GossipKey::random());
            // If another write was faster, the caller tries again.
            self.compare_and_swap(CLUSTER_KEY.into(), revision, encode(&cluster)).await?;
        }
        Ok(())
    }

    /// The value of a key, and its modification revision; `None` if there is no such key.
    async fn get<T: serde::de::DeserializeOwned>(
        &self,
        key: Bytes,
        read: Read,
    ) -> Result<Option<(T, u64)>, RpcError> {
        let found =
            self.store.range(Range::key(key), read).await.map_err(|e| RpcError::internal(&e))?;
        found.kvs.first().map(|kv| Ok((decode(&kv.value)?, kv.mod_revision))).transpose()
    }

    /// Writes the value if the key was last modified at `revision`, or if it is [`ABSENT`]. Returns
    /// whether it did.
    async fn compare_and_swap(
        &self,
        key: Bytes,
        revision: u64,
        value: Bytes,
    ) -> Result<bool, RpcError> {
        let txn =
            Txn::new().when(Compare::unchanged(key.clone(), revision)).then(Put::new(key, value));
        let done = self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?;
        Ok(done.succeeded)
    }
}

/// A random id for a node or a raft member. 52 bits, because JSON parsers may lose precision beyond
/// 53.
#[must_use]
pub fn new_id() -> u64 {
    rand::random_range(1..=u64::MAX >> 12)
}

/// The error for an unknown node name.
#[must_use]
pub fn no_such_node(name: &str) -> RpcError {
    RpcError::not_found(format!("node {name:?} not found; see `pontoon node ls`"))
}

/// The key of a node's record.
pub fn node_key(name: &str) -> Bytes {
    format!("{NODES_PREFIX}{name}").into()
}

/// Fails if the voters other than `name` would have no live quorum.
fn check_remaining_quorum<'a>(
    name: &str,
    voters: impl Iterator<Item = &'a NodeRecord>,
    is_alive: impl Fn(&NodeRecord) -> bool,
) -> Result<(), RpcError> {
    let remaining: Vec<_> = voters.filter(|manager| manager.name != name).collect();
    if remaining.is_empty() {
        return Err(RpcError::conflict(format!(
            "{name} is the only manager; promote another node first: `pontoon node promote NAME`"
        )));
    }
    let alive_count = remaining.iter().filter(|manager| is_alive(manager)).count();
    if alive_count * 2 > remaining.len() {
        return Ok(());
    }
    let dead = remaining.iter().filter(|manager| !is_alive(manager));
    let dead: Vec<&str> = dead.map(|manager| manager.name.as_str()).collect();
    Err(RpcError::conflict(format!(
        "without {name} there would be no quorum: {alive_count} of the other {} managers respond; \
         start {} again, or promote another node first",
        remaining.len(),
        dead.join(", ")
    )))
}

/// Encodes a record.
pub fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain data becomes JSON").into()
}

/// Decodes a record.
///
/// # Errors
/// When it is malformed.
pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, RpcError> {
    serde_json::from_slice(bytes).map_err(|e| RpcError::internal(&e))
}

#[cfg(test)]
mod tests {
    use pontoon_store::StoreConfig;

    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn changed_records_are_decoded_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let records = ClusterRecords::new(store.clone());
        let mut expected = Vec::new();
        for name in ["b", "d", "a", "c"] {
            expected.push(record(name));
            expected.sort_by(|one, other| one.name.cmp(&other.name));
            store.put(node_key(name), encode(&record(name))).await.unwrap();
            assert_eq!(records.nodes(Read::Local).await.unwrap(), expected);
        }
        expected[2].role = NodeRole::Worker;
        store.put(node_key("c"), encode(&expected[2])).await.unwrap();
        assert_eq!(records.nodes(Read::Local).await.unwrap(), expected);
        store.delete(node_key("b")).await.unwrap();
        expected.remove(1);
        assert_eq!(records.nodes(Read::Local).await.unwrap(), expected);
    }

    fn record(name: &str) -> NodeRecord {
        testing::node_record(name, NodeRole::Manager)
    }

    /// Whether `demoted` may stop being a manager while only the managers in `alive` respond.
    fn check(managers: &[&str], alive: &[&str], demoted: &str) -> Result<(), String> {
        let managers: Vec<NodeRecord> = managers.iter().map(|name| record(name)).collect();
        let is_alive = |node: &NodeRecord| alive.contains(&node.name.as_str());
        check_remaining_quorum(demoted, managers.iter(), is_alive).map_err(|error| error.message)
    }

    #[test]
    fn a_demotion_must_leave_a_quorum() {
        assert!(check(&["a"], &["a"], "a").unwrap_err().contains("only manager"));
        assert_eq!(check(&["a", "b"], &["a", "b"], "b"), Ok(()));
        assert_eq!(check(&["a", "b", "c"], &["a", "b", "c"], "a"), Ok(()));
        let error = check(&["a", "b", "c"], &["a", "b"], "b").unwrap_err();
        assert!(
            error.contains("1 of the other 2 managers") && error.contains("start c again"),
            "{error}"
        );
        assert_eq!(
            check(&["a", "b", "c"], &["a", "b"], "c"),
            Ok(()),
            "the dead manager can be demoted"
        );
    }
}
