//! The async interface to the links, addresses and routes of a network namespace.

use crate::links::Links;
use crate::{
    Attached, Attachment, Bridge, ClusterRange, HostAddress, HostForwarding, HostRoute, Ipv6Links,
    Link, Listener, MachineLink, NetworkError, OverlayPeer, PeerChange, PeerPaths, PodNamespaces,
    Result, Route, TransportProtocol, Vxlan, listeners, wireguard,
};
use ipnet::{Ipv4Net, Ipv6Net};
use pontoon_ip_family::{Ipv6Prefix, Stack};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The links of the network namespace in which it was created, whatever thread calls it. Cheap to
/// clone. Every link that it creates has its owner's name in its alias, by which
/// [`Network::cleanup`] finds it.
///
/// Netlink requests are synchronous and wait for RTNL, a lock that all namespaces share. So each
/// call runs on the runtime's blocking pool.
#[derive(Debug, Clone)]
pub struct Network(Arc<Links>);

impl Network {
    /// Opens the calling thread's namespace. `owner` (1 to 40 letters, digits, `-`) marks the
    /// links. Several owners in a namespace (a node, the local machines' switch) leave each other's
    /// links alone.
    pub fn new(owner: &str) -> Result<Self> {
        Ok(Self(Arc::new(Links::new(owner)?)))
    }

    /// Creates or updates the bridge, with its address, and sets it up.
    pub async fn ensure_bridge(&self, bridge: Bridge) -> Result<()> {
        self.run("create a bridge", move |links| links.ensure_bridge(&bridge)).await
    }

    /// Attaches pods' veths whose bridge was deleted to this one; returns their number.
    pub async fn reattach_ports(&self, bridge: &str) -> Result<usize> {
        let bridge = bridge.to_owned();
        self.run("reattach pods", move |links| links.reattach_ports(&bridge)).await
    }

    /// Sets `route_localnet` on these links, so that 127.0.0.1 can reach pods. Call
    /// [`crate::ServiceRules::sync`] first: its table keeps pods and neighbours from reaching
    /// services on the host's loopback.
    pub async fn route_loopback(&self, devices: Vec<String>) -> Result<()> {
        self.run("route the loopback address", move |links| links.route_loopback(&devices)).await
    }

    /// The listening IPv4 sockets of this namespace, on one port or on all.
    pub async fn listeners(
        &self,
        protocol: TransportProtocol,
        port: Option<u16>,
    ) -> Result<Vec<Listener>> {
        self.run("list the listening sockets", move |links| {
            links.run_inside(|| listeners::list(protocol, port))?
        })
        .await
    }

    /// Creates the VXLAN device. One with other parameters is replaced, and loses its peers.
    pub async fn ensure_vxlan(&self, vxlan: Vxlan) -> Result<()> {
        self.run("create a VXLAN device", move |links| links.ensure_vxlan(&vxlan)).await
    }

    /// Sets the overlay's peers, which are all other nodes. Correct entries are not touched.
    pub async fn set_peers(
        &self,
        vxlan: &str,
        peers: Vec<OverlayPeer>,
        paths: PeerPaths,
    ) -> Result<PeerChange> {
        let vxlan = vxlan.to_owned();
        self.run("set the overlay's peers", move |links| {
            links.set_peers(&vxlan, Stack::Ipv4, &peers, &paths)
        })
        .await
    }

    /// The same for some of the peers. All others stay as they are.
    pub async fn update_peers(
        &self,
        vxlan: &str,
        peers: Vec<OverlayPeer>,
        paths: PeerPaths,
    ) -> Result<()> {
        let vxlan = vxlan.to_owned();
        let update = move |links: &Links| links.update_peers(&vxlan, &peers, &paths);
        self.run("update the overlay's peers", update).await
    }

    /// Adds peers without reading the others. Returns false if a route to one of them existed,
    /// which only [`Network::set_peers`] corrects.
    pub async fn add_peers(
        &self,
        vxlan: &str,
        stack: Stack,
        peers: Vec<OverlayPeer>,
        paths: PeerPaths,
    ) -> Result<bool> {
        let vxlan = vxlan.to_owned();
        let add = move |links: &Links| links.add_peers(&vxlan, stack, &peers, &paths);
        self.run("add peers to the overlay", add).await
    }

    /// Enables IPv6 on the bridge and the VXLAN device, and its forwarding on the host.
    /// [`crate::ForwardGuard::ensure_ipv6`] restricts what is forwarded.
    pub async fn ensure_ipv6(&self, devices: Ipv6Links) -> Result<()> {
        self.run("enable IPv6 for pods", move |links| links.ensure_ipv6(&devices)).await
    }

