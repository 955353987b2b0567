//! Bridge networks in the host's own namespace, as Docker has them: the host is the gateway, and
//! members reach each other directly. They do not depend on the pod network.

use crate::links::Links;
use crate::nft::BridgeRules;
use crate::{Netns, Result, network};
use ipnet::{Ipv4Net, Ipv6Net};
use pontoon_ip_family::IpFamily;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The device group of these bridges, by which rules recognize them whatever their names. Any
/// number would do; this is the managers' port.
pub(crate) const GROUP: u32 = 2377;

/// A bridge, as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostBridge {
    /// The name of the device, 1 to 15 bytes.
    pub name: String,
    /// The gateway's address, with the prefix of the subnet.
    pub address: Ipv4Net,
    /// The same for IPv6, if the network has that.
    pub ipv6: Option<Ipv6Net>,
    pub mtu: u32,
    /// Whether the host forwards nothing from and to it.
    pub internal: bool,
    /// Whether packets to other networks get the host's address.
    pub masquerade: bool,
    /// Whether its members reach each other, other than by published ports.
    pub connects_members: bool,
}

/// How members of bridges connect to pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodAccess {
    /// The address range of all pods.
    pub cluster: Ipv4Net,
    /// That of Services.
    pub services: Ipv4Net,
    /// The address that pods see. It is in this node's pod range, so that isolated pods refuse it.
    pub source: Ipv4Addr,
}

/// All bridges of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BridgeSet {
    pub bridges: Vec<HostBridge>,
    /// `None` without a pod network.
    pub pods: Option<PodAccess>,
}

/// The connection of a network namespace to a bridge.
#[derive(Debug, Clone)]
pub struct BridgePort {
    pub netns: Arc<Netns>,
    /// The name of the bridge.
    pub bridge: String,
    /// The name of the interface in the namespace, such as `eth0`.
    pub interface: String,
    /// Its address, with the prefix of the subnet.
    pub address: Ipv4Net,
    pub ipv6: Option<Ipv6Net>,
    /// Further addresses, in `169.254.0.0/16`.
    pub link_local: Vec<Ipv4Addr>,
    pub mac: [u8; 6],
    /// Whether it exchanges no frames with other such ports.
    pub isolated: bool,
    /// Identifies the port on this host; at most 200 bytes.
    pub tag: String,
}

/// The bridges of the namespace in which this was created, whatever thread calls it. Cheap to
/// clone. Repeated calls change nothing, and restore what another program has removed.
#[derive(Debug, Clone)]
pub struct HostBridges {
    links: Arc<Links>,
    rules: Arc<Mutex<[BridgeRules; 2]>>,
}

impl HostBridges {
    /// Opens the calling thread's namespace. `owner` (1 to 40 letters, digits, `-`) marks the
    /// links, and is the name of the nftables table.
    pub fn new(owner: &str) -> Result<Self> {
        let [ipv4, ipv6] = IpFamily::BOTH.map(|family| BridgeRules::new(family, owner));
        let rules = Arc::new(Mutex::new([ipv4?, ipv6?]));
        Ok(Self { links: Arc::new(Links::new(owner)?), rules })
    }

    /// Writes the rules of these bridges, and deletes all other bridges. Without bridges, nothing
    /// is left.
    pub async fn set(&self, set: BridgeSet) -> Result<()> {
        let Self { links, rules } = self.clone();
        network::blocking("set the bridges of containers", move || {
            links.remove_other_bridges(&set.bridges)?;
            let mut both = rules.lock();
            both.iter_mut().try_for_each(|rules| rules.set(set.clone()))
        })
        .await
    }

    /// Fails if another program has a device with the name of this bridge, or if the bridge is new
    /// and the host has an address in its IPv6 subnet.
    pub async fn check(&self, bridge: HostBridge) -> Result<()> {
        self.run("check a bridge", move |links| links.check_bridge(&bridge)).await
    }

    /// Creates or corrects one of the bridges. `ports` are the tags of those that belong to it.
    /// The table of published ports must exist: see [`crate::Network::route_loopback`].
    pub async fn ensure(&self, bridge: HostBridge, ports: Vec<String>) -> Result<()> {
        self.run("create a bridge", move |links| links.ensure_host_bridge(&bridge, &ports)).await
    }

    /// Connects a namespace, unless it has this port already.
    pub async fn attach(&self, port: BridgePort) -> Result<()> {
        self.run("connect a container", move |links| links.attach_to_bridge(&port)).await
    }

    /// Deletes the port with this tag, if there is one.
    pub async fn detach(&self, tag: String) -> Result<()> {
        self.run("disconnect a container", move |links| links.detach_from_bridge(&tag)).await
    }

    /// Sets the default route of a namespace.
    pub async fn set_gateway(
        &self,
        netns: Arc<Netns>,
        interface: String,
        gateway: IpAddr,
    ) -> Result<()> {
        let set = move |_: &Links| crate::links::set_default_route(&netns, &interface, gateway);
        self.run("set the default route of a container", set).await
    }

    /// The subnets to which the host has routes, other than by these bridges, each with its device.
    /// Those behind a router have none.
    pub async fn foreign_subnets(&self) -> Result<BTreeMap<Ipv4Net, Option<String>>> {
        self.run("list the host's networks", Links::foreign_subnets).await
    }

    fn run<T: Send + 'static>(
        &self,
        what: &'static str,
        f: impl FnOnce(&Links) -> Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        let links = Arc::clone(&self.links);
        network::blocking(what, move || f(&links))
    }
}

/// The MAC of an interface with this address, unless the user has chosen one.
#[must_use]
pub fn default_mac(address: Ipv4Addr) -> [u8; 6] {
    crate::mac::of(address)
}
