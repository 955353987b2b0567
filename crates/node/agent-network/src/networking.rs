//! What the agent sees of the node's networking, and the wiring of its tasks.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt;
use ipnet::Ipv4Net;
use pontoon_agent_state::{Assignments, ProblemKind, Problems, ReportQueue};
use pontoon_ip_family::IpFamily;
use pontoon_metrics::hosts::HostSteps;
use pontoon_metrics::maps::counted_channel;
use pontoon_model::host_networks::HostNetworks;
use pontoon_network::{Network, NetworkError, PolicyGuard, ServiceRules};
use pontoon_proxy::ProxyPaths;
use pontoon_traffic::NodeTraffic;
use pontoon_tunnel::{Tunnel, TunnelState};
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::admission::PortAdmission;
use crate::bridges::NodeBridges;
use crate::config::NetworkConfig;
use crate::direct_routes;
use crate::docker_networks::DockerNetworks;
use crate::firewall::{BuildNetwork, FirewallReconciler};
use crate::host_ports::PodPorts;
use crate::ingress::{IngressTraffic, ProxyReconciler};
use crate::ipam::SELF_TEST_OWNER;
use crate::local_networking::Bridge;
use crate::network::NodeNetwork;
use crate::networks::{KernelSegments, NetworkReconciler, NodeNetworks};
use crate::paths::{PathMonitor, PathReconciler};
use crate::pod_network::{PodMembership, PodNetwork, PodNetworkError};
use crate::policies::{PolicyEnforcer, stored};
use crate::rehearsal::{RehearsalReconciler, RehearsalState};
use crate::services::{ServiceUpdater, empty_zone};
use crate::tunnel::{self, TunnelReconciler, TunnelTrial};

