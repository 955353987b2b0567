//! The Cluster service of etcd's API (`etcdctl member`). The etcd members are the managers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::records::{
    AddressClaim, ClusterRecords, NodeEndpoint, NodeRecord, address_taken,
};
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::tls::Tls;
use pontoon_cluster::transport::gossiped_manager_address;
use pontoon_cluster::{address, roles};
use pontoon_store::{MemberError, MemberStatus, Read, Store, StoreRole};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{ClusterMembers, MemberInfo, MembersError};

/// The gossip tag with a manager's etcd client URL, such as `https://192.0.2.1:2379`.
pub(super) const URL_TAG: &str = "etcd";
/// How long to wait for a node to join or leave the raft group by itself. etcd's clients time out
/// after 5 seconds.
const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a node to restart at another address. Also less than the clients' 5
/// seconds.
const MOVE_TIMEOUT: Duration = Duration::from_millis(4_300);
/// The polling interval while waiting for such changes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// All nodes, as gossip sees them.
type GossipMembers = watch::Receiver<Arc<Vec<pontoon_gossip::GossipMember>>>;

/// The managers, as etcd's members.
pub(super) struct Managers {
    pub store: Store,
    pub records: ClusterRecords,
    pub tls: Tls,
    pub gossip: GossipMembers,
}

impl Managers {
    /// A voter. For a learner, the caller sets [`MemberInfo::is_learner`].
    fn member_info(&self, id: u64, name: &str, address: SocketAddr) -> MemberInfo {
        let gossip = self.gossip.borrow();
        let urls = gossip.iter().filter(|member| member.name == name);
        MemberInfo {
            id,
            name: name.to_owned(),
            peer_urls: vec![format!("https://{address}")],
            client_urls: urls.filter_map(|member| member.meta.tags.get(URL_TAG).cloned()).collect(),
            is_learner: false,
        }
    }

    /// The records of all nodes.
    async fn nodes(&self) -> Result<Vec<NodeRecord>, MembersError> {
        self.records.nodes(Read::Linearizable).await.map_err(refused_error)
    }

    /// Whether a node with this raft id is in the raft group.
    fn is_member(&self, id: u64) -> bool {
        self.store.has_member(id)
    }

    /// Whether gossip sees the node alive.
    fn is_alive(&self, node: &NodeRecord) -> bool {
        self.gossip.borrow().iter().any(|member| member.name == node.name && is_alive(member))
    }

    /// Demotes the node in its record; the node then applies the change itself. This must happen
    /// before it is removed from the raft group, because afterwards it does not receive the record.
    async fn demote(&self, node: &NodeRecord) -> Result<(), MembersError> {
        let demoted = self.records.demote(&node.name, |manager| self.is_alive(manager)).await;
        demoted.map(drop).map_err(|error| match error.status == StatusCode::CONFLICT.as_u16() {
            true => {
                tracing::info!(
                    node = node.name,
                    reason = error.message,
                    "a manager cannot be removed"
                );
                MembersError::NoQuorum
            }
            false => MembersError::Refused(error.message),
        })
    }

    /// Records that a learner has become a voter. Call this after the promotion in raft, which
    /// refuses learners that lag too far behind.
    async fn record_voter(&self, id: u64) -> Result<(), MembersError> {
        let nodes = self.nodes().await?;
        let node = nodes.iter().find(|node| node.raft_id == id && node.learner);
        let Some(node) = node else { return Ok(()) };
        let promoted = self.records.promote(&node.name, StoreRole::Voter, |_| Ok(())).await;
        promoted.map(drop).map_err(refused_error)
    }

    /// Waits up to [`MEMBER_CHANGE_TIMEOUT`] until a node has joined the raft group.
    async fn wait_until_joined(&self, id: u64) {
        if !becomes_true(|| self.is_member(id)).await {
            tracing::warn!(member = id, "a node did not join the raft group in time");
        }
    }

    /// Waits up to [`MEMBER_CHANGE_TIMEOUT`] until a node has left the raft group.
    async fn wait_until_left(&self, id: u64) {
        if !becomes_true(|| !self.is_member(id)).await {
            tracing::warn!(member = id, "a node did not leave the raft group in time");
        }
    }

