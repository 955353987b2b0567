//! What the host's firewall does with the traffic of one other node, as evidence for a bad path.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use ipnet::Ipv4Net;
use pontoon_agent_state::Assignments;
use pontoon_model::paths::FirewallFinding;
use pontoon_network::{
    Opener, OverlayPeer, PortTraffic, RequiredTraffic, Ruling, TransportProtocol,
};

use super::first_pod_address;
use crate::network::NodeNetwork;
use crate::pod_network::PodNetwork;
use crate::topology::pod_range;

impl NodeNetwork {
    /// Evaluates all that pods need to reach those of this node: the ports of VXLAN and of the
    /// tunnel in both directions, and forwarding.
    pub(crate) async fn firewall_for(
        &self,
        assignments: &Assignments,
        node: &str,
    ) -> FirewallFinding {
        let is_encrypted = assignments.is_encrypted();
        let mut ruling = self.judge_overlay(assignments, node, is_encrypted).await;
        if is_encrypted {
            ruling = ruling.max(self.judge_tunnel(assignments, node).await);
        }
        firewall_finding(ruling)
    }

    /// Evaluates only what passes inside the tunnel, also while pods do not use it.
    pub(crate) async fn firewall_inside_tunnel(
        &self,
        assignments: &Assignments,
        node: &str,
    ) -> FirewallFinding {
        firewall_finding(self.judge_overlay(assignments, node, true).await)
    }

    /// Evaluates only the tunnel's port, in both directions.
    pub(crate) async fn firewall_at_tunnel_port(
        &self,
        assignments: &Assignments,
        node: &str,
    ) -> FirewallFinding {
        firewall_finding(self.judge_tunnel(assignments, node).await)
    }

    /// Whether no rule can drop packets between the pods in `range` and a peer's, on a direct route
    /// by this link or on the overlay.
    pub(crate) async fn forwards_all_ports(
        &self,
        range: Ipv4Net,
        link: &str,
        peer: OverlayPeer,
    ) -> bool {
        let config = self.config();
        let pods = RequiredTraffic {
            bridge: config.bridge.clone(),
            gateway: range.hosts().next().unwrap_or(range.addr()),
            overlay: config.vxlan.clone(),
            overlay_port: config.vxlan_port,
            tunnel: Some(config.tunnel.clone()),
            node: config.node_address,
            underlay: Some(link.to_owned()),
            uplink: None,
            peer: Some((peer.underlay, first_pod_address(&peer))),
        };
        self.firewall.firewall.forwards_all_ports(pods).await.unwrap_or(false)
    }

    async fn judge_tunnel(&self, assignments: &Assignments, node: &str) -> Ruling {
        let config = self.config();
        let is_behind_nat =
            |name: &str| assignments.tunnel.get(name).is_some_and(|peer| peer.is_behind_nat);
        let endpoint = assignments.tunnel.get(node).and_then(|peer| peer.endpoint);
        let Some(SocketAddr::V4(remote)) = endpoint else { return Ruling::Uncertain };

        let is_called = is_behind_nat(node) && !is_behind_nat(&config.node_name);
        let traffic = PortTraffic {
            protocol: TransportProtocol::Udp,
            // WireGuard leaves the source to the route.
            local: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, config.tunnel_port),
            remote,
            link: None,
            opener: if is_called { Opener::Remote } else { Opener::Local },
        };
        self.judge_port(traffic).await
    }

    async fn judge_overlay(
        &self,
        assignments: &Assignments,
        node: &str,
        is_encrypted: bool,
    ) -> Ruling {
        let config = self.config();
        let (Some(local), Some(gateway), Some(underlay), Some(subnet)) = (
            config.underlay(assignments, is_encrypted),
            self.gateway(),
            assignments.underlay(node, is_encrypted),
            assignments.nodes.get(node).and_then(|node| pod_range(node)),
        ) else {
            return Ruling::Uncertain;
        };

        let port = PortTraffic {
            protocol: TransportProtocol::Udp,
            local: SocketAddrV4::new(local, config.vxlan_port),
            remote: SocketAddrV4::new(underlay, config.vxlan_port),
            link: is_encrypted.then(|| config.tunnel.clone()),
            opener: Opener::Both,
        };
        let pods = RequiredTraffic {
            bridge: config.bridge.clone(),
            gateway,
            overlay: config.vxlan.clone(),
            overlay_port: config.vxlan_port,
            tunnel: Some(config.tunnel.clone()),
            node: local,
            underlay: None,
            uplink: None,
            peer: Some((underlay, first_pod_address(&OverlayPeer { underlay, subnet }))),
        };
        let forwarding = self.firewall.firewall.judge_forwarding(pods).await;
        forwarding.unwrap_or(Ruling::Uncertain).max(self.judge_port(port).await)
    }

    /// The firewall reconciler reports rules that cannot be read.
    async fn judge_port(&self, traffic: PortTraffic) -> Ruling {
        let rulings = self.firewall.firewall.judge_port(self.kernel(), traffic).await;
        rulings.map_or(Ruling::Uncertain, |rulings| rulings.inbound.max(rulings.outbound))
    }
}

/// A ruling as nodes tell it to each other.
#[must_use]
pub fn firewall_finding(ruling: Ruling) -> FirewallFinding {
    match ruling {
        Ruling::Admits => FirewallFinding::Admits,
        Ruling::Uncertain => FirewallFinding::Unknown,
        Ruling::Drops(sentence) => FirewallFinding::Drops(sentence),
    }
}
