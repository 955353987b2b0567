//! The node's agent: created from the daemon's configuration, and removed together with the
//! membership.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_agent::{Agent, AgentConfig, RemovalScope, TokenSource};
use pontoon_agent_state::{Report, ReportError, Reports};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_config::DaemonConfig;
use pontoon_container::{RuntimeConfig, SandboxRuntime};
use pontoon_dial::resolver::addresses;
use pontoon_discovery::dns::OtherDomain;
use pontoon_distribution::{Images, shared};
use pontoon_mounts::HostResolver;
use pontoon_network::{Network, TransportProtocol};
use pontoon_plugins::KubeletDir;

/// The prefix of the names of the network devices and nftables tables that the node creates.
pub(crate) const OWNER: &str = "pontoon";

/// Creates the agent with its container runtime and network. It does nothing until it runs.
/// `dns_domain` is an additional DNS domain, if there is one. `tokens` is needed to run pods.
pub(super) fn create_agent(
    config: &DaemonConfig,
    membership: Option<&Membership>,
    images: &Images,
    reports: Arc<dyn Reports>,
    dns_domain: Option<Arc<dyn OtherDomain>>,
    tokens: Option<Arc<dyn TokenSource>>,
) -> Result<Agent, RpcError> {
    let runtime = SandboxRuntime::new(RuntimeConfig {
        state_dir: config.data_dir.join("containers"),
        run_dir: config.run_dir.join("containers"),
        cgroup_parent: config.cgroup_parent.clone(),
        exe: "/proc/self/exe".into(),
    })
    .map_err(|e| RpcError::internal(&e))?;
    let network = Network::new(OWNER).map_err(|e| RpcError::internal(&e))?;
    pontoon_mounts::deleted::set_erases_at_once(config.erase_deleted_volumes);
    pontoon_deletions::set(match membership.is_some() || config.membership_file().exists() {
        true => pontoon_rewind::state_at_start(&config.data_dir),
        false => pontoon_deletions::State::Allowed,
    });
    let mut agent = cluster_settings(config, membership)?;
    agent.kubelet_dir = KubeletDir::choose(&config.data_dir, config.kubelet_dir.as_deref());
    agent.public_address = config.public_address;
    agent.network.has_membership = membership.is_some() || config.membership_file().exists();
    agent.network.tunnel_port = config.tunnel_port;
    agent.network.listen_address = config.listen;
    agent.max_round_trip = std::time::Duration::from_millis(config.max_round_trip_ms.into());
    agent.max_pods = config.max_pods;
    agent.pod_pids_limit = config.pod_pids_limit.map(u64::from);
    agent.network.forward_from = config.forward_from.clone();
    agent.network.allow_metadata = config.allow_metadata;
    agent.network.allow_spoofing = config.allow_spoofing;
    agent.network.allow_vxlan_to = config.allow_vxlan_to.clone();
    agent.ipv6_ports = config.ipv6_ports;
    agent.apparmor = config.apparmor && pontoon_container::apparmor::is_enabled();
    agent.pressure_transition_period = config.eviction.transition_period;
    agent.evicts_for_memory = config.eviction.for_memory;
    agent.network.other_domain = dns_domain;
    agent.tokens = tokens;
    agent.log_attributes = pontoon_engine::containers::log_attributes;
    agent.resolver = Some(Arc::new(HostNames));
    Agent::new(agent, runtime, images.store.clone(), Arc::new(images.clone()), network, reports)
        .map_err(|e| RpcError::internal(&e))
}

/// The agent's settings with those of the cluster, if the node is in one.
fn cluster_settings(
    config: &DaemonConfig,
    membership: Option<&Membership>,
) -> Result<AgentConfig, RpcError> {
    let (data_dir, run_dir) = (&config.data_dir, &config.run_dir);
    let Some(membership) = membership else {
        let agent = AgentConfig::new(&config.node_name, Ipv4Addr::LOCALHOST, data_dir, run_dir);
        return Ok(agent.without_cluster());
    };
    let IpAddr::V4(address) = membership.addresses().underlay else {
        return Err(RpcError::conflict("this node has no IPv4 address in the tunnel; join again"));
    };
    let mut agent = AgentConfig::new(&membership.node, address, data_dir, run_dir);
    if let IpAddr::V6(advertised) = membership.advertise {
        agent.network.advertised_ipv6 = Some(advertised);
    }
    agent.network.cluster_cidr = membership.cluster_cidr;
    agent.network.service_cidr = membership.service_cidr;
    agent.api_port = membership.ports.node_api;
    agent.network.vxlan_port = membership.cluster_ports.vxlan;
    let own = membership.ports;
    let tcp_ports = [own.manager, own.gossip, own.node_api, membership.cluster_ports.kube];
    agent.network.cluster_tcp_ports.extend(tcp_ports.map(|port| port..=port));
    let tcp_ports = tcp_ports.into_iter().chain(config.dashboard.port);
    agent.network.daemon_ports.extend(tcp_ports.map(|port| (TransportProtocol::Tcp, port)));
    agent.network.daemon_ports.push((TransportProtocol::Udp, own.gossip));
    agent.network.daemon_ports.extend(dialect_ports(config));
    Ok(agent)
}

/// The ports of the etcd and Consul APIs, unless only the host can reach them.
fn dialect_ports(config: &DaemonConfig) -> impl Iterator<Item = (TransportProtocol, u16)> {
    let listeners = [
        (TransportProtocol::Tcp, config.etcd.as_ref().map(|etcd| etcd.address)),
        (TransportProtocol::Tcp, config.consul.api),
        (TransportProtocol::Tcp, config.consul.dns),
        (TransportProtocol::Udp, config.consul.dns),
    ];
    listeners.into_iter().filter_map(|(protocol, address)| {
        Some((protocol, address.filter(|address| !address.ip().is_loopback())?.port()))
    })
}

/// Creates an agent that reports to nobody.
///
/// # Errors
/// When the runtime's directories or the kernel's network cannot be opened.
pub(crate) fn create_standalone_agent(
    config: &DaemonConfig,
    membership: Option<&Membership>,
    images: &Images,
) -> Result<Agent, RpcError> {
    let (no_dns_domain, no_tokens) = (None, None);
    create_agent(config, membership, images, Arc::new(NoReports), no_dns_domain, no_tokens)
}

/// Removes what agents have created on this machine, while none runs.
///
/// # Errors
/// When something cannot be removed.
pub(crate) async fn remove(
    config: &DaemonConfig,
    membership: Option<&Membership>,
    images: &Images,
    scope: RemovalScope,
) -> Result<(), RpcError> {
    shared::mark_all_as_own(&images.store).await;
    let agent = create_standalone_agent(config, membership, images)?;
    agent.remove(scope).await.map_err(|e| RpcError::internal(&e))
}

/// Looks up the servers of volumes.
#[derive(Debug)]
struct HostNames;

impl HostResolver for HostNames {
    fn addresses<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<IpAddr>, String>> {
        Box::pin(async move { addresses(name).await.map_err(|error| error_chain(&error)) })
    }
}

/// Discards the agent's reports.
struct NoReports;

impl Reports for NoReports {
    fn report(&self, _: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
        Box::pin(async move { Ok(()) })
    }
}
