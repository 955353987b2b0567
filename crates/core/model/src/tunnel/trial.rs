//! The messages of a trial, in which nodes build the tunnel beside the plain overlay before
//! encryption is turned on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::paths::FirewallFinding;

/// The path in the node API.
pub const PATH: &str = "/tunnel-trial";
/// How many peers a node tries.
pub const PEERS_MAX: usize = 32;

/// Begins or prolongs a node's trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialRequest {
    /// The nodes to probe. Without any, the trial ends.
    pub peers: BTreeSet<String>,
    pub checks_firewall: bool,
}

/// What a node has found so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialReport {
    /// Why the node has no tunnel.
    pub problem: Option<String>,
    /// By the names of the peers. A peer is missing until the node has its key.
    pub links: BTreeMap<String, TrialLink>,
}

/// The direct path to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialLink {
    /// The peer's advertised address, with its port.
    pub endpoint: Option<SocketAddr>,
    pub is_answered: bool,
    pub hears_peer: bool,
    /// What this host's firewall does with the pair's WireGuard packets, and with the overlay's
    /// packets inside them.
    pub port_firewall: FirewallFinding,
    pub overlay_firewall: FirewallFinding,
}
