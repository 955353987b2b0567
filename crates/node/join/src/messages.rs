//! What a joining node and a manager say to each other.

use std::net::{IpAddr, Ipv4Addr};

use data_encoding::HEXLOWER;
use pontoon_cluster::gossip_keys::GossipKey;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{ClusterPorts, Ports, check_node_name};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The request to join, sent once the node has authenticated the manager.
#[derive(Serialize, Deserialize)]
pub struct JoinRequest {
    pub token: JoinToken,
    pub name: String,
    pub address: IpAddr,
    #[serde(default)]
    pub ports: Ports,
    /// The newest protocol version that the node supports, or 0 if it doesn't say.
    #[serde(default)]
    pub protocol: u32,
    /// The certificate request.
    pub request_pem: String,
    /// Whether the node takes an address in the tunnel if the managers cannot reach its own.
    #[serde(default)]
    pub may_be_behind_nat: bool,
    /// Whether the node needs an address in the tunnel beside its own.
    #[serde(default)]
    pub needs_internal: bool,
}

/// The response to an admitted node.
#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    pub cluster: String,
    pub role: NodeRole,
    #[serde(rename = "member")]
    pub node_id: u64,
    #[serde(rename = "store")]
    pub raft_id: u64,
    pub certificate_pem: String,
    #[serde(rename = "authority_pem")]
    pub ca_pem: String,
    pub gossip_key: GossipKey,
    pub managers: Vec<ManagerAddress>,
    pub cluster_cidr: ipnet::Ipv4Net,
    pub service_cidr: ipnet::Ipv4Net,
    #[serde(default)]
    pub ports: ClusterPorts,
    /// The protocol version that the managers have agreed on, or 0 if they don't say.
    #[serde(default)]
    pub protocol: u32,
    /// The address that a node behind NAT advertises instead of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel_address: Option<IpAddr>,
    /// See [`pontoon_cluster::records::NodeRecord::internal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<Ipv4Addr>,
}

/// Checks that a node name is a DNS label.
///
/// # Errors
/// When the name is invalid, with the rules for names.
pub fn check_name(name: &str) -> Result<(), RpcError> {
    check_node_name(name).map_err(RpcError::bad_request)
}

/// A digest that identifies a certificate request.
pub(crate) fn digest(request_pem: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(request_pem))
}