    /// Routes the IPv6 addresses of the peers' pods, after [`Network::ensure_ipv6`].
    pub async fn set_ipv6_peers(
        &self,
        vxlan: &str,
        prefix: Ipv6Prefix,
        peers: Vec<OverlayPeer>,
        paths: PeerPaths,
    ) -> Result<()> {
        let vxlan = vxlan.to_owned();
        let set = move |links: &Links| links.set_peers(&vxlan, Stack::Ipv6(prefix), &peers, &paths);
        self.run("set the overlay's peers for IPv6", set).await.map(drop)
    }

    /// Sets the pods on the bridge that the host reaches by IPv6.
    pub async fn set_ipv6_pods(&self, bridge: &str, pods: BTreeSet<Ipv6Addr>) -> Result<()> {
        let bridge = bridge.to_owned();
        self.run("set the pods' neighbours", move |links| links.set_ipv6_pods(&bridge, pods)).await
    }

    /// Whether something other than a node has enabled IPv6 forwarding.
    pub async fn host_ipv6_forwarding(&self) -> Result<HostForwarding> {
        self.run("check what the host forwards", Links::host_ipv6_forwarding).await
    }

    /// Whether a node has enabled it.
    pub async fn has_enabled_ipv6_forwarding(&self) -> Result<bool> {
        self.run("check what the host forwards", Links::has_enabled_ipv6_forwarding).await
    }

    /// The smallest MTU of the links with such addresses as [`Self::ipv6_addresses`] returns.
    pub async fn ipv6_mtu(&self) -> Option<u32> {
        self.ipv6_addresses().await.ok()?.into_iter().map(|address| address.mtu).min()
    }

    /// The host's stable IPv6 addresses of global scope.
    pub async fn ipv6_addresses(&self) -> Result<Vec<HostAddress<Ipv6Net>>> {
        self.run("list IPv6 addresses", Links::ipv6_addresses).await
    }

    /// Sets the peers that have a return path; none removes all. A connection from outside the
    /// cluster that such a peer forwards to a pod here, without masquerading it, is answered
    /// through that peer (see [`crate::VirtualService::keep_client_address`]). This node needs a
    /// route to the client, such as a default route. Call it after [`Network::set_peers`], and
    /// again once the VXLAN device has been replaced. A peer may appear once for each address.
    pub async fn set_return_paths(
        &self,
        vxlan: &str,
        peers: &[OverlayPeer],
        paths: PeerPaths,
    ) -> Result<()> {
        let (vxlan, peers) = (vxlan.to_owned(), peers.to_vec());
        self.run("set the return paths", move |links| {
            links.set_return_paths(&vxlan, &peers, &paths)
        })
        .await
    }

    /// Adds return paths to those that [`Network::set_return_paths`] has set, of which there must
    /// be some.
    pub async fn add_return_paths(
        &self,
        vxlan: &str,
        peers: Vec<OverlayPeer>,
        paths: PeerPaths,
    ) -> Result<()> {
        let vxlan = vxlan.to_owned();
        let add = move |links: &Links| links.add_return_paths(&vxlan, &peers, &paths);
        self.run("add return paths", add).await
    }

    /// Creates a WireGuard device, unless there is a link of that name. Returns whether the link is
    /// the kernel's WireGuard: false if the kernel has none.
    pub async fn ensure_wireguard(&self, name: &str) -> Result<bool> {
        let name = name.to_owned();
        self.run("create a WireGuard device", move |links| links.ensure_wireguard(&name)).await
    }

    /// The key, the port and the peers of such a device.
    pub async fn read_wireguard(&self, name: &str) -> Result<wireguard::DeviceState> {
        let name = name.to_owned();
        let read = move |links: &Links| links.with_wireguard(|kernel| kernel.read(&name));
        self.run("read a WireGuard device", read).await
    }

    /// Changes them.
    pub async fn update_wireguard(&self, name: &str, update: wireguard::Update) -> Result<()> {
        let name = name.to_owned();
        let write =
            move |links: &Links| links.with_wireguard(|kernel| kernel.update(&name, &update));
        self.run("change a WireGuard device", write).await
    }

    /// Marks the tunnel's link as ours, and sets it up with exactly these addresses.
    pub async fn set_up_tunnel(&self, name: &str, addresses: Vec<Ipv4Net>, mtu: u32) -> Result<()> {
        let name = name.to_owned();
        self.run("set up the tunnel", move |links| links.set_up_tunnel(&name, &addresses, mtu))
            .await
    }

