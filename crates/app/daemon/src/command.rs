//! Commands from the running member to the daemon. They need the daemon because they stop or
//! restart the member.

use std::net::IpAddr;

use ipnet::Ipv4Net;
use pontoon_cluster::identity::NodeRole;

/// A command from the member to the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberCommand {
    /// Take this role: the node's record in the cluster has it.
    ChangeRole(NodeRole),
    /// Clean up after the removal of the node with this id, which a manager has reported.
    HandleRemoval(u64),
    /// Stop being the node with this id: another machine with the same disk was first.
    GiveWay(u64),
    /// Leave the cluster, because a client of this node's APIs wants it. The result goes to that
    /// client, see [`pontoon_dialect::LeaveRequests`].
    Leave,
    /// Restart the member with this advertised address.
    ChangeAddress(IpAddr),
    /// Restart the member with this range of pods, if it still has this node id.
    WidenPodRange(u64, Ipv4Net),
}
