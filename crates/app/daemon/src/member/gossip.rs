//! Starts gossip, with the address, role, version and tags that this node advertises.

use std::net::SocketAddr;

use pontoon_cluster::listen::ListenError;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_cluster::tags;
use pontoon_config::DaemonConfig;
use pontoon_dialect::Dialects;
use pontoon_gossip::{Gossip, GossipConfig, GossipError, MemberMeta};
use tokio_util::sync::CancellationToken;

/// Starts gossip. The node is alone until it joins other nodes or they join it.
///
/// # Errors
/// When the port is taken, or the key is damaged.
pub(super) async fn start(
    config: &DaemonConfig,
    membership: &Membership,
    dialects: &Dialects,
    stop: &CancellationToken,
) -> Result<Gossip, RpcError> {
    let key = membership.gossip_key.bytes().ok_or_else(|| {
        RpcError::unavailable(
            "the gossip key in this node's membership file is damaged; leave and join again",
        )
    })?;
    let node_tags = tags::for_node(membership.ports, config.protocol, pontoon_agent::boot_id());
    let meta = MemberMeta {
        role: membership.role.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tags: dialects.iter().flat_map(|dialect| dialect.tags()).chain(node_tags).collect(),
    };
    let config = GossipConfig {
        name: membership.node.clone(),
        advertise: SocketAddr::new(membership.addresses().public, membership.ports.gossip),
        bind: SocketAddr::new(membership.listen_ip(config.listen_ip()), membership.ports.gossip),
        key,
        meta,
        slowdown: config.slowdown(),
    };
    Gossip::start(config, stop.clone()).await.map_err(|error| match error {
        GossipError::Bind { address, source } => {
            RpcError::conflict(ListenError { address, source }.to_string())
        }
        error => RpcError::conflict(error_chain(&error)),
    })
}
