//! Removes a node from the cluster: from the raft membership, then its Node object, then its
//! record. An interrupted removal can be repeated.

use pontoon_apiserver::{DeleteOptions, Objects};
use pontoon_cluster::quorum::{is_alive, redundancy_warning};
use pontoon_cluster::records::{ClusterRecords, NodeRecord, no_such_node};
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_gossip::Gossip;
use pontoon_model::resource;
use pontoon_store::{DeleteRange, Read};

/// Returns the keys that the dialects store about a node.
pub type DialectKeys = fn(&str) -> Vec<DeleteRange>;

/// Removes nodes from the cluster, on a manager.
#[derive(Clone)]
pub struct NodeRemoval {
    objects: Objects,
    dialect_keys: DialectKeys,
}

impl NodeRemoval {
    /// `dialect_keys` are deleted together with a node's record.
    pub fn new(objects: Objects, dialect_keys: DialectKeys) -> Self {
        // A webhook must not keep a node in the cluster.
        Self { objects: objects.without_plugins(), dialect_keys }
    }

    /// Removes a node by name, but not `this_node`, and a live one only with `force`. Returns a
    /// warning if too few managers remain.
    ///
    /// # Errors
    /// When there is no such node, it is alive, or the quorum would be lost.
    pub async fn remove_by_name(
        &self,
        gossip: &Gossip,
        this_node: &str,
        name: &str,
        force: bool,
    ) -> Result<Option<String>, RpcError> {
        let (record, warning) = self.check(gossip, this_node, name, force).await?;
        self.remove(&record).await?;
        if let Err(error) = gossip.force_leave(name).await {
            tracing::debug!(%error, node = name, "failed to remove a node from gossip");
        }
        Ok(warning)
    }

    /// The checks of [`Self::remove_by_name`]. Returns the node's record, and the warning.
    ///
    /// # Errors
    /// When there is no such node, it is alive, or it is `this_node`.
    pub async fn check(
        &self,
        gossip: &Gossip,
        this_node: &str,
        name: &str,
        force: bool,
    ) -> Result<(NodeRecord, Option<String>), RpcError> {
        let nodes =
            ClusterRecords::new(self.objects.store().clone()).nodes(Read::Linearizable).await?;
        let record = nodes.iter().find(|node| node.name == name);
        let record = record.ok_or_else(|| no_such_node(name))?;
        let gossip_members = gossip.members().borrow().clone();
        if gossip_members.iter().any(|m| m.name == name && is_alive(m)) && !force {
            return Err(RpcError::conflict(format!(
                "{name} is alive; run `pontoon leave` on it, or remove it anyway with --force"
            )));
        }
        if record.name == this_node {
            return Err(RpcError::conflict(
                "this node cannot remove itself; `pontoon leave` does that",
            ));
        }
        Ok((record.clone(), redundancy_warning_without(&nodes, name)))
    }

    /// Removes a node. Durable on a quorum when this returns.
    ///
    /// # Errors
    /// When the remaining managers would have no quorum, or the store fails.
    pub async fn remove(&self, node: &NodeRecord) -> Result<(), RpcError> {
        let store = self.objects.store();
        if store.has_member(node.raft_id) {
            store.remove_member(node.raft_id).await.map_err(|e| {
                RpcError::conflict(format!(
                    "{} cannot be removed from the managers: {}",
                    node.name,
                    error_chain(&e)
                ))
            })?;
        }
        delete_node_object(&self.objects, node).await?;
        let dialect_keys = (self.dialect_keys)(&node.name);
        ClusterRecords::new(store.clone()).remove_node(node, &dialect_keys).await?;
        // Again: until its record was deleted, a report of the node could recreate its object.
        delete_node_object(&self.objects, node).await
    }
}

/// A warning if too few raft voters remain without this node. `None` if enough remain, or the node
/// is not a voter.
#[must_use]
pub fn redundancy_warning_without(nodes: &[NodeRecord], name: &str) -> Option<String> {
    let voters = || nodes.iter().filter(|node| node.is_voter());
    let remaining = voters().filter(|node| node.name != name).count();
    if remaining == voters().count() { None } else { redundancy_warning(remaining) }
}

/// Deletes the Kubernetes object of a node, if it exists.
async fn delete_node_object(objects: &Objects, node: &NodeRecord) -> Result<(), RpcError> {
    let options = DeleteOptions::default();
    match objects.delete(resource::NODES, None, &node.name, &options).await {
        Err(status) if status.code != 404 => Err(RpcError::unavailable(status.message)),
        _ => Ok(()),
    }
}
