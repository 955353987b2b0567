//! The node's pod network: the bridge, the VXLAN overlay and its peers, and a veth pair for each
//! pod.

mod devices;
mod peers;
mod pods;
mod port_filter;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::MutexGuard;
use pontoon_metrics::maps::{Counted, Entries};
use pontoon_model::tunnel;
use pontoon_network::{
    BlockedTraffic, DirectRoutes, ForwardGuard, ForwardingSettings, HostForwarding, MssClamp,
    NarrowPaths, Network, NetworkError, NetworkWatch, OverlayGuard, OverlayPeer, PodNamespaces,
    PortGuard, TransportProtocol,
};
use pontoon_paths::Choices;
use tokio::sync::{Notify, watch};
use tracing::warn;

use crate::admission::PortAdmission;
use crate::config::NetworkConfig;
use crate::firewall::HostFirewall;
use crate::ipam::Ipam;
use crate::ipv6::Ipv6Network;
use crate::pod_network::{PodNetwork, PodNetworkError};
use crate::{ports, stored_border};
use devices::Underlay;
pub(crate) use pods::interface_name;
use port_filter::{BridgePorts, PortFilter};

/// The node's pod network.
pub(crate) struct NodeNetwork {
    network: Network,
    pub(crate) ipv6: Ipv6Network,
    pub(crate) mss_clamp: MssClamp,
    overlay_guard: OverlayGuard,
    pub(crate) forward_guard: ForwardGuard,
    pub(crate) direct_routes: DirectRoutes,
    /// `None` if the kernel has no bridge filter, or pods may send from any address.
    port_filter: tokio::sync::Mutex<Option<PortFilter>>,
    pub(crate) firewall: HostFirewall,
    pub(crate) admission: PortAdmission,
    watch: NetworkWatch,
    config: NetworkConfig,
    state: Counted<PodAddresses>,
    /// Whether pods can be connected.
    up: watch::Sender<bool>,
    /// Notified at each resync, for the table of the NetworkPolicies.
    pub(crate) resynced: Notify,
    pub(crate) proxy_ports: watch::Sender<ProxyPortSet>,
    /// What the probes have found to be best for each peer.
    pub(crate) path_choices: watch::Sender<Arc<Choices>>,
    /// The peers to which probes can take a direct route; `None` until that is known.
    pub(crate) direct_candidates: watch::Sender<Option<BTreeSet<String>>>,
}

/// The ports at which the proxy listens; `None` until the daemon has looked for it.
pub(crate) type ProxyPortSet = Option<Vec<u16>>;

/// The addresses of the node's pods.
#[derive(Default)]
struct PodAddresses {
    /// Set once the bridge exists.
    ipam: Option<Ipam>,
    underlay: Underlay,
    /// Those of the connected pods, to restore their links.
    namespaces: PodNamespaces,
    /// Addresses of recovered pods by uid, while the pod range is unknown.
    recovered: BTreeMap<String, Ipv4Addr>,
    /// Likewise the addresses that pods had before this daemon started.
    former: Vec<(String, Ipv4Addr)>,
    /// The bridge ports of the connected pods.
    bridge_ports: BridgePorts,
}

impl Entries for PodAddresses {
    fn entries(&self) -> usize {
        let allocated = self.ipam.as_ref().map_or(0, |ipam| ipam.owners().len());
        allocated + self.namespaces.len() + self.recovered.len() + self.bridge_ports.len()
    }
}

