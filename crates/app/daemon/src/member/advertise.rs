//! Advertises this node's address and ports to the cluster, and follows address changes of the
//! machine and of the managers.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use pontoon_agent_state::NodeMap;
use pontoon_backoff::{Backoff, Schedule};
use pontoon_cluster::address::claim_endpoint;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::node_addresses::NodeAddresses;
use pontoon_cluster::records::{NodeEndpoint, NodeRecord};
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_cluster::transport::gossiped_manager_address;
use pontoon_config::GOSSIP_PORT;
use pontoon_gossip::GossipMember;
use pontoon_join::host;
use pontoon_store::Read;

use super::manager::Manager;
use super::{ClusterMember, other_managers};
use crate::command::MemberCommand;

/// Most nodes through which a node joins gossip, in addition to the managers.
const GOSSIP_SEEDS_MAX: usize = 16;
/// How often the node checks that the machine still has its address.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The backoff until the address was advertised once.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(200), CHECK_INTERVAL);
/// After this many failed checks in a row the address counts as lost. Networks are slow to start,
/// and restart.
const FAILED_CHECKS_MAX: u32 = 5;
/// How often the address is advertised again. The node's record may have been restored from a
/// backup with an older address.
const ANNOUNCE_INTERVAL: Duration = Duration::from_mins(5);

/// Advertises the node's address, and switches to another one when the machine loses it, until the
/// member stops.
pub(super) async fn run(member: ClusterMember) {
    let advertised = member.membership().advertise;
    // The record may have been changed while this node was down.
    tokio::select! {
        () = follow_recorded_address(member.clone()) => {}
        () = member.inner.stop.cancelled() => return,
    }
    let (mut announced_at, mut failed_checks, mut backoff) = (None, 0, Some(BACKOFF.start()));
    loop {
        let check = async {
            match host::check_own(&member.inner.config, advertised).await {
                Ok(device) => {
                    let was_lost = failed_checks >= FAILED_CHECKS_MAX;
                    if was_lost {
                        member.set_problem(None);
                    }
                    failed_checks = 0;
                    *member.inner.problems.failed_move.lock() = None;
                    device.into_iter().for_each(|device| member.set_device(device));
                    let is_recent = |at: Instant| at.elapsed() < ANNOUNCE_INTERVAL;
                    if !announced_at.is_some_and(is_recent) {
                        announced_at = announce(&member, advertised).await.then(Instant::now);
                    }
                }
                Err(error) => {
                    failed_checks += 1;
                    handle_lost_address(&member, advertised, failed_checks, &error).await;
                }
            }
            // Only the first announcement is urgent: until then other nodes may not find this one.
            if announced_at.is_some() || failed_checks > 0 {
                backoff = None;
            }
            tokio::time::sleep(backoff.as_mut().map_or(CHECK_INTERVAL, Backoff::next_delay)).await;
        };
        tokio::select! {
            () = check => {}
            () = member.inner.stop.cancelled() => return,
        }
    }
}

/// Updates the address and ports in the node's record and in the raft membership. Returns false if
/// it has to be retried.
async fn announce(member: &ClusterMember, advertised: IpAddr) -> bool {
    let endpoint = NodeEndpoint { address: advertised, ports: member.membership().ports };
    let client = &member.inner.client;
    let response = client.call::<_, ()>(Method::PUT, "/v1/place", &endpoint).await;
    let announced = match (response, &member.inner.manager) {
        // No other manager can do it: this is the only one, or it is the leader, without which the
        // others cannot write, and which they still look for at its old address.
        (Err(error), Some(_)) if error.status == StatusCode::SERVICE_UNAVAILABLE.as_u16() => {
            write_own_record(member, endpoint).await
        }
        (response, _) => response,
    };
    match announced {
        Ok(()) => {
            member.set_problem(None);
            super::renew::renew_for_address(member).await;
            true
        }
        Err(error) => {
            tracing::debug!(error = error.message, "failed to advertise this node's address");
            // A retry alone does not help against other errors, so the user must know.
            let needs_user = error.status != StatusCode::SERVICE_UNAVAILABLE.as_u16()
                || error.reason == Some(RpcReason::UnknownCa);
            // A lost quorum is reported already.
            let has_quorum =
                |manager: &Manager| manager.quorum.problem_without_start_grace().is_none();
            let may_have_quorum = member.inner.manager.as_ref().is_none_or(has_quorum);
            if needs_user && may_have_quorum && !error.is_removed() {
                member.set_problem(Some(error.message));
            }
            false
        }
    }
}

