//! The node's pod network: the bridge, the VXLAN overlay and its peers, and a veth pair for each
//! pod.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use fnv::FnvHasher;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use parking_lot::{Mutex, MutexGuard};
use pontoon_agent_state::Assignments;
use pontoon_model::tunnel;
use pontoon_network::{
    Attached, Attachment, Bridge, DirectRoutes, ForwardGuard, ForwardingSettings, HostForwarding,
    IPV6_MTU_MIN, MssClamp, NarrowPaths, Network, NetworkError, NetworkWatch, OverlayGuard,
    OverlayPeer, PeerPaths, PodNamespace, PodNamespaces, PortGuard, TransportProtocol, Vxlan,
    wireguard,
};
use pontoon_paths::Choices;
use tokio::sync::{Notify, watch};
use tracing::{debug, info, warn};

use crate::config::NetworkConfig;
use crate::firewall::HostFirewall;
use crate::host_ports::PodPort;
use crate::ipam::{Ipam, PROBE_OWNER};
use crate::ipv6::{Ipv6Network, NodeIpv6};
use crate::pod_network::{PodNetwork, PodNetworkError};
use crate::{ports, stored_border};

/// The MTU for pods if the underlay's is unknown.
const DEFAULT_MTU: u32 = 1500 - Vxlan::OVERHEAD;
/// The problem of a machine without nftables' family `bridge`.
const NO_SOURCE_FILTER: &str = "pods can use each other's addresses, because the kernel has no nftables filter for bridges \
                                (CONFIG_NF_TABLES_BRIDGE); --allow-spoofing accepts that";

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
    watch: NetworkWatch,
    config: NetworkConfig,
    state: Mutex<PodAddresses>,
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

/// The pods' bridge ports, which are the host's ends of their veth pairs: the address of each pod
/// by the port's interface index.
type BridgePorts = BTreeMap<u32, Ipv4Addr>;

/// The anti-spoofing filter of the pods' bridge ports.
struct PortFilter {
    /// The filter in the kernel.
    guard: PortGuard,
    /// The ports that the kernel's filter has; `None` if that is unknown, as after an error.
    written: Option<BridgePorts>,
}

/// What carries the overlay's packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Underlay {
    /// See [`NetworkConfig::underlay`].
    address: Option<Ipv4Addr>,
    is_encrypted: bool,
    /// The MTU of an overlay outside of the tunnel.
    plain_mtu: u32,
    is_dual_stack: bool,
}

impl Underlay {
    /// The MTU of the pods' devices.
    fn pod_mtu(self) -> u32 {
        if self.is_dual_stack { self.overlay_mtu().max(IPV6_MTU_MIN) } else { self.overlay_mtu() }
    }

