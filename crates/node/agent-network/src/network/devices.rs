//! The pods' bridge and the VXLAN device, and their MTU.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use pontoon_agent_state::Assignments;
use pontoon_model::tunnel;
use pontoon_network::{Bridge, IPV6_MTU_MIN, TransportProtocol, Vxlan, wireguard};
use tracing::{info, warn};

use super::NodeNetwork;
use crate::ipam::Ipam;
use crate::pod_network::PodNetworkError;
use crate::ports;

/// The MTU for pods if the underlay's is unknown.
const DEFAULT_MTU: u32 = 1500 - Vxlan::OVERHEAD;

/// What carries the overlay's packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Underlay {
    /// See [`crate::NetworkConfig::underlay`].
    pub(super) address: Option<Ipv4Addr>,
    is_encrypted: bool,
    /// The MTU of an overlay outside of the tunnel.
    pub(super) plain_mtu: u32,
    is_dual_stack: bool,
}

impl Underlay {
    /// The MTU of the pods' devices.
    pub(super) fn pod_mtu(self) -> u32 {
        if self.is_dual_stack { self.overlay_mtu().max(IPV6_MTU_MIN) } else { self.overlay_mtu() }
    }

    /// The largest packet of a pod that leaves the node in one piece.
    fn overlay_mtu(self) -> u32 {
        if self.is_encrypted { wireguard::overlay_mtu(self.plain_mtu) } else { self.plain_mtu }
    }
}

impl NodeNetwork {
    /// Creates the bridge and the overlay for the node's pod range. If they exist already, `resync`
    /// restores what another program has removed from them. Returns whether the overlay needs its
    /// peers again: it has moved into the tunnel or out of it, or has got IPv6.
    pub(crate) async fn ensure(
        &self,
        range: Ipv4Net,
        assignments: &Assignments,
        resync: bool,
    ) -> Result<bool, PodNetworkError> {
        let is_encrypted = assignments.is_encrypted();
        let address = self.config.underlay(assignments, is_encrypted);
        let existing = {
            let state = self.lock();
            let is_same = |ipam: &Ipam| ipam.range() == range.trunc();
            state.ipam.as_ref().is_some_and(is_same).then_some(state.underlay)
        };
        let has_moved =
            existing.is_some_and(|old| (old.address, old.is_encrypted) != (address, is_encrypted));
        let prefix = assignments.ipv6_prefix();
        let is_changed = has_moved || prefix != self.ipv6.wanted();
        if existing.is_some() && !resync && !is_changed {
            return Ok(false);
        }

        let last_mtu = existing.map_or(DEFAULT_MTU, |old| old.plain_mtu);
        let plain_mtu = self.plain_mtu().await.unwrap_or(last_mtu);
        let underlay =
            Underlay { address, is_encrypted, plain_mtu, is_dual_stack: prefix.is_some() };
        self.ensure_devices(range, underlay).await?;
        let gateway = Ipv4Net::new_assert(Ipam::new(range)?.gateway(), range.prefix_len());
        self.ipv6.ensure(prefix, gateway, &self.forward_guard).await;

        let pods = {
            let mut state = self.lock();
            state.underlay = underlay;
            state.namespaces.clone()
        };
        if existing.is_none() {
            self.set_ipam(Ipam::new(range)?);
            info!(%range, mtu = underlay.pod_mtu(), "the node's network is up");
            self.up.send_replace(true);
        }
        self.network.restore_pods(pods, gateway.addr(), underlay.pod_mtu()).await?;
        self.sync_port_filter().await.map(|()| is_changed)
    }

    /// Creates the bridge, the overlay and the routes, or corrects them if they exist.
    async fn ensure_devices(
        &self,
        range: Ipv4Net,
        underlay: Underlay,
    ) -> Result<(), PodNetworkError> {
        let (bridge, config, mtu) = (self.config.bridge.clone(), &self.config, underlay.pod_mtu());
        let gateway = Ipam::new(range)?.gateway();
        let address = Ipv4Net::new(gateway, range.prefix_len()).unwrap_or(range);
        self.ensure_forwarding(false).await?;
        self.network.ensure_bridge(Bridge { name: bridge.clone(), address, mtu }).await?;
        let vxlan = Vxlan {
            name: config.vxlan.clone(),
            vni: config.vxlan_id,
            // Without an address, the overlay has no peers.
            local: underlay.address.unwrap_or(config.node_address),
            port: config.vxlan_port,
            subnet: range.trunc(),
            mtu,
        };
        if let Err(error) = self.network.ensure_vxlan(vxlan).await {
            let port = (TransportProtocol::Udp, config.vxlan_port);
            let program = match error.is_port_in_use() {
                true => ports::program_at(&self.network, Ipv4Addr::UNSPECIFIED, port).await,
                false => None,
            };
            return Err(program.map_or_else(|| error.into(), PodNetworkError::PortInUse));
        }
        self.network.ensure_route(config.service_cidr, &bridge).await?;
        let pods = self.network.reattach_ports(&bridge).await?;
        if pods > 0 {
            warn!(pods, bridge, "another program removed the pods' bridge; restored it");
        }
        Ok(())
    }

    /// The MTU of the pods' devices; `None` until the node has its pod range.
    pub(crate) fn pod_mtu(&self) -> Option<u32> {
        let state = self.lock();
        state.ipam.as_ref().map(|_| state.underlay.pod_mtu())
    }

    /// What the overlay carries, if the devices have more for the sake of IPv6.
    pub(crate) fn mtu_limit(&self) -> Option<u32> {
        let underlay = self.lock().underlay;
        Some(underlay.overlay_mtu()).filter(|mtu| *mtu < underlay.pod_mtu())
    }

    /// The MTU of the link with the default route or, without IPv4, of those with IPv6.
    pub(crate) async fn host_mtu(&self) -> Option<u32> {
        let Some(uplink) = self.network.default_address().await.ok()? else {
            return self.network.ipv6_mtu().await;
        };
        Some(uplink.mtu)
    }

    /// The largest MTU for pods that the link with the node's address allows. It can change, for
    /// example with a new DHCP lease. `None` if no link has the address.
    async fn plain_mtu(&self) -> Option<u32> {
        if tunnel::is_tunnel_address(self.config.node_address.into()) {
            return Some(self.host_mtu().await?.saturating_sub(Vxlan::OVERHEAD));
        }

        let addresses = self.network.addresses().await.ok()?;
        let mut underlay = addresses.iter();
        let underlay = underlay.find(|entry| entry.address.addr() == self.config.node_address)?;
        Some(underlay.mtu.saturating_sub(Vxlan::OVERHEAD))
    }
}
