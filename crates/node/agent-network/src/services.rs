//! The node's part of kube-proxy and CoreDNS: keeps the network devices, the nftables table of the
//! Services (the service table) and the DNS zone up to date with the assignments. Changes that
//! arrive during an update are applied together.

pub(crate) mod dns;
mod ipv6;
mod loopback;
mod lost_nodes;
mod overlay;
mod proxies;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdSet;
use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod};
use pontoon_agent_state::{
    Assignments, ObjectKey, ProblemKind, Problems, ReportQueue, same_objects,
};
use pontoon_backoff::Schedule;
use pontoon_discovery::dns::ClusterZone;
use pontoon_discovery::services::ServiceIndex;
use pontoon_ip_family::IpFamily;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::settings::ROUND_ROBIN_SERVICES;
use pontoon_network::{HostPortForward, HostRoute, ServiceRules, ServiceTable, TransportProtocol};
use pontoon_paths::Choices;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::NetworkConfig;
use crate::cures::unreachable_nodes;
use crate::external_access::AccessScope;
use crate::host_ports::PodPorts;
use crate::network::{NodeNetwork, ProxyPortSet};
use crate::networks::NodeNetworks;
use crate::node_set::{NodeSet, any_node_differs};
use crate::pod_network::{PodNetwork, PodNetworkError};
use crate::pool_holder::{self, HeldAddresses};
use crate::published_ports::{PortOwners, PublishedPorts};
use crate::service_ports::ServicePorts;
use crate::topology::{node_addresses, own_range};
use ipv6::AppliedIpv6;
pub(crate) use lost_nodes::{is_lost, lost_ranges};
use overlay::AppliedOverlay;
pub(crate) use table::host_port;

/// Changes within this interval are applied together.
const BATCH_DELAY: Duration = Duration::from_millis(3);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(5));
/// The interval of resyncs, which compare everything with the kernel: not every change in the
/// kernel sends a notification.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest interval between two resyncs that notifications trigger: some notifications are
/// about this node's own changes.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const NO_POD_RANGE: &str =
    "the node waits for its pod range, which it gets from a manager after joining";

/// The task that keeps network devices, service table and DNS zone up to date.
pub(crate) struct ServiceUpdater {
    pub config: NetworkConfig,
    pub network: Arc<NodeNetwork>,
    /// Has the names that only some pods see.
    pub networks: Arc<NodeNetworks>,
    /// Write the service table, and that of IPv6.
    pub service_rules: ServiceRules,
    pub ipv6_rules: ServiceRules,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    pub pod_ports: watch::Receiver<PodPorts>,
    /// Gets the cluster's names.
    pub zone: watch::Sender<Arc<ClusterZone>>,
    /// Gets the Services that have TCP ports at this node's addresses, once they have claimed or
    /// released them.
    pub published: watch::Sender<PortOwners>,
    pub problems: Arc<Problems>,
    pub report_queue: Arc<ReportQueue>,
}

/// The state that was applied last, so that only changes are applied.
struct AppliedState {
    /// The assignments from which the DNS zone and the service ports were computed.
    computed_from: Option<Arc<Assignments>>,
    proxy_ports: ProxyPortSet,
    choices: Arc<Choices>,
    services: ServiceIndex,
    service_ports: ServicePorts,
    ipv6: AppliedIpv6,
    /// The assignments and host ports that were applied completely; `None` after an error.
    applied_from: Option<(Arc<Assignments>, PodPorts)>,
    /// The service table in the kernel; `None` if this daemon has not written it yet.
    table: Option<Arc<ServiceTable>>,
    /// The host ports of all pods, for which the conflicts with node ports are known.
    applied_ports: PodPorts,
    /// The host ports in the service table.
    host_ports: BTreeSet<HostPortForward>,
    /// The node ports and host ports on which a program of the host listens at 127.0.0.1, and which
    /// are not redirected there. `None` after a change of the node ports or host ports.
    kept_ports: Option<BTreeSet<(TransportProtocol, u16)>>,
    /// More such ports, which are watched closely because pods publish them only there.
    loopback_ports: loopback::Ports,
    /// The node ports that programs of the host or pods may use, too.
    published_ports: PublishedPorts,
    overlay: AppliedOverlay,
    /// The pod ranges of all nodes, for DNS.
    pod_ranges: NodeSet<IpNet>,
    /// The nodes that may serve sites. Only kept up to date while a DNS record needs them.
    proxies: NodeSet<proxies::Candidate>,
    lost_ranges: NodeSet<Ipv4Net>,
    /// The host's own routes in the cluster's ranges.
    route_conflicts: Vec<HostRoute>,
    /// The address ranges of the lost nodes, to whose pods connections are reset.
    unreachable: OrdSet<Ipv4Net>,
    zone: watch::Sender<Arc<ClusterZone>>,
    /// The address of the running DNS server, and the token that stops it.
    dns: Option<(SocketAddrV4, CancellationToken)>,
    /// Whether the DNS server could not be started.
    dns_failed: bool,
}