/// Updates the record of this manager, as another manager would do for it.
async fn write_own_record(member: &ClusterMember, endpoint: NodeEndpoint) -> Result<(), RpcError> {
    let (manager, membership) = (member.manager()?, member.membership());
    let node = manager.records.node(&membership.node, Read::Linearizable).await?;
    let node = node.filter(|node| node.node_id == membership.node_id);
    let node = node.ok_or_else(|| pontoon_cluster::records::no_such_node(&membership.node))?;
    claim_endpoint(&manager.records, &manager.store, &member.inner.tls, &node, endpoint).await
}

/// Handles a lost address: after [`FAILED_CHECKS_MAX`] checks the node takes another address of the
/// same device, unless the user chose the lost one. An address of another device may be in a
/// network that the other nodes cannot reach or should not use.
async fn handle_lost_address(
    member: &ClusterMember,
    lost: IpAddr,
    failed_checks: u32,
    error: &RpcError,
) {
    let membership = member.membership();
    let is_chosen_by_user = member.inner.config.advertise.is_some() || membership.pinned;
    let new_address = match membership.device {
        Some(device) if failed_checks >= FAILED_CHECKS_MAX && !is_chosen_by_user => {
            address_of(&device, lost).await
        }
        _ => None,
    };
    if let Some(new_address) = new_address {
        // If the queue is full, the next check tries again.
        member.inner.commands.try_send(MemberCommand::ChangeAddress(new_address)).ok();
        return;
    }
    if failed_checks == FAILED_CHECKS_MAX {
        let advice = "restore the address, or start the daemon with --advertise-addr ADDR";
        let problem = format!(
            "other nodes can no longer reach this one at {lost}: {}; {advice}",
            error.message
        );
        tracing::warn!("{problem}");
        member.set_problem(Some(problem));
    }
}

/// The first address of a network device, in the family of a lost one.
async fn address_of(device: &str, lost: IpAddr) -> Option<IpAddr> {
    let all = host::addresses_like(lost).await.ok()?;
    all.into_iter().find(|(_, link)| link == device).map(|(address, _)| address)
}

/// Moves a manager to the address in its record, if that was changed by another manager.
pub(super) async fn follow_recorded_address(member: ClusterMember) {
    let Ok(manager) = member.manager() else { return };
    let membership = member.membership();
    // A linearizable read: the local copy may be older than the address that this node advertised.
    let node = manager.records.node(&membership.node, Read::Linearizable).await;
    let Ok(Some(node)) = node else { return };
    let has_moved = node.node_id == membership.node_id && node.address != membership.advertise;
    if has_moved && host::check_local(node.address).await.is_ok() {
        member.inner.commands.try_send(MemberCommand::ChangeAddress(node.address)).ok();
    }
}

/// Keeps the managers' addresses current from gossip. Managers that have moved cannot announce it
/// to this node in any other way.
pub(super) async fn refresh_manager_addresses(member: ClusterMember) {
    let mut members = member.inner.gossip.members();
    loop {
        members.mark_unchanged();
        member.inner.client.set_managers(other_manager_addresses(&member, &member.membership()));
        tokio::select! {
            changed = members.changed() => if changed.is_err() { return },
            () = member.inner.stop.cancelled() => return,
        }
    }
}

/// The other managers at their recorded addresses and, if different, at those known from gossip.
pub(super) fn other_manager_addresses(
    member: &ClusterMember,
    membership: &Membership,
) -> Vec<ManagerAddress> {
    let members = member.inner.gossip.members();
    let members = members.borrow();
    let mut managers = other_managers(membership);
    let moved = |manager: &ManagerAddress| {
        let address = gossiped_manager_address(&members, &manager.name)
            .filter(|address| *address != manager.address)?;
        Some(ManagerAddress { address, ..manager.clone() })
    };
    let moved: Vec<_> = managers.iter().filter_map(moved).collect();
    managers.extend(moved);
    managers
}