    /// Waits until a node answers at its new address. That can take a moment: the ARP caches of
    /// other machines may be outdated.
    async fn wait_until_reachable(&self, name: &str, node_api: SocketAddr, until: Instant) -> bool {
        let reachable = async {
            while !address::is_node_at(&self.tls, name, node_api).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout_at(until, reachable).await.is_ok()
    }

    /// Waits until gossip sees the node at its new address.
    async fn wait_until_moved(&self, name: &str, address: IpAddr, until: Instant) -> bool {
        let mut gossip = self.gossip.clone();
        let moved = gossip.wait_for(|members| {
            gossiped_manager_address(members, name).is_some_and(|gossiped| gossiped.ip() == address)
        });
        matches!(tokio::time::timeout_at(until, moved).await, Ok(Ok(_)))
    }
}

impl ClusterMembers for Managers {
    fn list(&self) -> BoxFuture<'_, Result<Vec<MemberInfo>, MembersError>> {
        Box::pin(async move {
            let members = self.store.members().into_iter();
            let describe = |status: MemberStatus| {
                let member = &status.member;
                let info = self.member_info(member.id, &member.name, member.address);
                MemberInfo { is_learner: status.role == StoreRole::Learner, ..info }
            };
            let mut listed: Vec<MemberInfo> = members.map(describe).collect();
            // As in etcd, a member is listed from the moment it is added, before it has started.
            let nodes = self.records.nodes(Read::Local).await.map_err(refused_error)?;
            for node in nodes.iter().filter(|node| node.role == NodeRole::Manager) {
                if listed.iter().all(|member| member.id != node.raft_id) {
                    let info = self.member_info(node.raft_id, &node.name, node.manager_address());
                    listed.push(MemberInfo { is_learner: node.learner, ..info });
                }
            }
            Ok(listed)
        })
    }

    fn add<'a>(
        &'a self,
        peer_urls: &'a [String],
        learner: bool,
    ) -> BoxFuture<'a, Result<MemberInfo, MembersError>> {
        Box::pin(async move {
            let hosts = hosts(peer_urls)?;
            let nodes = self.nodes().await?;
            let node = nodes.iter().find(|node| hosts.iter().any(|host| host.is(node)));
            let Some(node) = node else { return Err(unknown_node_error(peer_urls)) };
            if node.role == NodeRole::Manager {
                return Err(MembersError::Exists);
            }
            let members = self.gossip.borrow().clone();
            let (records, store) = (&self.records, &self.store);
            let role = if learner { StoreRole::Learner } else { StoreRole::Voter };
            let changed = roles::promote(records, store, &members, &node.name, role).await;
            let node = changed.map_err(refused_error)?;
            self.wait_until_joined(node.raft_id).await;
            let address = node.manager_address();
            Ok(MemberInfo {
                is_learner: learner,
                ..self.member_info(node.raft_id, &node.name, address)
            })
        })
    }

    fn promote(&self, id: u64) -> BoxFuture<'_, Result<(), MembersError>> {
        Box::pin(async move {
            let found = self.store.members().into_iter().find(|status| status.member.id == id);
            match found.ok_or(MembersError::NotFound)?.role {
                StoreRole::Voter => {
                    // An earlier promotion may have been interrupted before it was recorded.
                    self.record_voter(id).await?;
                    Err(MembersError::NotLearner)
                }
                StoreRole::Learner => {
                    self.store.promote_member(id).await.map_err(from_store_error)?;
                    self.record_voter(id).await
                }
            }
        })
    }

    // The new address is written to the node's record. A running node then moves to that address
    // itself. If the node does not move in time, the record is reverted.
    fn update<'a>(
        &'a self,
        id: u64,
        peer_urls: &'a [String],
    ) -> BoxFuture<'a, Result<(), MembersError>> {
        Box::pin(async move {
            let found = self.store.members().into_iter().find(|status| status.member.id == id);
            let name = found.ok_or(MembersError::NotFound)?.member.name;
            let nodes = self.nodes().await?;
            let node =
                nodes.iter().find(|node| node.raft_id == id).ok_or(MembersError::NotFound)?;
            let address = single_address(peer_urls, node.ports.manager)?;
            let is_this_node = id == self.store.status().member;
            if is_this_node {
                pontoon_join::host::check_local(address).await.map_err(refused_error)?;
            }
            let (records, store) = (&self.records, &self.store);
            if let Some(owner) =
                nodes.iter().find(|other| other.address == address && other.raft_id != id)
            {
                return Err(refused_error(address_taken(address, &owner.name)));
            }
            // A node that is down moves when it starts. This node closes this connection when it
            // moves.
            let must_move_now = !is_this_node && self.is_alive(node);
            let until = Instant::now() + MOVE_TIMEOUT;
            let node_api = SocketAddr::new(address, node.ports.node_api);
            if must_move_now && !self.wait_until_reachable(&name, node_api, until).await {
                return Err(not_moved_error(&name, address, node));
            }
            let endpoint = NodeEndpoint { address, ports: node.ports };
            address::set_endpoint(records, store, node, endpoint, AddressClaim::IfFree)
                .await
                .map_err(refused_error)?;
            if !must_move_now || self.wait_until_moved(&name, address, until).await {
                return Ok(());
            }
            let reverted =
                address::set_endpoint(records, store, node, node.endpoint(), AddressClaim::IfFree)
                    .await;
            reverted.map_err(refused_error)?;
            Err(not_moved_error(&name, address, node))
        })
    }

    fn remove(&self, id: u64) -> BoxFuture<'_, Result<(), MembersError>> {
        Box::pin(async move {
            if !self.is_member(id) {
                return Err(MembersError::NotFound);
            }
            let nodes = self.nodes().await?;
            if let Some(node) = nodes.iter().find(|node| node.raft_id == id) {
                self.demote(node).await?;
                if id == self.store.status().member {
                    // This node leaves the raft group itself, which closes this connection.
                    return Ok(());
                }
                if self.is_alive(node) {
                    self.wait_until_left(id).await;
                }
            }
            match self.store.remove_member(id).await {
                // The node has left the raft group itself.
                Ok(()) | Err(MemberError::NotFound { .. }) => Ok(()),
                Err(error) => Err(from_store_error(error)),
            }
        })
    }
}