impl ServiceUpdater {
    /// Reports before the first node status whether the node can connect pods. A node that has just
    /// joined has no assignments, and is not ready. A restarted node continues with the assignments
    /// that it stored.
    pub(crate) fn report_initial_problem(&self) {
        let assignments = self.assignments.borrow();
        if !assignments.is_known() {
            let error = None;
            self.report_problem(error);
        }
    }

    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let (held, wanted) = watch::channel(None);
        let (network, problems) = (self.network.clone(), self.problems.clone());
        let report_queue = self.report_queue.clone();
        let holder = pool_holder::run(network.kernel(), &problems, &report_queue, wanted);
        let (of_programs, loopback_ports) = watch::channel(loopback::Ports::new());
        let watching = loopback::watch_programs(&network, self.assignments.clone(), &of_programs);
        let watching = shutdown.run_until_cancelled(watching);
        tokio::join!(self.follow(held, loopback_ports, shutdown.clone()), holder, watching);
    }

    /// Applies changes until `shutdown`. `held` gets the addresses of the pool for this node.
    async fn follow(
        mut self,
        held: watch::Sender<Option<HeldAddresses>>,
        mut loopback_ports: watch::Receiver<loopback::Ports>,
        shutdown: CancellationToken,
    ) {
        let mut applied = AppliedState::new(&self.config, self.zone.clone());
        let mut backoff = BACKOFF.start_at(1);
        // Whether to compare everything with the kernel, or only apply what changed in the
        // assignments.
        let mut resync = true;
        let (mut last_resync, mut next_resync) = (Instant::now(), Instant::now());
        let mut proxy_ports = self.network.proxy_ports.subscribe();
        let mut choices = self.network.path_choices.subscribe();
        loop {
            applied.set_choices(choices.borrow_and_update().clone());
            applied.set_proxy_ports(proxy_ports.borrow_and_update().clone());
            applied.set_loopback_ports(loopback_ports.borrow_and_update().clone());
            let assignments = self.assignments.borrow_and_update().clone();
            let pod_ports = self.pod_ports.borrow_and_update().clone();
            let needs_update = resync || applied.must_change_for(&assignments, &pod_ports);
            let outcome = if assignments.is_known() && needs_update {
                applied.applied_from = None;
                let outcome =
                    self.reconcile(&assignments, &pod_ports, &mut applied, resync, &shutdown).await;
                let new = Some(self.held_addresses(&applied, &assignments, outcome.is_ok()).await);
                held.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
                applied.applied_from = outcome.is_ok().then_some((assignments, pod_ports));
                outcome
            } else {
                Ok(())
            };
            let failed = outcome.is_err() || applied.dns_failed;
            self.report_problem(outcome.err());
            if resync {
                self.networks.check();
                self.network.resynced.notify_one();
                last_resync = Instant::now();
                next_resync = last_resync + RESYNC_INTERVAL;
            }
            let earliest_resync = last_resync + MIN_INTERVAL;
            resync = failed;
            if !failed {
                backoff.reset();
            }
            let retry = backoff.next_delay();
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = self.assignments.changed() => if changed.is_err() { return },
                changed = self.pod_ports.changed() => if changed.is_err() { return },
                Ok(()) = proxy_ports.changed() => {}
                Ok(()) = choices.changed() => {}
                Ok(()) = loopback_ports.changed() => {}
                () = tokio::time::sleep(retry), if failed => {}
                // Brings the next resync forward.
                () = self.network.changed(), if next_resync > earliest_resync => {
                    (resync, next_resync) = (false, earliest_resync);
                }
                () = tokio::time::sleep_until(next_resync) => resync = true,
            }
            // A resync does not wait: if the service table was removed, connections fail until it
            // is restored.
            if !resync {
                tokio::time::sleep(BATCH_DELAY).await;
            }
        }
    }

    /// The addresses of the pool after an update. Only the service table keeps clients from the
    /// host's programs at these addresses, so the node has none without it.
    async fn held_addresses(
        &self,
        applied: &AppliedState,
        assignments: &Assignments,
        has_succeeded: bool,
    ) -> HeldAddresses {
        let is_served = has_succeeded && self.network.gateway().is_some();
        let mut addresses = BTreeMap::new();
        let may_announce = !Outlet::LoadBalancers.is_closed(assignments.settings());
        if may_announce && (is_served || self.service_rules.exists().await.unwrap_or(false)) {
            let held = applied.service_ports.held_addresses().iter();
            addresses.extend(held.map(|(key, address)| (*address, applied.reference(key))));
        }
        HeldAddresses { addresses, is_served, is_confirmed: assignments.complete }
    }

    /// Reports why the node cannot connect pods, or that it can. `error` is the result of the last
    /// update. If it is `None`, the node may still wait for its pod range.
    fn report_problem(&self, error: Option<PodNetworkError>) {
        let problem = match error {
            Some(error) => Some(format!("cannot set up the node's network: {error}")),
            None if self.network.gateway().is_some() || !self.config.in_cluster => None,
            None => return self.problems.set_expected(ProblemKind::Network, NO_POD_RANGE),
        };
        self.problems.set(ProblemKind::Network, problem);
    }

    /// Applies what has changed in the assignments and host ports. With `resync`, also restores
    /// what another program has changed in the kernel.
    async fn reconcile(
        &self,
        assignments: &Arc<Assignments>,
        pod_ports: &PodPorts,
        applied: &mut AppliedState,
        resync: bool,
        shutdown: &CancellationToken,
    ) -> Result<(), PodNetworkError> {
        if applied.computed_from.as_ref().is_none_or(|old| {
            old.settings() != assignments.settings()
                || any_node_differs(&old.nodes, &assignments.nodes, node_addresses)
        }) {
            crate::egress::exempt_cluster(&self.config, assignments);
        }

        self.network.admission.follow(assignments, &applied.proxy_ports).await;
        // First the table that another program may have removed: connections fail without it.
        if resync && let Some(table) = applied.table.clone() {
            self.sync_table(table, applied, resync).await?;
        }
        // DNS comes first: it is cheap, and a name without a working service is better than a
        // service without a name.
        applied.update_zone_and_ports(&self.config, assignments);
        let keeps_table = !assignments.replaces_earlier_routes()
            && applied.table.is_none()
            && self.service_rules.exists().await?;

        let peers = applied.overlay.source.update(assignments, &self.config.node_name);
        let mut must_set_peers = !keeps_table && (resync || !applied.overlay.has(&peers));
        if must_set_peers {
            // Before the overlay is created or gets new peers.
            self.network.admit(peers.senders.clone()).await?;
        }
        if let Some(range) = own_range(assignments, &self.config.node_name) {
            if self.network.ensure(range, assignments, resync).await? {
                must_set_peers = true;
                applied.overlay.forget_peers();
            }
            let problem = self.network.source_filter_problem().await;
            self.problems.set(ProblemKind::SourceFilter, problem);
        }
        let Some(gateway) = self.network.gateway() else { return Ok(()) };
        self.ensure_dns(gateway, applied, shutdown).await;
        self.sync_overlay(assignments, must_set_peers.then_some(peers), applied, resync).await?;

        if !keeps_table {
            let table = self.service_table(pod_ports, applied, resync).await?;
            self.sync_table(Arc::new(table), applied, resync).await?;
            self.reset_connections(assignments, applied).await?;
            self.sync_ipv6(assignments, pod_ports, applied, resync).await;
        }
        self.problems.set(ProblemKind::Ipv6, self.network.ipv6.problem());
        Ok(())
    }
}