    /// The link below the tunnel: the one with the node's address or, if only the tunnel has that,
    /// the one of [`Network::default_address`].
    pub async fn uplink(&self, address: Ipv4Addr, tunnel: &str) -> Result<Option<HostAddress>> {
        let tunnel = tunnel.to_owned();
        self.run("find the link below the tunnel", move |links| links.uplink(address, &tunnel))
            .await
    }

    /// Whether the host encrypts any packets of IPv4 with IPsec.
    pub async fn has_ipsec(&self) -> Result<bool> {
        let list = |links: &Links| links.run_inside(crate::rtnl::ipsec::protected_ranges)?;
        Ok(!self.run("list the IPsec policies", list).await?.is_empty())
    }

    /// Whether there is a link of that name.
    pub async fn has_link(&self, name: &str) -> Result<bool> {
        let name = name.to_owned();
        self.run("look for a link", move |links| links.has_link(&name)).await
    }

    /// Gives running pods this MTU at both ends of their veth pairs, and the IPv6 addresses that
    /// they have lost.
    pub async fn restore_pods(
        &self,
        pods: PodNamespaces,
        gateway: Ipv4Addr,
        mtu: u32,
    ) -> Result<()> {
        self.run("restore the links of pods", move |links| links.restore_pods(&pods, gateway, mtu))
            .await
    }

    /// Where something other than a node has enabled IPv4 forwarding.
    pub async fn host_forwarding(&self) -> Result<HostForwarding> {
        self.run("check what the host forwards", Links::host_forwarding).await
    }

    /// Makes this host an IPv4 router (`net.ipv4.ip_forward`), without ICMP redirects.
    pub async fn ensure_router(&self) -> Result<()> {
        self.run("enable forwarding", Links::ensure_router).await
    }

    /// Enables IPv4 forwarding on the links, without ICMP redirects; `net.ipv4.ip_forward` is not
    /// changed. [`crate::ForwardGuard`] restricts what is forwarded.
    pub async fn ensure_forwarding(&self) -> Result<()> {
        self.run("enable forwarding", Links::ensure_forwarding).await
    }

    /// Disables the forwarding that a node has enabled, unless the host has become a router.
    pub async fn stop_forwarding(&self) -> Result<()> {
        self.run("disable forwarding", |links| {
            links.stop_forwarding().and(links.stop_ipv6_forwarding())
        })
        .await
    }

    /// Adds a route through a link, without a gateway. The service range needs one through the
    /// bridge: DNAT changes the destination, but without a route `connect` fails before any rule is
    /// evaluated. A foreign route is never replaced.
    pub async fn ensure_route(&self, destination: Ipv4Net, link: &str) -> Result<()> {
        let link = link.to_owned();
        self.run("add a route", move |links| links.ensure_route(destination, &link)).await
    }

    /// Sets the routing rules that lead these ranges, and no others, past the foreign tables that
    /// cover them. Returns the foreign routes that conflict with the ranges.
    pub async fn defend_ranges(&self, ranges: Vec<ClusterRange>) -> Result<Vec<HostRoute>> {
        self.run("set the routing rules", move |links| links.defend_ranges(&ranges)).await
    }

    /// Whether the last [`Network::defend_ranges`] has found no foreign route inside the ranges. A
    /// new part of a range then needs no further call.
    #[must_use]
    pub fn has_clear_ranges(&self) -> bool {
        self.0.has_clear_ranges.load(Ordering::Relaxed)
    }

    /// The route of packets from an address of the host; `None` if they are dropped.
    pub async fn route_to(&self, from: Ipv4Addr, to: Ipv4Addr) -> Result<Option<HostRoute>> {
        self.run("look up a route", move |links| links.route_to(from, to)).await
    }

    /// Whether the host has the address, even as a deprecated one.
    pub async fn has_address(&self, address: IpAddr) -> Result<bool> {
        self.run("list addresses", move |links| links.has_address(address)).await
    }

    /// Attaches a pod's namespace, and configures loopback, address and default route there. An old
    /// host end of that name is replaced. After an error nothing is left. Returns the interface
    /// index of the host's end.
    pub async fn attach(&self, attachment: Attachment) -> Result<u32> {
        self.run("attach a namespace", move |links| links.attach(&attachment)).await
    }

