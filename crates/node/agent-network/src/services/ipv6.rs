//! Serves Services on IPv6: by a table of their own if they have that family, and else by relays.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ipnet::IpNet;
use pontoon_agent_state::Assignments;
use pontoon_backoff::Schedule;
use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack};
use pontoon_model::load_balancer::source_ranges;
use pontoon_model::settings::IPV6_RELAY;
use pontoon_network::{HostPortForward, NetworkError, PortGroup, ServiceTable};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::{AppliedState, ServiceUpdater};
use crate::host_ports::{PodPort, PodPorts};
use crate::relay::{ClientFilter, Relay, RelayedPort};
use crate::service_ports::{ServicePorts, ports_on_node};

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(30));

/// What was applied last.
pub(super) struct AppliedIpv6 {
    pub ports: ServicePorts,
    table: Option<Arc<ServiceTable>>,
    unreachable: BTreeSet<IpNet>,
    relays: BTreeMap<(RelayedPort, Clients), AbortOnDropHandle<()>>,
}

/// Who may use a relayed port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Clients {
    /// That of the Service.
    namespace: String,
    /// `None` for all.
    ranges: Option<Vec<IpNet>>,
}

impl AppliedIpv6 {
    pub(super) fn new(node_name: &str) -> Self {
        let (table, unreachable, relays) = Default::default();
        Self { ports: ServicePorts::new(node_name, IpFamily::V6), table, unreachable, relays }
    }
}

impl ServiceUpdater {
    /// Follows the table of IPv4, which must be up to date.
    pub(super) async fn sync_ipv6(
        &self,
        assignments: &Assignments,
        pod_ports: &PodPorts,
        applied: &mut AppliedState,
        resync: bool,
    ) {
        let wanted = relayed_ports(assignments, applied);
        let mut before = std::mem::take(&mut applied.ipv6.relays);
        for key in wanted {
            let start = || start_relay(key.0, client_filter(&key.1, self.assignments.clone()));
            let relay = before.remove(&key).unwrap_or_else(start);
            applied.ipv6.relays.insert(key, relay);
        }

        if let Some(node) = self.network.ipv6.ready() {
            let table = Arc::new(self.ipv6_table(node.prefix, pod_ports, applied));
            let lost = applied.unreachable.iter().copied();
            let lost = lost.map(|range| Stack::Ipv6(node.prefix).range(range)).collect();
            self.network.ipv6.note(self.write_ipv6(table, lost, &mut applied.ipv6, resync).await);
        }
    }

    fn ipv6_table(
        &self,
        prefix: Ipv6Prefix,
        pod_ports: &PodPorts,
        applied: &AppliedState,
    ) -> ServiceTable {
        let stack = Stack::Ipv6(prefix);
        let forward = |port: &PodPort| HostPortForward {
            host_ip: None,
            protocol: port.protocol,
            port: port.host_port,
            target: SocketAddr::new(stack.address(port.pod_ip), port.pod_port),
        };
        let host_ports = pod_ports.values().flatten().filter(|port| port.is_dual_stack);

        ServiceTable {
            cluster_cidr: stack.range(self.config.cluster_cidr),
            service_cidr: Some(stack.range(self.config.service_cidr)),
            round_robin_max: applied.round_robin_max(),
            services: applied.published_ports.served(&applied.ipv6.ports.by_key),
            host_ports: host_ports.map(forward).collect(),
            kept_ports: BTreeSet::new(),
        }
    }

    async fn write_ipv6(
        &self,
        table: Arc<ServiceTable>,
        unreachable: BTreeSet<IpNet>,
        applied: &mut AppliedIpv6,
        resync: bool,
    ) -> Result<(), NetworkError> {
        if applied.table.take().is_none_or(|old| old != table) || resync {
            self.network.admission.publish(PortGroup::Services, &table).await;
            let synced = self.ipv6_rules.sync(table.clone()).await?;
            for name in synced.not_served.iter().filter(|_| !resync) {
                warn!(name, "a service is not served on IPv6");
            }
        }
        applied.table = Some(table);

        if applied.unreachable != unreachable {
            self.ipv6_rules.set_unreachable(unreachable.clone()).await?;
            applied.unreachable = unreachable;
        }
        Ok(())
    }
}

/// The ports that Services without IPv6 have on this node, if the setting asks for them.
/// Relayed connections come from the node, which NetworkPolicies let in. So a Service whose pods
/// may have such policies is not relayed.
fn relayed_ports(assignments: &Assignments, applied: &AppliedState) -> Vec<(RelayedPort, Clients)> {
    let is_on = IPV6_RELAY.is_on(assignments.settings());
    let tables = applied.table.iter().filter(|_| is_on);
    let served = tables.flat_map(|table| {
        applied.published_ports.keys().filter_map(|key| table.services.get_key_value(key))
    });

    let mut relayed = Vec::new();
    for (key, service) in served.filter(|(key, _)| !applied.ipv6.ports.by_key.contains_key(*key)) {
        let SocketAddr::V4(target) = SocketAddr::new(service.ip, service.port) else { continue };
        let object = assignments.services.get(&(key.namespace.clone(), key.name.clone()));
        // Without a selector, the endpoints may be pods of any namespace.
        let selector = object.and_then(|service| service.spec.as_ref()?.selector.as_ref());
        let policies = &assignments.policies;
        if policies.guards(&key.namespace) || (selector.is_none() && !policies.is_empty()) {
            continue;
        }

        for (protocol, number) in ports_on_node(service) {
            let balancer = object.filter(|_| service.external.on_node && number == service.port);
            let ranges = balancer.and_then(|balancer| source_ranges(balancer, IpFamily::V6));
            let address = SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, number, 0, 0);
            let clients = Clients { namespace: key.namespace.clone(), ranges };
            relayed.push((RelayedPort { protocol, address, target }, clients));
        }
    }
    relayed
}

/// Also refuses clients between a new policy and the next sync.
fn client_filter(
    clients: &Clients,
    assignments: watch::Receiver<Arc<Assignments>>,
) -> ClientFilter {
    let Clients { namespace, ranges } = clients.clone();
    Arc::new(move |client: IpAddr| {
        let all = assignments.borrow();
        let is_admitted =
            ranges.as_ref().is_none_or(|all| all.iter().any(|it| it.contains(&client)));
        is_admitted && all.complete && !all.policies.guards(&namespace)
    })
}

/// The port may still be that of the Ingress proxy, or of a relay that was just dropped.
fn start_relay(port: RelayedPort, filter: ClientFilter) -> AbortOnDropHandle<()> {
    let relaying = async move {
        let mut backoff = BACKOFF.start();
        loop {
            match Relay::open(port) {
                Ok(relay) => return relay.run(filter).await,
                Err(error) => debug!(%error, address = %port.address, "cannot relay a port yet"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    };
    AbortOnDropHandle::new(tokio::spawn(relaying.boxed()))
}