impl NodeNetwork {
    /// The pod network of the calling thread's network namespace. `network` must belong to the same
    /// namespace.
    pub(crate) fn new(network: Network, config: NetworkConfig) -> Result<Self, NetworkError> {
        let table = |name: &str| format!("{}-{name}", config.table);
        let devices = vec![config.bridge.clone(), config.vxlan.clone()];
        let ranges =
            vec![config.cluster_cidr.into(), config.service_cidr.into(), tunnel::RANGE.into()];
        let open_at =
            config.listen_address.map_or_else(Vec::new, |one| vec![one.into(), tunnel::RANGE]);
        Ok(Self {
            ipv6: Ipv6Network::new(network.clone(), config.clone()),
            admission: PortAdmission::new(network.clone(), config.clone())?,
            network,
            mss_clamp: MssClamp::new(&table("mss"))?,
            overlay_guard: OverlayGuard::new(
                &table("overlay"),
                config.vxlan_port,
                config.vxlan_id,
            )?
            .only_at(open_at),
            forward_guard: ForwardGuard::new(&table("forward"), forwarding(&config))?
                .with_direct(stored_border::load(&config)),
            direct_routes: DirectRoutes::new()?,
            port_filter: tokio::sync::Mutex::new(Some(PortFilter {
                guard: PortGuard::new(&table("ports"))?,
                written: None,
            })),
            firewall: HostFirewall::new(config.clone())?,
            watch: NetworkWatch::new(&config.table, devices)?.with_ranges(ranges),
            proxy_ports: watch::Sender::default(),
            path_choices: watch::Sender::default(),
            direct_candidates: watch::Sender::default(),
            config,
            state: Counted::default(),
            up: watch::Sender::new(false),
            resynced: Notify::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, PodAddresses> {
        // Each change of the state is a single assignment, so a panic leaves it consistent.
        self.state.lock()
    }

    pub(crate) fn config(&self) -> &NetworkConfig {
        &self.config
    }

    /// Waits until another program may have removed a device, address, route or table of this node.
    pub(crate) async fn changed(&self) {
        if let Err(error) = self.watch.changed().await {
            warn!(%error, "no notifications of network changes; relying on the periodic resync");
            std::future::pending().await
        }
    }

    /// Lets the host forward the packets of pods and containers, and no others than before.
    pub(crate) async fn ensure_forwarding(&self, with_ipv6: bool) -> Result<(), NetworkError> {
        // The filter must exist before forwarding is enabled.
        let host = self.network.host_forwarding().await?;
        self.forward_guard.ensure(host.clone()).await?;
        self.ipv6.guard_forwarding(&self.forward_guard, with_ipv6).await?;
        match host {
            HostForwarding::All => self.network.ensure_router().await,
            HostForwarding::Links(_) => self.network.ensure_forwarding().await,
        }
    }

    /// Reverts [`Self::ensure_forwarding`].
    pub(crate) async fn stop_forwarding(&self) -> Result<(), NetworkError> {
        self.network.stop_forwarding().await?;
        self.forward_guard.remove().await.map(drop)
    }

    /// The host's links and routes.
    pub(crate) fn kernel(&self) -> &Network {
        &self.network
    }

    /// The node's pod range; `None` until it has one.
    pub(crate) fn range(&self) -> Option<Ipv4Net> {
        self.lock().ipam.as_ref().map(Ipam::range)
    }

    /// Routes packets from 127.0.0.1 to pods. The service table must exist before, because it
    /// protects the programs that listen on the host's loopback interface.
    pub(crate) async fn route_loopback(&self) -> Result<(), PodNetworkError> {
        let devices = vec![self.config.bridge.clone(), self.config.vxlan.clone()];
        Ok(self.network.route_loopback(devices).await?)
    }

    /// The node ports and host ports on which a program of the host listens at 127.0.0.1. There
    /// they are not redirected to pods.
    pub(crate) async fn kept_ports(
        &self,
        is_published: impl Fn(&(TransportProtocol, u16)) -> bool,
    ) -> Result<BTreeSet<(TransportProtocol, u16)>, PodNetworkError> {
        Ok(ports::kept_ports(&self.network, is_published).await?)
    }

    /// Describes the program that uses a port at the bridge's address, if there is one.
    pub(crate) async fn program_at_gateway(&self, port: u16) -> Option<String> {
        let gateway = self.gateway()?;
        for protocol in [TransportProtocol::Udp, TransportProtocol::Tcp] {
            let program = ports::program_at(&self.network, gateway, (protocol, port)).await;
            if let Some(program) = program {
                return Some(program.to_string());
            }
        }
        None
    }

    /// Opens the host's firewall for pods where possible; returns the chains that
    /// still drop their packets. `peer` is another node, if any.
    pub(crate) async fn open_firewall(
        &self,
        peer: Option<OverlayPeer>,
    ) -> Result<Vec<BlockedTraffic>, PodNetworkError> {
        let Some(gateway) = self.gateway() else { return Ok(Vec::new()) };
        let local = self.lock().underlay.address.unwrap_or(self.config.node_address);
        Ok(self.firewall.open(&self.network, (local, gateway), peer).await?)
    }

    /// Waits until another program may have changed the host's firewall.
    pub(crate) async fn firewall_changed(&self) {
        self.firewall.changed().await;
    }

    /// Whether pods can be connected. Notifies of changes.
    pub(crate) fn up(&self) -> watch::Receiver<bool> {
        self.up.subscribe()
    }

    /// Removes the node's network devices, and its rules in the host's firewall.
    pub(crate) async fn remove(&self) -> Result<(), PodNetworkError> {
        self.network.hold_addresses(BTreeSet::new(), std::time::Duration::ZERO).await?;
        self.network.cleanup().await?;
        self.direct_routes.set(Vec::new(), true).await?;
        stored_border::save(&self.config, None).await;
        self.network.defend_ranges(Vec::new()).await?;
        self.mss_clamp.set(NarrowPaths::default()).await?;
        self.overlay_guard.remove().await?;
        self.stop_forwarding().await?;
        if let Some(port_filter) = self.port_filter.lock().await.as_ref() {
            port_filter.guard.remove().await?;
        }
        self.firewall.remove().await?;
        *self.lock() = PodAddresses::default();
        Ok(())
    }
}

/// The node's forwarding rules.
fn forwarding(config: &NetworkConfig) -> ForwardingSettings {
    ForwardingSettings {
        cluster_cidr: config.cluster_cidr,
        service_cidr: config.service_cidr,
        // A relay forwards from the tunnel into the tunnel.
        devices: vec![config.bridge.clone(), config.vxlan.clone(), config.tunnel.clone()],
        vxlan_device: config.vxlan.clone(),
        vxlan_port: config.vxlan_port,
        vni: config.vxlan_id,
        vxlan_to: config.allow_vxlan_to.clone(),
        from: config.forward_from.clone(),
        metadata: config.allow_metadata,
    }
}
