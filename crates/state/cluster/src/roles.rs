//! Promotion of nodes. This only changes the record; the node watches it and changes its role.

use pontoon_gossip::GossipMember;
use pontoon_store::{Read, Store, StoreRole};

use crate::identity::NodeRole;
use crate::records::{ClusterRecords, NodeRecord, no_such_node};
use crate::rpc::RpcError;
use crate::tags;

/// Promotes a node to a manager. `store_role` says whether it becomes a raft voter or, for now, a
/// learner. Durable on a quorum when this returns.
///
/// # Errors
/// When there is no such node, its demotion is still in progress, or its version is too old for a
/// manager.
pub async fn promote(
    records: &ClusterRecords,
    store: &Store,
    gossip_members: &[GossipMember],
    name: &str,
    store_role: StoreRole,
) -> Result<NodeRecord, RpcError> {
    let nodes = records.nodes(Read::Linearizable).await?;
    let node = nodes.iter().find(|node| node.name == name).ok_or_else(|| no_such_node(name))?;
    if node.role == NodeRole::Worker && store.has_member(node.raft_id) {
        return Err(RpcError::conflict(format!(
            "{name} is still being demoted; promote it again in a moment, when that is done"
        )));
    }
    let check_node = |required| check_version(gossip_members, name, required);
    records.promote(name, store_role, check_node).await
}

/// Fails if the node announces in gossip that it does not support the `required` protocol version,
/// which the managers use. A node that gossip does not know passes.
fn check_version(
    gossip_members: &[GossipMember],
    name: &str,
    required: u32,
) -> Result<(), RpcError> {
    let supported = gossip_members.iter().find(|member| member.name == name).map(tags::protocol);
    match supported.filter(|supported| *supported < required) {
        None => Ok(()),
        Some(supported) => Err(RpcError::conflict(format!(
            "Pontoon on {name} supports protocol version {supported}, but the managers use {required}: install their version of \
             Pontoon there first"
        ))),
    }
}