    /// The largest packet of a pod that leaves the node in one piece.
    fn overlay_mtu(self) -> u32 {
        if self.is_encrypted { wireguard::overlay_mtu(self.plain_mtu) } else { self.plain_mtu }
    }
}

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
            state: Mutex::default(),
            up: watch::Sender::new(false),
            resynced: Notify::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, PodAddresses> {
        // Each change of the state is a single assignment, so a panic leaves it consistent.
        self.state.lock()
    }

    /// Reserves the address of a pod that an earlier daemon started.
    pub(crate) fn adopt(&self, uid: &str, address: Ipv4Addr) {
        let mut state = self.lock();
        match &mut state.ipam {
            Some(ipam) => {
                if !ipam.adopt(uid, address) {
                    warn!(uid, %address, "a recovered pod's address is in use or out of range");
                }
            }
            None => {
                state.recovered.insert(uid.to_owned(), address);
            }
        }
    }

    /// Keeps other pods from an address that this one had, as long as there are others.
    pub(crate) fn remember(&self, uid: &str, address: Ipv4Addr) {
        let mut state = self.lock();
        match &mut state.ipam {
            Some(ipam) => ipam.remember(uid, address),
            None => state.former.push((uid.to_owned(), address)),
        }
    }

    /// The pods' uids and addresses.
    pub(crate) fn addresses(&self) -> Vec<(String, Ipv4Addr)> {
        let state = self.lock();
        let owners = state.ipam.as_ref().map_or(&state.recovered, Ipam::owners).clone();
        owners.into_iter().filter(|(owner, _)| owner != PROBE_OWNER).collect()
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

    /// Enables address allocation, after reserving the addresses of the recovered pods.
    fn set_ipam(&self, mut ipam: Ipam) {
        let mut state = self.lock();
        for (uid, address) in std::mem::take(&mut state.recovered) {
            if !ipam.adopt(&uid, address) {
                let range = ipam.range();
                warn!(uid, %address, %range, "a recovered pod's address is out of range");
            }
        }
        for (uid, address) in std::mem::take(&mut state.former) {
            ipam.remember(&uid, address);
        }
        state.ipam = Some(ipam);
    }

    /// Updates the anti-spoofing filter from the links in the kernel: each bridge port accepts only
    /// its pod's address.
    async fn sync_port_filter(&self) -> Result<(), PodNetworkError> {
        let before = self.lock().bridge_ports.clone();
        let attached = self.network.attachments().await?;
        {
            let mut state = self.lock();
            let Some(ipam) = &state.ipam else { return Ok(()) };
            let address = |port: &Attached| Some((port.index, ipam.address(&port.tag)?));
            // Pods that were connected meanwhile may be missing in `attached`.
            let added = state.bridge_ports.iter().filter(|(index, _)| !before.contains_key(index));
            let added = added.map(|(index, address)| (*index, *address));
            state.bridge_ports = attached.iter().filter_map(address).chain(added).collect();
        }
        // Another program may have removed the filter: write it even if the ports are the same.
        if let Some(port_filter) = self.port_filter.lock().await.as_mut() {
            port_filter.written = None;
        }
        self.write_port_filter().await
    }

    /// Writes the filter if the ports changed, and the pods' IPv6 neighbours. Changes that arrive
    /// meanwhile are written together.
    async fn write_port_filter(&self) -> Result<(), PodNetworkError> {
        // The lock is held until the end, so that an older list of ports does not replace a newer
        // one.
        let mut slot = self.port_filter.lock().await;
        let bridge_ports = self.lock().bridge_ports.clone();
        self.ipv6.note(self.ipv6.set_pods(bridge_ports.values()).await);

        let Some(port_filter) = slot.as_mut() else { return Ok(()) };
        if self.config.allow_spoofing {
            // An earlier daemon may have written the filter.
            port_filter.guard.remove().await?;
            *slot = None;
            return Ok(());
        }
        if port_filter.written.as_ref() == Some(&bridge_ports) {
            return Ok(());
        }
        match port_filter.guard.set(bridge_ports.clone(), self.ipv6.wanted()).await {
            Err(error) if error.is_unsupported() => {
                debug!(%error, "no anti-spoofing filter");
                *slot = None;
                Ok(())
            }
            result => {
                port_filter.written = result.is_ok().then_some(bridge_ports);
                Ok(result?)
            }
        }
    }

    /// Why pods can use each other's addresses, if the kernel cannot filter them.
    pub(crate) async fn source_filter_problem(&self) -> Option<String> {
        let is_missing = !self.config.allow_spoofing && self.port_filter.lock().await.is_none();
        is_missing.then(|| NO_SOURCE_FILTER.to_owned())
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

    /// Opens the host's firewall for pods where possible; returns a sentence for each chain that
    /// still drops their packets. `peer` is another node, if any.
    pub(crate) async fn open_firewall(
        &self,
        peer: Option<OverlayPeer>,
    ) -> Result<Vec<String>, PodNetworkError> {
        let Some(gateway) = self.gateway() else { return Ok(Vec::new()) };
        let local = self.lock().underlay.address.unwrap_or(self.config.node_address);
        let blocked = self.firewall.open(&self.network, (local, gateway), peer).await?;
        Ok(blocked.iter().map(ToString::to_string).collect())
    }

    /// Waits until another program may have changed the host's firewall.
    pub(crate) async fn firewall_changed(&self) {
        self.firewall.changed().await;
    }

    /// The largest MTU for pods that the link with the node's address allows. It can change, for
    /// example with a new DHCP lease. `None` if no link has the address.
    async fn plain_mtu(&self) -> Option<u32> {
        if tunnel::is_tunnel_address(self.config.node_address.into()) {
            return Some(self.host_mtu().await?.saturating_sub(Vxlan::OVERHEAD));
        }

        let addresses = self.network.addresses().await.ok()?;
        let mut underlay = addresses.iter();
        let underlay = underlay.find(|one| one.address.addr() == self.config.node_address)?;
        Some(underlay.mtu.saturating_sub(Vxlan::OVERHEAD))
    }

    /// Whether pods can be connected. Notifies of changes.
    pub(crate) fn up(&self) -> watch::Receiver<bool> {
        self.up.subscribe()
    }

    /// Accepts VXLAN packets from these nodes only. Call this before the overlay is created or gets
    /// new peers.
    pub(crate) async fn admit(&self, peers: &[OverlayPeer]) -> Result<(), PodNetworkError> {
        let nodes = peers.iter().map(|peer| peer.underlay).collect();
        Ok(self.overlay_guard.admit(nodes).await?)
    }

    /// Configures the overlay's peers.
    pub(crate) async fn set_peers(
        &self,
        peers: Vec<OverlayPeer>,
        paths: &PeerPaths,
    ) -> Result<(), PodNetworkError> {
        let change =
            self.network.set_peers(&self.config.vxlan, peers.clone(), paths.clone()).await?;
        self.ipv6.set_peers(&peers, paths).await;
        if change != pontoon_network::PeerChange::default() {
            info!(added = change.added, removed = change.removed, "the overlay's peers changed");
        }
        Ok(())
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

impl PodNetwork for NodeNetwork {
    fn gateway(&self) -> Option<Ipv4Addr> {
        self.lock().ipam.as_ref().map(Ipam::gateway)
    }

    fn ipv6(&self) -> Option<NodeIpv6> {
        self.ipv6.ready()
    }

    fn mtu(&self) -> Option<u32> {
        let state = self.lock();
        state.ipam.as_ref().map(|_| state.underlay.plain_mtu)
    }

    fn allocate(&self, uid: &str) -> Result<Ipv4Addr, PodNetworkError> {
        match &mut self.lock().ipam {
            Some(ipam) => Ok(ipam.allocate(uid)?),
            None => Err(PodNetworkError::NoRange),
        }
    }

    fn check_ports<'a>(
        &'a self,
        ports: &'a [PodPort],
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            let conflict =
                ports::first_conflict(&self.network, self.config.cluster_cidr, ports).await;
            conflict.map_or(Ok(()), |conflict| Err(PodNetworkError::PortInUse(conflict)))
        })
    }

    fn attach<'a>(
        &'a self,
        netns: PathBuf,
        uid: &'a str,
        ip: Ipv4Addr,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            let (gateway, mtu) = {
                let state = self.lock();
                let gateway = state.ipam.as_ref().map(Ipam::gateway);
                (gateway.ok_or(PodNetworkError::NoRange)?, state.underlay.pod_mtu())
            };
            let ipv6 = self.ipv6.ready().map(|node| node.prefix.address(ip));
            self.recover(netns.clone(), uid, ip, ipv6);
            let attachment = Attachment {
                netns,
                host_ifname: interface_name(uid),
                ifname: "eth0".to_owned(),
                address: Ipv4Net::from(ip),
                ipv6,
                gateway,
                mtu,
                bridge: self.config.bridge.clone(),
                tag: uid.to_owned(),
            };
            let port = self.network.attach(attachment).await?;
            self.lock().bridge_ports.insert(port, ip);
            self.write_port_filter().await
        })
    }

    fn recover(&self, netns: PathBuf, uid: &str, ip: Ipv4Addr, ipv6: Option<Ipv6Addr>) {
        let pod = PodNamespace { path: netns, address: ip, ipv6 };
        self.lock().namespaces.insert(uid.to_owned(), pod);
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // The kernel has usually removed the veth pair with the pod's namespace.
            if let Err(error) = self.network.detach(&interface_name(uid)).await {
                debug!(uid, %error, "cannot remove a pod's veth pair");
            }
            {
                let mut state = self.lock();
                state.recovered.remove(uid);
                state.namespaces.remove(uid);
                if let Some(ipam) = &mut state.ipam {
                    let address = ipam.address(uid);
                    ipam.release(uid);
                    state.bridge_ports.retain(|_, port_address| Some(*port_address) != address);
                }
            }
            if let Err(error) = self.write_port_filter().await {
                debug!(uid, %error, "cannot remove a pod's port from the filter");
            }
        })
    }
}

/// The node's forwarding rules.
fn forwarding(config: &NetworkConfig) -> ForwardingSettings {
    ForwardingSettings {
        cluster_cidr: config.cluster_cidr,
        service_cidr: config.service_cidr,
        // A relay forwards from the tunnel into the tunnel.
        devices: vec![config.bridge.clone(), config.vxlan.clone(), config.tunnel.clone()],
        overlay: (config.vxlan_port, config.vxlan_id),
        from: config.forward_from.clone(),
        metadata: config.allow_metadata,
    }
}

/// The name of the host's end of a pod's veth pair: the kernel allows 15 bytes, and a uid has 36.
pub(crate) fn interface_name(uid: &str) -> String {
    // Only the uids of pods on this node must differ.
    let mut hasher = FnvHasher::default();
    hasher.write(uid.as_bytes());
    let hash = hasher.finish();
    format!("pn{:012x}", hash & 0xffff_ffff_ffff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_names_fit_and_differ() {
        let names = ["a", "b", "0b5e7a4e-8f0e-4f0e-9f0e-0b5e7a4e8f0e"].map(interface_name);
        assert!(names.iter().all(|name| name.len() <= 15));
        assert!(names[0] != names[1] && names[1] != names[2]);
    }
}
