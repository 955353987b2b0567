//! Removal of nodes from the cluster. Each leaves a tombstone. A removed node's certificate stays
//! valid for a while, and the tombstone tells a manager that the node was removed, rather than that
//! this manager has not replicated the node's record yet.

use bytes::Bytes;
use jiff::Timestamp;
use pontoon_store::{Compare, DeleteRange, Put, Range, Read, Txn};
use serde::{Deserialize, Serialize};

use super::addresses::release_address;
use super::{CLUSTER_KEY, ClusterRecord, ClusterRecords, NodeRecord, decode, encode, node_key};
use crate::gossip_keys::GossipKey;
use crate::identity::ca::{EXPIRED_RENEWAL_DAYS, NODE_CERTIFICATE_DAYS};
use crate::rpc::RpcError;

const TOMBSTONES_PREFIX: &str = "/pontoon/removed/";

/// How long a tombstone is kept: until even the certificate that the node got last has expired and
/// cannot be renewed any more.
const TOMBSTONE_TTL_SECONDS: i64 = (NODE_CERTIFICATE_DAYS + EXPIRED_RENEWAL_DAYS) * 24 * 3600;
/// How many expired tombstones one removal deletes at most.
const TOMBSTONES_PRUNED_MAX: usize = 64;

/// The key of a node's tombstone.
pub fn tombstone_key(node_id: u64) -> Bytes {
    format!("{TOMBSTONES_PREFIX}{node_id:x}").into()
}

/// Writes the tombstone of a node that is removed at this time, in seconds since the epoch.
pub fn put_tombstone(node: &NodeRecord, removed_at: i64) -> Put {
    let tombstone = Tombstone { name: node.name.clone(), removed_at };
    Put::new(tombstone_key(node.node_id), encode(&tombstone))
}

/// A node that was removed.
#[derive(Serialize, Deserialize)]
struct Tombstone {
    name: String,
    /// In seconds since the epoch.
    #[serde(rename = "at")]
    removed_at: i64,
}

impl ClusterRecords {
    /// Whether the node with this id was removed, according to this manager's copy of the state.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn has_tombstone(&self, node_id: u64) -> Result<bool, RpcError> {
        Ok(self.get::<Tombstone>(tombstone_key(node_id), Read::Local).await?.is_some())
    }

    /// Removes a node's record, and rotates the gossip key, which the node knows. `dependents` are
    /// the keys of other records about the node, which are deleted with it. Does nothing if the
    /// node was removed before.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn remove_node(
        &self,
        node: &NodeRecord,
        dependents: &[DeleteRange],
    ) -> Result<(), RpcError> {
        loop {
            let found = self.get::<NodeRecord>(node_key(&node.name), Read::Linearizable).await?;
            let Some((record, revision)) = found.filter(|(found, _)| found.node_id == node.node_id)
            else {
                return Ok(());
            };
            let found = self.get::<ClusterRecord>(CLUSTER_KEY.into(), Read::Linearizable).await?;
            let (mut cluster, cluster_revision) =
                found.ok_or_else(|| RpcError::unavailable("the cluster is being created"))?;
            cluster.gossip_keys.rotate(GossipKey::random());
            let now = Timestamp::now().as_second();
            // In one transaction, so that the removed node is never sent the new key.
            let mut txn = Txn::new()
                .when(Compare::unchanged(node_key(&node.name), revision))
                .when(Compare::unchanged(CLUSTER_KEY, cluster_revision))
                .then(DeleteRange::key(node_key(&node.name)))
                .then(release_address(&node.name, record.address))
                .then(put_tombstone(node, now))
                .then(Put::new(CLUSTER_KEY, encode(&cluster)));
            if let Some(address) = record.second_address() {
                txn = txn.then(release_address(&node.name, address.into()));
            }
            for range in dependents {
                txn = txn.then(range.clone());
            }
            let expired_before = pontoon_clock::expiry_time().as_second() - TOMBSTONE_TTL_SECONDS;
            for expired in self.tombstones_before(expired_before).await? {
                txn = txn.then(DeleteRange::key(expired));
            }
            if self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded {
                return Ok(());
            }
        }
    }

    /// The keys of the tombstones of nodes that were removed before this time, in seconds since the
    /// epoch. At most [`TOMBSTONES_PRUNED_MAX`].
    async fn tombstones_before(&self, time: i64) -> Result<Vec<Bytes>, RpcError> {
        let found = self.store.range(Range::prefix(TOMBSTONES_PREFIX), Read::Local).await;
        let kvs = found.map_err(|e| RpcError::internal(&e))?.kvs;
        let is_older = |value: &[u8]| {
            decode::<Tombstone>(value).is_ok_and(|tombstone| tombstone.removed_at < time)
        };
        let older = kvs.iter().filter(|kv| is_older(&kv.value)).map(|kv| kv.key.clone());
        Ok(older.take(TOMBSTONES_PRUNED_MAX).collect())
    }
}
