//! The bridge networks of this node, and the ports that their members publish. Neither depends on
//! the assignments, so both work without a cluster.

mod reconciler;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::MutexGuard;
use pontoon_discovery::dns::NetworkNames;
use pontoon_metrics::maps::Counted;
use pontoon_network::bridges::{BridgePort, BridgeSet, HostBridge, HostBridges, PodAccess};
use pontoon_network::{
    HostPortForward, Netns, NetworkError, PortGroup, ServiceRules, ServiceTable,
};
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::firewall::BridgeFirewall;
use crate::local_networking::{Bridge, BridgeEndpoint, gateway_endpoint};
use crate::membership::DockerNetworking;
use crate::network::NodeNetwork;
use crate::pod_network::PodNetworkError;
use crate::services::host_port;

/// The MTU of Ethernet. Larger ones rarely hold beyond the host's own network.
const MTU_MAX: u32 = 1500;

/// Why the devices of bridges cannot be created, by their names.
type Failures = BTreeMap<String, String>;

pub(crate) struct NodeBridges {
    network: Arc<NodeNetwork>,
    /// The name of the table of published ports, and the prefix of the other table's name.
    table: String,
    kernel: HostBridges,
    port_rules: ServiceRules,
    firewall: BridgeFirewall,
    /// `None` until they are set.
    wanted: watch::Sender<Option<Vec<Bridge>>>,
    /// By the pods' uids.
    members: Counted<BTreeMap<String, DockerNetworking>>,
    written: tokio::sync::Mutex<Written>,
}

/// What the kernel has; `None` if that is unknown, as after an error.
#[derive(Default)]
struct Written {
    bridges: Option<Vec<Bridge>>,
    host_ports: Option<BTreeSet<HostPortForward>>,
    devices: Vec<HostBridge>,
    failures: Failures,
}

impl NodeBridges {
    /// The bridges of the calling thread's network namespace, which is that of `network`.
    pub(crate) fn new(network: Arc<NodeNetwork>) -> Result<Self, NetworkError> {
        let table = format!("{}-docker", network.config().table);
        Ok(Self {
            kernel: HostBridges::new(&format!("{table}-bridges"))?,
            port_rules: ServiceRules::new(&table)?,
            firewall: BridgeFirewall::new(&network.config().table, &table)?,
            wanted: watch::Sender::new(None),
            members: Counted::default(),
            written: tokio::sync::Mutex::default(),
            network,
            table,
        })
    }

