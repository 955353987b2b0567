//! What the rest of the node knows about the paths. Between nodes without NAT, the mesh changes no
//! path on its own: its echoes may be lost in a firewall while pods reach each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The hints for all nodes, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathHints {
    /// The nodes that measure and heal their paths, with their other addresses.
    pub addresses: Arc<BTreeMap<String, Vec<IpAddr>>>,
    /// The nodes that the managers have given up.
    pub lost: Arc<BTreeSet<String>>,
    /// The nodes that no traffic reaches through the tunnel.
    pub cut: BTreeSet<String>,
    pub allows_relays: bool,
}

/// The hints for one pair. The default leaves its path alone.
#[derive(Clone, Copy, Default)]
pub(super) struct Hint<'a> {
    pub(super) addresses: &'a [IpAddr],
    pub(super) is_measured: bool,
    pub(super) is_lost: bool,
    pub(super) is_cut: bool,
    pub(super) may_relay: bool,
}

impl PathHints {
    pub(super) fn between(&self, own: &str, peer: &str) -> Hint<'_> {
        let addresses = self.addresses.get(peer);
        let is_measured = addresses.is_some() && self.addresses.contains_key(own);
        let is_lost = self.lost.contains(peer);
        Hint {
            addresses: addresses.map_or(&[], Vec::as_slice),
            is_measured,
            is_lost,
            is_cut: self.cut.contains(peer) && !is_lost,
            may_relay: self.allows_relays && is_measured,
        }
    }
}