impl AppliedState {
    fn new(config: &NetworkConfig, zone: watch::Sender<Arc<ClusterZone>>) -> Self {
        Self {
            computed_from: None,
            proxy_ports: None,
            choices: Arc::default(),
            services: ServiceIndex::default(),
            service_ports: ServicePorts::new(&config.node_name, IpFamily::V4),
            ipv6: AppliedIpv6::new(&config.node_name),
            applied_from: None,
            table: None,
            applied_ports: PodPorts::new(),
            host_ports: BTreeSet::new(),
            kept_ports: None,
            loopback_ports: loopback::Ports::new(),
            published_ports: PublishedPorts::load(&config.data_dir),
            overlay: AppliedOverlay::default(),
            pod_ranges: NodeSet::default(),
            proxies: NodeSet::default(),
            lost_ranges: NodeSet::default(),
            route_conflicts: Vec::new(),
            unreachable: OrdSet::new(),
            zone,
            dns: None,
            dns_failed: false,
        }
    }

    fn round_robin_max(&self) -> usize {
        let settings = self.computed_from.as_deref().and_then(Assignments::settings);
        usize::try_from(ROUND_ROBIN_SERVICES.value(settings)).unwrap_or(usize::MAX)
    }

    /// A Service as the subject of an event.
    fn reference(&self, key: &ObjectKey) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Service".to_owned()),
            namespace: Some(key.0.clone()),
            name: Some(key.1.clone()),
            uid: self.services.get(key).and_then(|found| found.service.metadata.uid.clone()),
            ..ObjectReference::default()
        }
    }

    /// Takes note of the proxy's ports. If they are new, the next update computes all again.
    fn set_proxy_ports(&mut self, ports: ProxyPortSet) {
        if std::mem::replace(&mut self.proxy_ports, ports) != self.proxy_ports {
            (self.applied_from, self.computed_from) = (None, None);
        }
    }

    fn set_loopback_ports(&mut self, ports: loopback::Ports) {
        if std::mem::replace(&mut self.loopback_ports, ports) != self.loopback_ports {
            (self.applied_from, self.kept_ports) = (None, None);
        }
    }

    /// Takes note of the choices for the paths. If they are new, an update is due.
    fn set_choices(&mut self, choices: Arc<Choices>) {
        if !Arc::ptr_eq(&self.choices, &choices) {
            (self.choices, self.applied_from) = (choices, None);
        }
    }

    /// Whether the assignments and host ports differ from the applied ones in a way that affects
    /// DNS or the network. Most changes are pod status updates, which do not affect them.
    fn must_change_for(&self, assignments: &Assignments, pod_ports: &PodPorts) -> bool {
        self.applied_from.as_ref().is_none_or(|(applied, applied_ports)| {
            applied.complete != assignments.complete
                || applied.skips_failed_nodes != assignments.skips_failed_nodes
                || !same_objects(&applied.services, &assignments.services)
                || !same_objects(&applied.slices, &assignments.slices)
                || !same_pod_addresses(applied, assignments)
                || !same_nodes(applied, assignments)
                || applied.settings() != assignments.settings()
                || applied.serves_ingress != assignments.serves_ingress
                || applied_ports != pod_ports
        })
    }

    /// Updates the DNS zone and the service ports with what has changed in the assignments.
    fn update_zone_and_ports(&mut self, config: &NetworkConfig, assignments: &Arc<Assignments>) {
        self.services.set_unreachable(unreachable_nodes(assignments, &self.choices));
        let mut changed = self.services.update(&assignments.services, &assignments.slices);
        let has_same_scope = self
            .computed_from
            .as_ref()
            .is_some_and(|old| self.service_ports.scope().outlasts(old, assignments));
        let scope = || AccessScope::of(config, assignments, self.proxy_ports.as_deref());
        if !has_same_scope && self.service_ports.set_scope(scope()) {
            self.ipv6.ports.set_scope(scope());
            changed.extend(assignments.services.keys().cloned());
        }
        if self.service_ports.update(&self.services, &changed)
            | self.ipv6.ports.update(&self.services, &changed)
        {
            self.kept_ports = None;
        }
        let same_pods =
            self.computed_from.as_ref().is_some_and(|old| same_pod_addresses(old, assignments));
        if !changed.is_empty() || !same_pods {
            let mut zone = ClusterZone::clone(&self.zone.borrow());
            zone.set_services(&self.services, &changed);
            if !same_pods {
                let pods = assignments.pods.values().map(AsRef::as_ref);
                let ranges = |_: &str, node: &Node| ClusterZone::pod_ranges(node);
                zone.set_pods(pods, self.pod_ranges.update(&assignments.nodes, ranges));
            }
            self.zone.send_replace(Arc::new(zone));
        }
        self.update_custom_dns(&config.node_name, assignments);
        self.computed_from = Some(assignments.clone());
    }
}