    /// Attaches a local machine's namespace in the same way, but with the subnet's prefix.
    pub async fn attach_machine(&self, link: MachineLink) -> Result<()> {
        self.run("attach a machine", move |links| links.attach_machine(&link)).await
    }

    /// Deletes a link, and with a veth its peer; false if there was none.
    pub async fn detach(&self, host_ifname: &str) -> Result<bool> {
        let name = host_ifname.to_owned();
        self.run("detach a namespace", move |links| links.detach(&name)).await
    }

    /// This owner's attachments in the kernel.
    pub async fn attachments(&self) -> Result<Vec<Attached>> {
        self.run("list attachments", Links::attachments).await
    }

    /// Sets a link up or down, as if its cable was unplugged.
    pub async fn set_up(&self, link: &str, up: bool) -> Result<()> {
        let link = link.to_owned();
        self.run("set a link up or down", move |links| links.set_up(&link, up)).await
    }

    /// All links of the namespace.
    pub async fn links(&self) -> Result<Vec<Link>> {
        self.run("list links", Links::links).await
    }

    /// All unicast IPv4 routes of the main table.
    pub async fn routes(&self) -> Result<Vec<Route>> {
        self.run("list routes", Links::routes).await
    }

    /// The addresses and routes on the links that no Pontoon node has created. Only the routes to
    /// wanted destinations are kept, because a router can have a million.
    pub async fn foreign_networks(
        &self,
        is_wanted: fn(Ipv4Net) -> bool,
    ) -> Result<crate::ForeignNetworks> {
        self.run("list the host's networks", move |links| links.foreign_networks(is_wanted)).await
    }

    /// The addresses of the load balancers' pool that this namespace has.
    pub async fn held_addresses(&self) -> Result<BTreeSet<Ipv4Addr>> {
        self.run("list the addresses of load balancers", Links::held_addresses).await
    }

    /// Those of these addresses that a neighbour has, by ARP probes (RFC 5227). It takes 0.3 s for
    /// each link on which one is free.
    pub async fn held_elsewhere(
        &self,
        addresses: BTreeSet<Ipv4Addr>,
    ) -> Result<BTreeSet<Ipv4Addr>> {
        let probe = move |links: &Links| links.held_elsewhere(&addresses);
        self.run("probe the addresses of load balancers", probe).await
    }

    /// Holds these addresses of the load balancers' pool, and no others, and announces them by ARP.
    /// The kernel removes each after `lifetime`, unless another call renews it. Returns why some
    /// cannot be held, a sentence for each.
    pub async fn hold_addresses(
        &self,
        addresses: BTreeSet<Ipv4Addr>,
        lifetime: Duration,
    ) -> Result<BTreeMap<Ipv4Addr, String>> {
        let hold = move |links: &Links| links.hold_addresses(&addresses, lifetime);
        self.run("hold the addresses of load balancers", hold).await
    }

    /// All IPv4 addresses of the namespace, loopback's too, but not those that it holds for load
    /// balancers.
    pub async fn addresses(&self) -> Result<Vec<HostAddress>> {
        self.run("list addresses", Links::addresses).await
    }

    /// This machine's primary address: that of the default route's device, otherwise of the first
    /// device.
    pub async fn default_address(&self) -> Result<Option<HostAddress>> {
        self.run("find the default address", Links::default_address).await
    }

    /// Deletes every link of this owner with its addresses, routes and neighbours, and its return
    /// paths. Returns the number of links.
    pub async fn cleanup(&self) -> Result<usize> {
        self.run("clean up", |links| {
            let removed = links.cleanup()?;
            links.clean_up_return_paths()?;
            Ok(removed)
        })
        .await
    }

    fn run<T: Send + 'static>(
        &self,
        what: &'static str,
        f: impl FnOnce(&Links) -> Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        let links = Arc::clone(&self.0);
        blocking(what, move || f(&links))
    }
}

/// Runs `f` on the runtime's blocking pool. A panic is resumed in the caller.
pub(crate) fn blocking<T: Send + 'static>(
    what: &'static str,
    f: impl FnOnce() -> Result<T> + Send + 'static,
) -> impl Future<Output = Result<T>> {
    run_boxed(what, Box::new(f))
}

/// Generic only over the result: tokio's task code is not monomorphized for every closure.
async fn run_boxed<T: Send + 'static>(
    what: &'static str,
    f: Box<dyn FnOnce() -> Result<T> + Send>,
) -> Result<T> {
    match pontoon_blocking::spawn(f).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(NetworkError::Stopped(what)),
        },
    }
}
