//! The records of a new cluster, whose first node joins nobody.

use std::net::{IpAddr, Ipv4Addr};

use jiff::Timestamp;
use pontoon_cluster::gossip_keys::{GossipKey, GossipKeys};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::ca::CertificateAuthority;
use pontoon_cluster::identity::certificate::certificates;
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::membership::{Membership, sole_manager_membership};
use pontoon_cluster::records::{ClusterRecord, NodeRecord, TokenTimes, new_id};
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{ClusterRanges, DaemonConfig};
use pontoon_model::tunnel::ADDRESSES;
use rand::RngExt;

use crate::messages::check_name;

/// The address in the tunnel of a cluster's only node, if it cannot use its own there.
#[must_use]
pub fn first_internal_address(address: IpAddr, is_translated: bool) -> Option<Ipv4Addr> {
    ADDRESSES.hosts().next().filter(|_| address.is_ipv6() || is_translated)
}

/// Creates a cluster with this node as its first manager: the cluster's record, and the node's
/// membership. No device has the address if it `is_translated`.
///
/// # Errors
/// When keys or certificates cannot be created.
pub fn bootstrap_cluster(
    config: &DaemonConfig,
    address: IpAddr,
    ranges: ClusterRanges,
    is_translated: bool,
) -> Result<(ClusterRecord, Membership), RpcError> {
    let name = &config.node_name;
    check_name(name)?;
    let mut rng = rand::rng();
    let id = format!("{:032x}", rng.random::<u128>());
    let ca = CertificateAuthority::create(&id).map_err(|e| RpcError::internal(&e))?;
    let ca_der = certificates(&ca.certificate_pem).map_err(|e| RpcError::internal(&e))?;
    let ca_der = ca_der.first().map_or(&[][..], |der| der.as_ref()).to_vec();
    let cluster = ClusterRecord {
        id,
        ca,
        former_ca: None,
        worker_token: JoinToken::new(&ca_der, rng.random()),
        manager_token: JoinToken::new(&ca_der, rng.random()),
        token_times: TokenTimes::new(Timestamp::now().as_second()),
        gossip_keys: GossipKeys::new(GossipKey::random()),
        cluster_cidr: ranges.pods,
        service_cidr: ranges.services,
        ports: config.cluster_ports(),
    };
    let (node_id, raft_id) = (new_id(), new_id());
    let node = NodeRecord {
        name: name.clone(),
        node_id,
        raft_id,
        role: NodeRole::Manager,
        learner: false,
        address,
        internal: first_internal_address(address, is_translated),
        ports: config.ports,
        request_digest: String::new(),
        tunnel: None,
    };
    let membership = sole_manager_membership(&cluster, &node)?;
    Ok((cluster, membership))
}