/// A zone without names yet, for [`ServiceUpdater::zone`].
pub(crate) fn empty_zone(config: &NetworkConfig) -> watch::Sender<Arc<ClusterZone>> {
    watch::Sender::new(Arc::new(ClusterZone::new(&config.cluster_domain, &[config.service_cidr])))
}

/// Whether both have the same Nodes, compared by pointer, and reach them in the same way.
pub(crate) fn same_nodes(a: &Assignments, b: &Assignments) -> bool {
    a.nodes.ptr_eq(&b.nodes) && same_tunnel(a, b)
}

pub(crate) fn same_tunnel(a: &Assignments, b: &Assignments) -> bool {
    a.tunnel == b.tunnel && a.is_encrypted() == b.is_encrypted()
}

/// Whether pods and nodes have the same addresses in both, so that DNS has the same names for them.
fn same_pod_addresses(a: &Assignments, b: &Assignments) -> bool {
    let addresses = |pod: &Pod| {
        let status = pod.status.as_ref()?;
        Some((status.pod_ip.clone(), status.pod_ips.clone()))
    };
    let same_pod =
        |(a, b): (&Arc<Pod>, &Arc<Pod>)| Arc::ptr_eq(a, b) || addresses(a) == addresses(b);
    a.pods.keys().eq(b.pods.keys())
        && a.pods.values().zip(b.pods.values()).all(same_pod)
        && !any_node_differs(&a.nodes, &b.nodes, ClusterZone::pod_ranges)
}

#[cfg(test)]
pub(crate) mod tests;