/// Joins gossip through the known managers; a manager also through other nodes.
pub(super) async fn join_gossip(member: ClusterMember) {
    let managers = member.inner.client.managers();
    let mut seeds: BTreeSet<SocketAddr> =
        managers.iter().map(ManagerAddress::gossip_address).collect();
    if let Some(manager) = &member.inner.manager {
        // Workers join through managers too, but cannot find one that has moved. So it contacts
        // them.
        let nodes = manager.records.nodes(Read::Local).await.unwrap_or_default();
        let this_node = member.membership().node_id;
        let others = nodes.iter().filter(|node| node.node_id != this_node);
        seeds.extend(others.take(GOSSIP_SEEDS_MAX).map(NodeRecord::gossip_address));
    }
    let seeds: Vec<_> = seeds.into_iter().collect();
    if seeds.is_empty() {
        return;
    }
    let mut joined = member.inner.gossip.join(&seeds).await;
    if matches!(joined, Ok(0)) && member.inner.manager.is_none() {
        // The managers may have moved while this node was off. Other nodes know where they are.
        let membership = member.membership();
        let nodes = member.inner.assignments.borrow().nodes.clone();
        let others = other_gossip_addresses(&nodes, &membership.node, membership.ports.gossip);
        joined = member.inner.gossip.join(&others).await;
    }
    if let Err(error) = joined {
        tracing::warn!(%error, "failed to join gossip; retrying");
    }
}

/// Where the other nodes probably listen for gossip: at the addresses that they have last reported,
/// and at the same port as this one.
fn other_gossip_addresses(nodes: &NodeMap, this_node: &str, port: u16) -> Vec<SocketAddr> {
    let others = nodes.iter().filter(|(name, _)| *name != this_node);
    let addresses = others.filter_map(|(_, node)| NodeAddresses::reported(node));
    addresses.take(GOSSIP_SEEDS_MAX).map(|node| SocketAddr::new(node.public, port)).collect()
}

impl ClusterMember {
    /// The gossip addresses of the other managers, alive or not, as gossip has last seen them.
    pub(crate) fn gossiped_managers(&self) -> Vec<SocketAddr> {
        let (members, this_node) = (self.inner.gossip.members(), self.membership().node);
        let is_other_manager = |member: &&GossipMember| {
            member.meta.role == NodeRole::Manager.to_string() && member.name != this_node
        };
        members.borrow().iter().filter(is_other_manager).map(|member| member.address).collect()
    }

    /// Makes it a problem, for as long as the machine lacks the advertised address.
    pub(crate) fn note_failed_move(&self, address: IpAddr, error: &RpcError) {
        let old = self.membership().advertise;
        let problem = format!("cannot move from {old} to {address}: {}", error.message);
        *self.inner.problems.failed_move.lock() = Some(problem);
    }

    /// Saves which network device has this node's address.
    fn set_device(&self, device: String) {
        let mut membership = self.lock_membership();
        if membership.device.as_ref() != Some(&device) {
            membership.device = Some(device);
            self.save(&membership);
        }
    }

    /// Contacts a manager at an additional address. All known managers may have been removed or
    /// have moved while this node was down.
    ///
    /// # Errors
    /// When no manager of the cluster answers there.
    pub(crate) async fn contact_manager(&self, manager: SocketAddr) -> Result<(), RpcError> {
        let joined_gossip =
            self.inner.gossip.join(&[SocketAddr::new(manager.ip(), GOSSIP_PORT)]).await;
        match (self.fetch_managers(manager).await, joined_gossip) {
            (Ok(()), _) => Ok(()),
            // Gossip has reached it. It may be a manager without a quorum that needs this node.
            (Err(_), Ok(joined_nodes)) if joined_nodes > 0 => Ok(()),
            (Err(error), _) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;

    use super::*;

    #[test]
    fn other_nodes_are_asked_at_their_reported_addresses() {
        let node = |last: u8| {
            let address = json!({"type": "InternalIP", "address": format!("192.0.2.{last}")});
            let node = json!({"metadata": {}, "status": {"addresses": [address]}});
            Arc::new(serde_json::from_value::<Node>(node).unwrap())
        };
        let mut nodes: NodeMap =
            [("a", node(1)), ("b", node(2)), ("c", node(3))].into_iter().collect();
        nodes.insert("new".to_owned(), Arc::default());
        let expected = ["192.0.2.1:7946", "192.0.2.3:7946"].map(|text| text.parse().unwrap());
        assert_eq!(other_gossip_addresses(&nodes, "b", 7946), expected);
    }
}
