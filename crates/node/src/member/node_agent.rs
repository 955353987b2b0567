//! The node's agent: created from the daemon's configuration, and removed together with the
//! membership.

use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_agent::{Agent, AgentConfig, OtherDomain, Report, ReportError, Reports, TokenSource};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::DaemonConfig;
use pontoon_container::{RuntimeConfig, SandboxRuntime};
use pontoon_network::Network;

use crate::images::{Images, shared};
use crate::resolve::HostNames;

/// The prefix of the names of the network devices and nftables tables that the node creates.
pub(crate) const OWNER: &str = "pontoon";

/// Creates the agent with its container runtime and network. It does nothing until it runs.
/// `dns_domain` is an additional DNS domain, if there is one. `tokens` is needed to run pods.
pub(super) fn create_agent(
    config: &DaemonConfig,
    membership: &Membership,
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
    let IpAddr::V4(address) = membership.advertise else {
        return Err(crate::address::not_ipv4_error(membership.advertise));
    };
    let (name, data_dir, run_dir) = (membership.node.clone(), &config.data_dir, &config.run_dir);
    let mut agent = AgentConfig::new(name, address, data_dir, run_dir);
    agent.cluster_cidr = membership.cluster_cidr;
    agent.service_cidr = membership.service_cidr;
    agent.max_pods = config.max_pods;
    agent.pod_pids_limit = config.pod_pids_limit.map(u64::from);
    agent.forward_from = config.forward_from.clone();
    agent.allow_metadata = config.allow_metadata;
    agent.allow_spoofing = config.allow_spoofing;
    agent.writable_config_volumes = config.writable_config_volumes;
    agent.api_port = membership.ports.node_api;
    agent.vxlan_port = membership.cluster_ports.vxlan;
    agent.other_domain = dns_domain;
    agent.tokens = tokens;
    agent.resolver = Some(Arc::new(HostNames));
    Agent::new(agent, runtime, images.store.clone(), Arc::new(images.clone()), network, reports)
        .map_err(|e| RpcError::internal(&e))
}

/// Removes what a member created on this machine. Used when the member cannot be started.
///
/// # Errors
/// When something cannot be removed.
pub(crate) async fn remove_all(
    config: &DaemonConfig,
    membership: &Membership,
    images: &Images,
) -> Result<(), RpcError> {
    shared::mark_all_as_own(&images.store).await;
    let (no_dns_domain, no_tokens) = (None, None);
    let reports = Arc::new(NoReports);
    let agent = create_agent(config, membership, images, reports, no_dns_domain, no_tokens)?;
    agent.remove_all().await.map_err(|e| RpcError::internal(&e))
}

/// Discards the agent's reports.
struct NoReports;

impl Reports for NoReports {
    fn report(&self, _: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
        Box::pin(async move { Ok(()) })
    }
}
