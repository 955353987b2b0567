//! Where a dialer finds the address of a node's API.

use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pontoon_gossip::GossipMember;
use pontoon_store::Read;
use tokio::sync::watch;

use crate::node_addresses::NodeAddresses;
use crate::ports::NODE_PORT;
use crate::records::ClusterRecords;
use crate::rpc::RpcError;
use crate::tags;

/// Finds the Node object of a name.
type FindNode = dyn Fn(&str) -> Option<Arc<Node>> + Send + Sync;

/// What a node knows about the addresses of others.
///
/// A false address cannot lead to a false peer, because TLS verifies the node's name. But it makes
/// a live node seem dead, so a verdict on a node needs the most trusted source that is at hand.
#[derive(Clone)]
pub enum AddressSource {
    /// The nodes' records, which managers have verified. Only managers can read them.
    Records(ClusterRecords),
    /// The nodes' last status reports. A node can lie only about itself.
    Reports(Arc<FindNode>),
    /// Gossip, which works without managers. Any node can spread a false address of any other.
    Gossip(watch::Receiver<Arc<Vec<GossipMember>>>),
    /// A list of managers with the addresses of their manager ports, such as the raft membership.
    /// It is all that a node has while it is locked out of the cluster.
    Managers(Arc<[(String, SocketAddr)]>),
}

impl AddressSource {
    pub(super) async fn find(&self, node: &str) -> Result<Option<SocketAddr>, RpcError> {
        Ok(match self {
            Self::Records(records) => records
                .node(node, Read::Local)
                .await?
                .map(|record| SocketAddr::new(record.addresses().tunnel, record.ports.node_api)),
            Self::Reports(find) => find(node).and_then(|node| reported_address(&node)),
            Self::Gossip(members) => {
                let members = members.borrow();
                members.iter().find(|member| member.name == node).map(tags::node_api_address)
            }
            Self::Managers(managers) => {
                managers.iter().find(|(name, _)| name == node).map(|(_, address)| *address)
            }
        })
    }
}

fn reported_address(node: &Node) -> Option<SocketAddr> {
    let endpoints = node.status.as_ref()?.daemon_endpoints.as_ref();
    let endpoint = endpoints.and_then(|endpoints| endpoints.kubelet_endpoint.as_ref());
    let port = endpoint.and_then(|endpoint| u16::try_from(endpoint.port).ok());
    Some(SocketAddr::new(NodeAddresses::reported(node)?.tunnel, port.unwrap_or(NODE_PORT)))
}