    fn members(&self) -> MutexGuard<'_, BTreeMap<String, DockerNetworking>> {
        // Each change is a single operation, so a panic leaves the map consistent.
        self.members.lock()
    }

    pub(crate) async fn set(&self, bridges: Vec<Bridge>) -> Result<Failures, PodNetworkError> {
        self.wanted.send_if_modified(|wanted| {
            let is_changed = wanted.as_ref() != Some(&bridges);
            *wanted = Some(bridges);
            is_changed
        });
        self.write(false).await
    }

    /// Removes all bridges and their rules.
    pub(crate) async fn remove_all(&self) -> Result<(), PodNetworkError> {
        self.set(Vec::new()).await.map(drop)
    }

    /// See [`crate::Networking::used_subnets`].
    pub(crate) async fn used_subnets(
        &self,
    ) -> Result<BTreeMap<Ipv4Net, Option<String>>, NetworkError> {
        let describe =
            |device: Option<String>| Some(format!("the network of the device {}", device?));
        let routed = self.kernel.foreign_subnets().await?.into_iter();
        let mut used: BTreeMap<_, _> =
            routed.map(|(net, device)| (net, describe(device))).collect();
        // VPNs often keep their routes in other tables than the main one.
        for range in self.network.host_networks().await?.ranges() {
            used.entry(range).or_default();
        }
        let config = self.network.config();
        for server in crate::resolv_conf::servers(config) {
            used.entry(Ipv4Net::from(server)).or_default();
        }
        if config.in_cluster {
            used.insert(config.cluster_cidr, Some("the range of pods".to_owned()));
            used.insert(config.service_cidr, Some("the range of Services".to_owned()));
        }
        Ok(used)
    }

    /// Announces a pod's endpoints, or with `None` withdraws them. Returns the names of the
    /// networks that this affects, by their IDs; `None` for those without members.
    pub(crate) fn join(
        &self,
        uid: &str,
        member: Option<&DockerNetworking>,
    ) -> BTreeMap<String, Option<NetworkNames>> {
        let member = member.filter(|member| !member.bridges.is_empty());
        let mut members = self.members();
        let old = match member {
            Some(member) => members.insert(uid.to_owned(), member.clone()),
            None => members.remove(uid),
        };
        let endpoints = old.iter().chain(member).flat_map(|member| &member.bridges);
        endpoints.map(|one| (one.network.clone(), names(&members, &one.network))).collect()
    }

    /// Forgets all members, before the agent adopts the running ones.
    pub(crate) fn forget_members(&self) {
        self.members().clear();
    }

    /// Connects a pod to these networks, and publishes its ports. With `is_gateway`, its default
    /// route leads through one of them.
    pub(crate) async fn connect(
        &self,
        uid: &str,
        netns: &Arc<Netns>,
        endpoints: &[BridgeEndpoint],
        is_gateway: bool,
    ) -> Result<(), PodNetworkError> {
        // This cannot fail: `self` owns the sender.
        drop(self.wanted.subscribe().wait_for(Option::is_some).await);
        let failures = self.write(false).await?;
        for endpoint in endpoints {
            let failed = |problem| PodNetworkError::Joined {
                network: endpoint.network_name.clone(),
                problem,
            };
            if let Some(problem) = failures.get(&endpoint.bridge.device) {
                return Err(failed(problem.clone()));
            }
            let attached = self.kernel.attach(port(uid, netns, endpoint)).await;
            attached.map_err(|error| failed(error.to_string()))?;
        }
        if let Some(endpoint) = gateway_endpoint(endpoints).filter(|_| is_gateway) {
            let (interface, gateway) = (endpoint.interface.clone(), endpoint.bridge.address.addr());
            self.kernel.set_gateway(netns.clone(), interface, gateway.into()).await?;
        }
        let on_ipv6 =
            Vec::from_iter(endpoints.iter().filter(|it| it.bridge.ipv6.is_some()).cloned());
        if let Some(endpoint) = gateway_endpoint(&on_ipv6).filter(|_| is_gateway)
            && let Some(gateway) = endpoint.bridge.ipv6_gateway()
        {
            let interface = endpoint.interface.clone();
            self.kernel.set_gateway(netns.clone(), interface, gateway.addr().into()).await?;
        }
        Ok(())
    }

    /// Disconnects a pod from the networks with these IDs, and withdraws the ports that it no
    /// longer announces.
    pub(crate) async fn disconnect(&self, uid: &str, networks: Vec<String>) {
        if let Err(error) = self.write(false).await {
            warn!(uid, %error, "cannot withdraw the published ports of a container");
        }
        for network in networks {
            if let Err(error) = self.kernel.detach(tag(uid, &network)).await {
                debug!(uid, network, %error, "cannot disconnect a container");
            }
        }
    }

    /// Writes what has changed. With `checks`, also restores what another program has changed.
    async fn write(&self, checks: bool) -> Result<Failures, PodNetworkError> {
        // Held until the end, so that an older state does not replace a newer one.
        let mut written = self.written.lock().await;
        let Some(wanted) = self.wanted.borrow().clone() else { return Ok(Failures::new()) };
        let has_bridges = written.bridges.as_ref() == Some(&wanted);
        if wanted.is_empty() {
            if !has_bridges {
                self.remove(&mut written).await?;
            }
            return Ok(Failures::new());
        }
        // First: this table also protects the host's loopback address from the bridges.
        self.write_ports(&mut written, checks).await?;
        if checks || !has_bridges {
            written.bridges = None;
            self.write_bridges(&wanted, &mut written).await?;
            written.bridges = Some(wanted);
        }
        Ok(written.failures.clone())
    }

    async fn write_ports(
        &self,
        written: &mut Written,
        checks: bool,
    ) -> Result<(), PodNetworkError> {
        let host_ports: BTreeSet<HostPortForward> =
            self.members().values().flat_map(|member| &member.ports).map(host_port).collect();
        if !checks && written.host_ports.as_ref() == Some(&host_ports) {
            return Ok(());
        }
        written.host_ports = None;
        let published: BTreeSet<_> =
            host_ports.iter().map(|one| (one.protocol, one.port)).collect();
        let table = ServiceTable {
            cluster_cidr: self.network.config().cluster_cidr.into(),
            service_cidr: None,
            round_robin_max: usize::MAX,
            services: imbl::OrdMap::new(),
            host_ports: host_ports.clone(),
            kept_ports: self.network.kept_ports(|port| published.contains(port)).await?,
        };
        let table = Arc::new(table);
        self.network.admission.publish(PortGroup::Containers, &table).await;
        self.port_rules.sync(table).await?;
        written.host_ports = Some(host_ports);
        Ok(())
    }

    async fn write_bridges(
        &self,
        wanted: &[Bridge],
        written: &mut Written,
    ) -> Result<(), PodNetworkError> {
        let host_mtu = self.network.host_mtu().await.map_or(MTU_MAX, |mtu| mtu.min(MTU_MAX));
        written.failures.clear();
        // No rule may apply to another program's device.
        let mut bridges = Vec::new();
        for bridge in wanted.iter().map(|one| device(one, host_mtu)) {
            match self.kernel.check(bridge.clone()).await {
                Ok(()) => bridges.push(bridge),
                Err(error) => drop(written.failures.insert(bridge.name, error.to_string())),
            }
        }
        let (cluster, services) =
            (self.network.config().cluster_cidr, self.network.config().service_cidr);
        // No pod has the last address of the node's range.
        let pods = self.network.range().map(|own| PodAccess {
            cluster,
            services,
            source: own.broadcast(),
        });
        self.network
            .admission
            .set_bridges(bridges.iter().map(|it| it.name.clone()).collect())
            .await;
        self.kernel.set(BridgeSet { bridges: bridges.clone(), pods }).await?;
        self.network.ensure_forwarding(bridges.iter().any(|bridge| bridge.ipv6.is_some())).await?;
        self.firewall.accept(&written.devices, &bridges).await?;
        for bridge in &bridges {
            if let Err(error) = self.kernel.ensure(bridge.clone(), self.ports_of(bridge)).await {
                written.failures.insert(bridge.name.clone(), error.to_string());
            }
        }
        written.devices = bridges;
        Ok(())
    }

    /// The tags of the ports of a bridge.
    fn ports_of(&self, bridge: &HostBridge) -> Vec<String> {
        let members = self.members();
        let tags = members.iter().flat_map(|(uid, member)| {
            let endpoints = member.bridges.iter().filter(|one| one.bridge.device == bridge.name);
            endpoints.map(move |endpoint| tag(uid, &endpoint.network))
        });
        tags.collect()
    }

    async fn remove(&self, written: &mut Written) -> Result<(), PodNetworkError> {
        self.kernel.set(BridgeSet::default()).await?;
        self.firewall.accept(&written.devices, &[]).await?;
        self.network.admission.remove_bridges().await;
        if self.port_rules.remove().await? && !self.network.config().in_cluster {
            self.network.stop_forwarding().await?;
        }
        *written = Written { bridges: Some(Vec::new()), ..Written::default() };
        Ok(())
    }
}

