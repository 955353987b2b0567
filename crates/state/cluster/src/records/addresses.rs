//! The nodes' addresses. A node joins with one, and can change it. An index from address to node
//! keeps them unique.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use pontoon_store::{Compare, CompareOp, DeleteRange, Operand, Put, Range, Read, Txn};
use serde::{Deserialize, Serialize};

use super::{ClusterRecords, NodeRecord, encode, no_such_node, node_key};
use crate::identity::NodeRole;
use crate::known_nodes::ManagerAddress;
use crate::node_addresses::NodeAddresses;
use crate::ports::Ports;
use crate::rpc::RpcError;

/// Prefix of the index. See [`address_key`].
const ADDRESSES_PREFIX: &str = "/pontoon/addresses/";

/// A node's address and ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEndpoint {
    pub address: IpAddr,
    #[serde(default)]
    pub ports: Ports,
}

impl NodeRecord {
    /// Its public, tunnel and underlay addresses.
    #[must_use]
    pub fn addresses(&self) -> NodeAddresses {
        NodeAddresses::new(self.address, self.internal)
    }

    /// The address of its manager port.
    #[must_use]
    pub fn manager_address(&self) -> SocketAddr {
        SocketAddr::new(self.addresses().public, self.ports.manager)
    }

    /// The address of its gossip port.
    #[must_use]
    pub fn gossip_address(&self) -> SocketAddr {
        SocketAddr::new(self.addresses().public, self.ports.gossip)
    }

    /// Its address and ports.
    pub fn endpoint(&self) -> NodeEndpoint {
        NodeEndpoint { address: self.address, ports: self.ports }
    }
}

/// The addresses of the managers among these nodes.
#[must_use]
pub fn manager_addresses(records: &[NodeRecord]) -> Vec<ManagerAddress> {
    let managers = records.iter().filter(|record| record.role == NodeRole::Manager);
    managers
        .map(|record| ManagerAddress {
            name: record.name.clone(),
            node_id: record.node_id,
            address: record.manager_address(),
            gossip_port: record.ports.gossip,
        })
        .collect()
}

/// Whether a node may take over an address that another node has in its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressClaim {
    /// Only if no other node has the address.
    IfFree,
    /// Yes: it was verified that this node answers there.
    Verified,
}

impl ClusterRecords {
    /// Writes the record of a new node. `check_version` gets the protocol version that managers
    /// must support, and fails if the node may not join with its own.
    ///
    /// # Errors
    /// When the node's version is too old, the name or address is taken, or the store fails.
    pub async fn add_node(
        &self,
        node: &NodeRecord,
        check_version: impl Fn(u32) -> Result<(), RpcError>,
    ) -> Result<(), RpcError> {
        let (mut required, mut version_precondition) = self.required_protocol().await?;
        loop {
            check_version(required)?;
            let mut txn = Txn::new()
                .when(version_precondition)
                .when(Compare::absent(node_key(&node.name)))
                .then(Put::new(node_key(&node.name), encode(node)));
            for address in [node.address].into_iter().chain(node.internal.map(IpAddr::V4)) {
                let key = address_key(address);
                txn = txn.when(Compare::absent(key.clone())).then(Put::new(key, node.name.clone()));
            }
            if self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded {
                return Ok(());
            }
            // Either the required version was raised meanwhile, so check again; or the name or the
            // address is taken.
            let checked = required;
            (required, version_precondition) = self.required_protocol().await?;
            if required == checked {
                break;
            }
        }
        let owner = self.address_owner(node.address).await?;
        if let Some(owner) = owner.filter(|owner| *owner != node.name) {
            return Err(address_taken(node.address, &owner));
        }
        Err(RpcError::conflict(format!(
            "a node named {0} is in the cluster already; give this one another name (`pontoon daemon --node-name NAME`), \
             or, if {0} is gone for good, remove it first with `pontoon node rm {0} --force`",
            node.name
        )))
    }

    /// Updates a node's address and ports. Returns the new record.
    ///
    /// # Errors
    /// When there is no such node, another node has the address, or the store fails.
    pub async fn update_endpoint(
        &self,
        node: &NodeRecord,
        endpoint: NodeEndpoint,
        claim: AddressClaim,
    ) -> Result<NodeRecord, RpcError> {
        loop {
            let found = self.get::<NodeRecord>(node_key(&node.name), Read::Linearizable).await?;
            let found = found.filter(|(found, _)| found.node_id == node.node_id);
            let (mut updated, revision) = found.ok_or_else(|| no_such_node(&node.name))?;
            if updated.endpoint() == endpoint {
                return Ok(updated);
            }
            updated.ports = endpoint.ports;
            let address = endpoint.address;
            let old_address = std::mem::replace(&mut updated.address, address);
            let mut txn = Txn::new().when(Compare::unchanged(node_key(&node.name), revision));
            if claim == AddressClaim::IfFree && old_address != address {
                if let Some(owner) = self.address_owner(address).await? {
                    return Err(address_taken(address, &owner));
                }
                txn = txn.when(Compare::absent(address_key(address)));
            }
            txn = txn
                .then(Put::new(node_key(&node.name), encode(&updated)))
                .then(Put::new(address_key(address), node.name.clone()));
            if old_address != address {
                txn = txn.then(release_address(&node.name, old_address));
            }
            if self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded {
                tracing::info!(
                    node = node.name,
                    from = %old_address,
                    ?endpoint,
                    "changed a node's address"
                );
                return Ok(updated);
            }
        }
    }

    /// The name of the node that has this address.
    pub(super) async fn address_owner(&self, address: IpAddr) -> Result<Option<String>, RpcError> {
        let key = Range::key(address_key(address));
        let found = self.store.range(key, Read::Linearizable).await;
        let found = found.map_err(|e| RpcError::internal(&e))?.kvs;
        Ok(found.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }
}

/// The key that holds the name of the node with this address. Concurrent joins with the same
/// address conflict here.
pub fn address_key(address: IpAddr) -> Bytes {
    format!("{ADDRESSES_PREFIX}{address}").into()
}

/// The error when another node has the address.
pub fn address_taken(address: IpAddr, owner: &str) -> RpcError {
    RpcError::conflict(format!(
        "{address} is the address of node {owner}; give another with --advertise-addr, \
         or, if {owner} is gone for good, remove it first with `pontoon node rm {owner} --force`"
    ))
}

/// Releases a node's address, unless another node has taken it over.
pub(super) fn release_address(node: &str, address: IpAddr) -> Txn {
    let owner = Operand::Value(node.to_owned().into());
    Txn::new()
        .when(Compare::new(address_key(address), CompareOp::Equal, owner))
        .then(DeleteRange::key(address_key(address)))
}