/// Why the node's networking cannot be created.
#[derive(Debug, Error)]
pub enum NetworkingError {
    /// nftables cannot be used.
    #[error("cannot use nftables: {0}")]
    Tables(#[source] NetworkError),
    /// The additional networks of pods cannot be managed.
    #[error("cannot manage the networks of pods: {0}")]
    Networks(#[source] NetworkError),
}

/// The node's networking. It outlives the runs of its tasks, each of which begins with
/// [`Self::prepare`].
pub struct Networking {
    network: Arc<NodeNetwork>,
    segments: Arc<KernelSegments>,
    bridges: Arc<NodeBridges>,
    service_rules: ServiceRules,
    ipv6_rules: ServiceRules,
    policy_guard: PolicyGuard,
    rehearsal: RehearsalReconciler,
    paths: PathMonitor,
    tunnel: Arc<Tunnel>,
    trial: Arc<TunnelTrial>,
    traffic: IngressTraffic,
    route_stats: NodeTraffic,
    problems: Arc<Problems>,
    report_queue: Arc<ReportQueue>,
}

impl Networking {
    /// The networking of the calling thread's network namespace, to which `network` must belong.
    pub fn new(
        config: NetworkConfig,
        network: Network,
        problems: Arc<Problems>,
        report_queue: Arc<ReportQueue>,
    ) -> Result<Self, NetworkingError> {
        use NetworkingError::{Networks, Tables};

        let service_rules = ServiceRules::new(&config.table).map_err(Tables)?;
        let ipv6_rules = ServiceRules::in_family(&config.table, IpFamily::V6).map_err(Tables)?;
        let policy_guard = PolicyGuard::new(&format!("{}-policy", config.table)).map_err(Tables)?;
        let rehearsal = RehearsalReconciler::new(&config).map_err(Tables)?;
        let tunnel = Tunnel::new(tunnel::config(&config), network.clone()).map_err(Tables)?;
        let route_stats = NodeTraffic::new(&config.data_dir, &config.run_dir);
        let network = Arc::new(NodeNetwork::new(network, config).map_err(Tables)?);
        let segments = KernelSegments::new(network.config()).map_err(Networks)?;
        let bridges = NodeBridges::new(network.clone()).map_err(Networks)?;
        let trial = Arc::new(TunnelTrial::new(network.clone(), tunnel.state()));

        Ok(Self {
            paths: PathMonitor::resume(&network, tunnel.state()),
            network,
            segments: Arc::new(segments),
            bridges: Arc::new(bridges),
            service_rules,
            ipv6_rules,
            policy_guard,
            rehearsal,
            tunnel: Arc::new(tunnel),
            trial,
            traffic: IngressTraffic::default(),
            route_stats,
            problems,
            report_queue,
        })
    }

    /// Prepares the tasks that follow these assignments.
    pub fn prepare(&self, assignments: watch::Receiver<Arc<Assignments>>) -> NetworkRun {
        let config = self.network.config();
        let (zone, pod_ports) = (empty_zone(config), counted_channel());
        let overlays =
            Arc::new(NodeNetworks::new(config.clone(), self.segments.clone(), assignments.clone()));
        let policies = PolicyEnforcer::new(
            self.network.clone(),
            self.policy_guard.clone(),
            assignments.clone(),
            self.report_queue.clone(),
        );
        let bridges = self.bridges.clone();
        let membership = DockerNetworks::new(
            config.clone(),
            overlays.clone(),
            bridges.clone(),
            zone.subscribe(),
        );

        let services = ServiceUpdater {
            config: config.clone(),
            network: self.network.clone(),
            networks: overlays,
            service_rules: self.service_rules.clone(),
            ipv6_rules: self.ipv6_rules.clone(),
            assignments,
            pod_ports: pod_ports.subscribe(),
            zone,
            published: watch::Sender::default(),
            problems: self.problems.clone(),
            report_queue: self.report_queue.clone(),
        };
        let (membership, traffic) = (Arc::new(membership), self.traffic.clone());
        let tunnel = self.tunnel.clone();
        let (trial, paths) = (self.trial.clone(), self.paths.clone());
        NetworkRun {
            paths,
            services,
            policies,
            trial,
            membership,
            bridges,
            tunnel,
            traffic,
            route_stats: self.route_stats.clone(),
            pod_ports,
        }
    }

    /// Applies the rules of a rehearsal. Call it before pods see the assignments, and every few
    /// seconds. Outside of a rehearsal it does nothing.
    pub async fn follow_rehearsal(&self, assignments: &Assignments) {
        self.problems.set(ProblemKind::Rehearsal, self.rehearsal.follow(assignments).await);
    }

    /// The result of [`Self::follow_rehearsal`].
    pub fn rehearsal(&self) -> watch::Receiver<RehearsalState> {
        self.rehearsal.state.subscribe()
    }

    /// The state of the tunnel. Notifies of changes.
    pub fn tunnel(&self) -> watch::Receiver<TunnelState> {
        self.tunnel.state()
    }

    /// The node's part in trials of the tunnel.
    pub fn tunnel_trial(&self) -> &TunnelTrial {
        &self.trial
    }

    /// Applies the host's firewall to published ports and containers.
    pub fn port_admission(&self) -> &PortAdmission {
        &self.network.admission
    }

    /// The paths to the other nodes.
    pub fn paths(&self) -> PathMonitor {
        self.paths.clone()
    }

    /// The host's own addresses and routes, as the kernel has them now.
    pub async fn host_networks(&self) -> Result<HostNetworks, NetworkError> {
        self.network.host_networks().await
    }

    /// With dual stack, the node's own IPv6 address.
    pub fn ipv6_address(&self) -> Option<Ipv6Addr> {
        self.network.ipv6.ready()?.host
    }

    /// Whether pods can be connected. Notifies of changes.
    pub fn up(&self) -> watch::Receiver<bool> {
        self.network.up()
    }

    /// Notifies when another program may have changed the host's firewall.
    pub fn firewall_changes(&self) -> watch::Receiver<()> {
        self.network.firewall.changes.subscribe()
    }

    /// The network by which a build step can reach the outside.
    pub async fn build_network(&self) -> BuildNetwork {
        self.network.build_network().await
    }

    /// Says why the DNS queries of pods may not arrive, if the host's firewall can be the reason.
    pub async fn explain_lost_queries(&self) -> Option<String> {
        self.network.explain_lost_queries().await
    }

    /// Connects the self-test's pod, to which no NetworkPolicy applies. Returns its DNS server.
    pub async fn connect_self_test(&self, netns: PathBuf) -> Result<Ipv4Addr, PodNetworkError> {
        let address = self.network.allocate(SELF_TEST_OWNER)?;
        self.network.attach(netns, SELF_TEST_OWNER, address).await?;
        self.network.gateway().ok_or(PodNetworkError::NoRange)
    }

    /// Reverts [`Self::connect_self_test`], also after it has failed.
    pub async fn disconnect_self_test(&self) {
        self.network.detach(SELF_TEST_OWNER).await;
    }

    /// Reserves the address of a pod that an earlier daemon started.
    pub fn adopt(&self, uid: &str, address: Ipv4Addr) {
        self.network.adopt(uid, address);
    }

    /// Keeps other pods from the address that a pod had, as long as other addresses are free.
    pub fn remember(&self, uid: &str, address: Ipv4Addr) {
        self.network.remember(uid, address);
    }

    /// Sets the node's bridge networks. Returns why devices cannot be created, by their names.
    pub async fn set_bridges(
        &self,
        bridges: Vec<Bridge>,
    ) -> Result<BTreeMap<String, String>, PodNetworkError> {
        self.bridges.set(bridges).await
    }

    /// The subnets that a bridge network should not have: those to which the host has routes, and
    /// the cluster's. Those that it cannot have come with a description.
    pub async fn used_subnets(&self) -> Result<BTreeMap<Ipv4Net, Option<String>>, NetworkError> {
        self.bridges.used_subnets().await
    }

    /// Finds the node's proxies.
    pub fn proxies(&self) -> ProxyPaths {
        let config = self.network.config();
        ProxyPaths::new(&config.data_dir, &config.run_dir)
    }

    /// The last hour of the requests that this node has served for a host of its route table.
    pub fn host_steps(&self, host: &str) -> HostSteps {
        self.traffic.of_host(host)
    }

    /// The route statistics and the access log of this node.
    pub fn route_stats(&self) -> &NodeTraffic {
        &self.route_stats
    }

    /// Removes the service table, the proxy and the tunnel. `note_failure` gets each step, with its
    /// error if it failed. A failed step does not prevent the others.
    pub async fn remove_services(
        &self,
        note_failure: &mut (impl FnMut(&str, Option<String>) + Send),
    ) {
        let removed = self.service_rules.remove().await.and(self.ipv6_rules.remove().await);
        note_failure("the nftables table", removed.err().map(|e| e.to_string()));

        let config = self.network.config();
        let removed = ProxyPaths::new(&config.data_dir, &config.run_dir).remove().await;
        note_failure("the proxy", removed.err().map(|e| e.to_string()));
        let removed = self.route_stats.remove();
        note_failure("the route statistics", removed.err().map(|e| e.to_string()));

        note_failure("the tunnel", self.tunnel.remove().await.err().map(|e| e.to_string()));
    }

    /// Likewise removes the policies, the networks of pods and the node's devices, and with
    /// `with_bridges` also the bridge networks.
    pub async fn remove_networks(
        &self,
        with_bridges: bool,
        note_failure: &mut (impl FnMut(&str, Option<String>) + Send),
    ) {
        if with_bridges || !self.rehearsal.has_containers() {
            let removed = self.rehearsal.remove().await;
            note_failure("the rules of the rehearsal", removed.err().map(|e| e.to_string()));
            let removed = self.network.admission.remove().await;
            note_failure("the copy of the firewall", removed.err().map(|e| e.to_string()));
        }

        let removed = self.policy_guard.remove().await;
        note_failure("the tables of NetworkPolicies", removed.err().map(|e| e.to_string()));
        let removed = stored::remove(&stored::path(&self.network.config().run_dir));
        note_failure("the stored NetworkPolicies", removed.err().map(|e| e.to_string()));

        let removed = self.segments.remove_all().await;
        note_failure("the networks of pods", removed.err().map(|e| e.to_string()));
        if with_bridges {
            let removed = self.bridges.remove_all().await;
            note_failure("the bridge networks", removed.err().map(|e| e.to_string()));
        }

        let removed = self.paths.remove(&self.network).await;
        note_failure("the probe endpoint", removed.err().map(|error| error.to_string()));
        let removed = self.network.remove().await;
        note_failure("the node's network devices", removed.err().map(|e| e.to_string()));
    }
}

/// One run of the networking, before its tasks start. In between, the agent announces the pods of
/// an earlier daemon: the tasks remove from the kernel what no pod needs.
pub struct NetworkRun {
    paths: PathMonitor,
    services: ServiceUpdater,
    policies: Arc<PolicyEnforcer>,
    membership: Arc<DockerNetworks>,
    bridges: Arc<NodeBridges>,
    tunnel: Arc<Tunnel>,
    trial: Arc<TunnelTrial>,
    traffic: IngressTraffic,
    route_stats: NodeTraffic,
    pod_ports: watch::Sender<PodPorts>,
}

impl NetworkRun {
    /// The pod network, which connects a pod only when its policies are in force.
    pub fn pod_network(&self) -> Arc<dyn PodNetwork> {
        self.policies.clone()
    }

    /// The additional networks of pods.
    pub fn membership(&self) -> Arc<dyn PodMembership> {
        self.membership.clone()
    }

    /// Takes the host ports of all pods, for the service table. It must be kept until the shutdown.
    pub fn pod_ports(&self) -> watch::Sender<PodPorts> {
        self.pod_ports.clone()
    }

    /// Starts the tasks, which run until `shutdown`. When this returns, the node's problems say
    /// whether it can connect pods.
    pub fn spawn(self, tasks: &mut JoinSet<()>, shutdown: &CancellationToken) {
        let Self {
            paths, services, policies, trial, bridges, tunnel, traffic, route_stats, ..
        } = self;
        let ServiceUpdater { network, assignments, problems, .. } = &services;
        tasks.spawn(bridges.run(problems.clone(), shutdown.clone()).boxed());

        let firewall = FirewallReconciler {
            network: network.clone(),
            assignments: assignments.clone(),
            problems: problems.clone(),
        };
        tasks.spawn(firewall.run(shutdown.clone()).boxed());

        let inputs = (network.clone(), assignments.clone(), problems.clone());
        let admitting = async move { inputs.0.admission.run(inputs.1, &inputs.2).await };
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(admitting).map(drop).boxed());

        let overlays = NetworkReconciler {
            networks: services.networks.clone(),
            pod_network: policies.clone(),
            choices: network.path_choices.subscribe(),
            network_up: network.up(),
            problems: problems.clone(),
        };
        tasks.spawn(overlays.run(shutdown.clone()).boxed());

        if services.config.in_cluster {
            let proxy = ProxyReconciler {
                network: network.clone(),
                assignments: assignments.clone(),
                published: services.published.subscribe(),
                problems: problems.clone(),
                traffic,
                route_stats,
            };
            tasks.spawn(proxy.run(shutdown.clone()).boxed());

            let routing =
                direct_routes::run(network.clone(), assignments.clone(), shutdown.clone());
            tasks.spawn(routing.boxed());

            let paths = PathReconciler {
                network: network.clone(),
                assignments: assignments.clone(),
                tunnel_partners: services.networks.tunnel_partners.subscribe(),
                monitor: paths,
                problems: problems.clone(),
            };
            tasks.spawn(paths.run(shutdown.clone()).boxed());

            let tunnel = TunnelReconciler {
                config: services.config.clone(),
                tunnel,
                trial,
                choices: network.path_choices.subscribe(),
                networks: services.networks.clone(),
                assignments: assignments.clone(),
                problems: problems.clone(),
            };
            tasks.spawn(tunnel.run(shutdown.clone()).boxed());
        }

        let enforcing = policies.run(problems.clone(), shutdown.clone());
        services.report_initial_problem();
        tasks.spawn(services.run(shutdown.clone()).boxed());
        tasks.spawn(enforcing.boxed());
    }
}
