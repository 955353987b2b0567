//! Translates the choices for bad paths into what the kernel and the Services need. Pure.

use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_agent_state::Assignments;
use pontoon_discovery::services::{UnreachableNode, UnreachableNodes};
use pontoon_ip_family::{IpFamily, Stack};
use pontoon_model::paths::PathOffer;
use pontoon_model::settings::SKIP_UNREACHABLE_NODES;
use pontoon_network::{IPV6_MTU_MIN, NarrowPaths, PeerPath, PeerPaths, Vxlan, wireguard};
use pontoon_paths::{Choice, Choices};

use crate::config::NetworkConfig;
use crate::topology::pod_range;

/// The cures in the pod network, and for the connections between the hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cures {
    pub paths: PeerPaths,
    pub narrow: NarrowPaths,
}

impl Cures {
    /// `mtu_limit` applies to all paths. It is set if the link carries less than the pods' devices.
    pub(crate) fn of(
        config: &NetworkConfig,
        assignments: &Assignments,
        choices: &Choices,
        mtu_limit: Option<u32>,
    ) -> Self {
        let mut cures = Self::default();
        cures.narrow.ports.clone_from(&config.cluster_tcp_ports);

        if let Some(limit) = mtu_limit {
            for name in assignments.nodes.keys().filter(|name| **name != config.node_name) {
                cures.add_pods(assignments, name, Choice { mtu: Some(limit), ..Choice::default() });
            }
        }
        for (name, choice) in choices {
            let mtu = choice.mtu.into_iter().chain(mtu_limit).min();
            cures.add_pods(assignments, name, Choice { mtu, ..*choice });
            if let Some(mtu) = choice.mtu {
                cures.add_host(assignments, name, mtu + Vxlan::OVERHEAD);
            }
        }
        cures
    }

    fn add_pods(&mut self, assignments: &Assignments, name: &str, choice: Choice) {
        if choice.mtu.is_none() && choice.address.is_none() {
            return;
        }
        let is_encrypted = assignments.is_encrypted();
        let Some(node) = assignments.nodes.get(name) else { return };
        let Some(underlay) = assignments.underlay(name, is_encrypted) else { return };

        let probe = choice.mtu.and_then(|_| PathOffer::of(node)).map(|offer| offer.probe);
        let address = choice.address.filter(|_| !is_encrypted);
        self.paths.insert(underlay, PeerPath { mtu: choice.mtu, probe, address });

        if let Some((range, mtu)) = pod_range(node).zip(choice.mtu) {
            let stacks = IpFamily::BOTH.map(|family| Stack::of(family, assignments.ipv6_prefix()));
            let ranges = stacks.into_iter().flatten().map(|stack| stack.range(range.trunc()));
            self.narrow.ranges.extend(ranges.map(|range| (range, mtu)));
        }
    }

    /// `mtu` is that below VXLAN. The path below the tunnel carries more, so that is safe there.
    fn add_host(&mut self, assignments: &Assignments, name: &str, mtu: u32) {
        let peer = assignments.tunnel.get(name);
        if let Some(peer) = peer.filter(|_| assignments.is_encrypted()) {
            self.narrow.ranges.insert(IpNet::V4(peer.address.into()), mtu);
        }

        let advertised = assignments.underlay(name, false).map(IpAddr::V4);
        let endpoint = peer.and_then(|peer| peer.endpoint).map(|endpoint| endpoint.ip());
        for address in advertised.into_iter().chain(endpoint) {
            // The nodes behind one NAT share an address.
            let smallest = self.narrow.hosts.entry(address.into()).or_insert(mtu);
            *smallest = mtu.min(*smallest);
        }
    }
}

/// The paths of an overlay network whose devices have this MTU.
pub(crate) fn segment_paths(
    assignments: &Assignments,
    choices: &Choices,
    is_encrypted: bool,
    device_mtu: u32,
) -> PeerPaths {
    // The probes measure the pod network.
    let adds_tunnel = is_encrypted && !assignments.is_encrypted();
    let path = |(name, choice): (&String, &Choice)| {
        let mtu = choice.mtu.map(|mtu| if adds_tunnel { wireguard::overlay_mtu(mtu) } else { mtu });
        let path = PeerPath {
            mtu: mtu.filter(|mtu| *mtu < device_mtu),
            probe: None,
            address: choice.address.filter(|_| !is_encrypted),
        };
        if path == PeerPath::default() {
            return None;
        }
        Some((assignments.underlay(name, is_encrypted)?, path))
    };
    choices.iter().filter_map(path).collect()
}

/// What the cures leave broken with dual stack, if anything.
pub(crate) fn ipv6_problem(assignments: &Assignments, choices: &Choices) -> Option<String> {
    assignments.ipv6_prefix()?;
    let mtus = choices.iter().filter_map(|(name, choice)| Some((choice.mtu?, name)));
    let (mtu, name) = mtus.min().filter(|(mtu, _)| *mtu < IPV6_MTU_MIN)?;
    Some(format!(
        "the path to node {name} carries pods' packets of only {mtu} bytes, and IPv6 needs \
         {IPV6_MTU_MIN}; IPv4 and new TCP connections work, but larger UDP packets of IPv6 are \
         lost; raise the path's MTU, or let ICMP and fragments pass"
    ))
}

/// Whether both have the same MTUs and addresses.
pub(crate) fn same_paths(old: &Choices, new: &Choices) -> bool {
    let [old, new] = [old, new].map(|choices| {
        let paths = choices.iter().map(|(name, choice)| (name, (choice.mtu, choice.address)));
        paths.filter(|(_, path)| *path != (None, None))
    });
    old.eq(new)
}

/// The nodes whose pods this node skips as endpoints.
pub(crate) fn unreachable_nodes(assignments: &Assignments, choices: &Choices) -> UnreachableNodes {
    if !SKIP_UNREACHABLE_NODES.is_on(assignments.settings()) {
        return UnreachableNodes::new();
    }

    let is_encrypted = assignments.is_encrypted();
    let node = |(name, choice): (&String, &Choice)| {
        let pods = pod_range(assignments.nodes.get(name)?)?;
        let has_direct_route = choice.is_direct && !is_encrypted;
        Some((name.clone(), UnreachableNode { pods, has_direct_route, is_encrypted }))
    };
    choices.iter().filter(|(_, choice)| choice.is_unreachable).filter_map(node).collect()
}

#[cfg(test)]
mod tests;