/// Waits up to [`MEMBER_CHANGE_TIMEOUT`] for a condition. Returns whether it was met.
async fn becomes_true(condition: impl Fn() -> bool) -> bool {
    let wait = async {
        while !condition() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(MEMBER_CHANGE_TIMEOUT, wait).await.is_ok()
}

/// The host in a URL.
enum UrlHost {
    Ip(IpAddr),
    Name(String),
}

impl UrlHost {
    /// Whether this is the host of the node.
    fn is(&self, node: &NodeRecord) -> bool {
        match self {
            UrlHost::Ip(ip) => *ip == node.addresses().public,
            UrlHost::Name(name) => *name == node.name,
        }
    }
}

/// The hosts of the URLs. There must be at least one.
fn hosts(urls: &[String]) -> Result<Vec<UrlHost>, MembersError> {
    let host = |url: &String| {
        let uri: http::Uri = url.parse().map_err(|_| MembersError::BadUrls)?;
        let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
        let host = uri.host().filter(|_| is_http).ok_or(MembersError::BadUrls)?;
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        Ok(bare.parse().map_or_else(|_| UrlHost::Name(host.to_owned()), UrlHost::Ip))
    };
    let hosts: Vec<UrlHost> = urls.iter().map(host).collect::<Result<_, _>>()?;
    if hosts.is_empty() { Err(MembersError::BadUrls) } else { Ok(hosts) }
}

/// The single IP address in the URLs. The port must be the manager port.
fn single_address(urls: &[String], manager_port: u16) -> Result<IpAddr, MembersError> {
    let found = hosts(urls)?;
    let port = |url: &String| url.parse::<http::Uri>().ok().and_then(|uri| uri.port_u16());
    match found[..] {
        [UrlHost::Ip(address)] if port(&urls[0]).is_none_or(|port| port == manager_port) => {
            Ok(address)
        }
        _ => Err(MembersError::Refused(format!(
            "a manager is reached by one IP address, at port {manager_port}: --peer-urls=https://ADDR:{manager_port}"
        ))),
    }
}

fn not_moved_error(name: &str, address: IpAddr, node: &NodeRecord) -> MembersError {
    MembersError::Refused(format!(
        "{name} did not move to {address}: its machine does not have that address, or its daemon was started with another \
         --advertise-addr; it stays at {}",
        node.address
    ))
}

fn refused_error(error: RpcError) -> MembersError {
    MembersError::Refused(error.message)
}

fn unknown_node_error(peer_urls: &[String]) -> MembersError {
    MembersError::Refused(format!(
        "no node of the cluster is at {}; a new server joins by itself: `pontoon join-token manager` prints how",
        peer_urls.join(", ")
    ))
}

fn from_store_error(error: MemberError) -> MembersError {
    match error {
        MemberError::QuorumLost { .. } | MemberError::LastVoter { .. } => MembersError::NoQuorum,
        MemberError::NotFound { .. } => MembersError::NotFound,
        MemberError::Taken { .. } => MembersError::Exists,
        MemberError::NotCaughtUp { .. } | MemberError::Behind { .. } => MembersError::NotReady,
        MemberError::NoLeader { .. } | MemberError::NotInCluster => MembersError::NoLeader,
        error => MembersError::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_must_have_hosts() {
        let hosts_of = |url: &str| hosts(&[url.to_owned()]);
        assert!(matches!(&hosts_of("https://192.0.2.1:2380").unwrap()[..], [UrlHost::Ip(_)]));
        assert!(matches!(&hosts_of("http://[2001:db8::1]:2380").unwrap()[..], [UrlHost::Ip(_)]));
        assert!(
            matches!(&hosts_of("https://b:2380").unwrap()[..], [UrlHost::Name(name)] if name == "b")
        );
        for invalid in ["", "b", "ftp://b", "https://", "unix://x"] {
            assert!(hosts_of(invalid).is_err(), "{invalid}");
        }
        assert!(hosts(&[]).is_err());
    }
}