/// The names in a network; `None` if it has no members.
fn names(members: &BTreeMap<String, DockerNetworking>, network: &str) -> Option<NetworkNames> {
    let all = members.values().flat_map(|member| &member.bridges);
    let mut endpoints = all.filter(|endpoint| endpoint.network == network).peekable();
    let any = *endpoints.peek()?;
    let named = endpoints.map(|endpoint| (endpoint.address, endpoint.names.as_slice()));
    let names = NetworkNames::of_members(&any.network_name, any.bridge.address.trunc(), named);
    Some(names.with_ipv6(any.bridge.ipv6_prefix()))
}

fn device(bridge: &Bridge, host_mtu: u32) -> HostBridge {
    HostBridge {
        name: bridge.device.clone(),
        address: bridge.address,
        ipv6: bridge.ipv6_gateway(),
        mtu: bridge.mtu.unwrap_or(host_mtu),
        internal: bridge.internal,
        masquerade: bridge.masquerade,
        connects_members: bridge.connects_members,
    }
}

fn port(uid: &str, netns: &Arc<Netns>, endpoint: &BridgeEndpoint) -> BridgePort {
    BridgePort {
        netns: netns.clone(),
        bridge: endpoint.bridge.device.clone(),
        interface: endpoint.interface.clone(),
        address: Ipv4Net::new_assert(endpoint.address, endpoint.bridge.address.prefix_len()),
        ipv6: endpoint.bridge.ipv6_of(endpoint.address),
        link_local: endpoint.link_local.clone(),
        mac: endpoint.mac,
        isolated: !endpoint.bridge.connects_members,
        tag: tag(uid, &endpoint.network),
    }
}

fn tag(uid: &str, network: &str) -> String {
    format!("{uid}/{network}")
}
