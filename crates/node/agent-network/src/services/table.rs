//! Builds and writes the IPv4 service table, without the ports that the host's programs have.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_agent_state::{NodeEvent, ProblemKind, Report};
use pontoon_network::{HostPortForward, PortGroup, ServiceTable};
use tracing::{debug, warn};

use super::dns::{DNS_PORT, dns_redirects, serve_kube_dns};
use super::{AppliedState, ServiceUpdater};
use crate::host_ports::{PodPort, PodPorts};
use crate::network::NodeNetwork;
use crate::pod_network::PodNetworkError;
use crate::published_ports::port_holders;
use crate::routing;

impl ServiceUpdater {
    /// Writes the service table if it has changed. With `resync`, also restores a table that
    /// another program has changed.
    pub(super) async fn sync_table(
        &self,
        table: Arc<ServiceTable>,
        applied: &mut AppliedState,
        resync: bool,
    ) -> Result<(), PodNetworkError> {
        let is_new = applied.table.as_ref() != Some(&table);
        if !is_new && !resync {
            return Ok(());
        }
        self.network.admission.publish(PortGroup::Services, &table).await;
        let synced = self.service_rules.sync(table.clone()).await?;
        if is_new {
            for name in &synced.not_served {
                warn!(name, "a service is not served: its address or port is invalid or in use");
            }
            debug!(changes = synced.changes, "service table updated");
        } else if synced.changes > 0 {
            warn!("another program removed the nftables table of the services; restored it");
        }
        applied.table = Some(table);
        self.network.route_loopback().await
    }

    /// The service table for the applied service ports and these host ports. With `resync`, also
    /// finds out again which ports programs of the host use.
    pub(super) async fn service_table(
        &self,
        pod_ports: &PodPorts,
        applied: &mut AppliedState,
        resync: bool,
    ) -> Result<ServiceTable, PodNetworkError> {
        // Those of bridge networks have a table of their own.
        let is_of_pod = |port: &&PodPort| self.config.cluster_cidr.contains(&port.pod_ip);
        let host_ports: BTreeSet<_> =
            pod_ports.values().flatten().filter(is_of_pod).map(host_port).collect();
        if resync || applied.applied_ports != *pod_ports {
            applied.kept_ports = None;
            applied.applied_ports.clone_from(pod_ports);
        }
        applied.host_ports = host_ports;
        let kept_ports = match &applied.kept_ports {
            Some(kept_ports) => kept_ports.clone(),
            None => {
                self.update_published_ports(pod_ports, applied).await;
                let host_ports = applied.host_ports.iter().map(|port| (port.protocol, port.port));
                let host_ports: BTreeSet<_> = host_ports.collect();
                let service_ports = &applied.service_ports;
                let is_published = |port: &_| {
                    (host_ports.contains(port) || service_ports.is_node_port(port))
                        && !applied.published_ports.is_claimed(port)
                };
                self.network.kept_ports(is_published).await?
            }
        };
        applied.kept_ports = Some(kept_ports.clone());
        let mut services = applied.published_ports.served(&applied.service_ports.by_key);
        if let Some((address, _)) = &applied.dns {
            serve_kube_dns(&mut services, &applied.services, *address);
            if address.port() != DNS_PORT {
                services.extend(dns_redirects(*address));
            }
        }
        let refused = routing::refused_range(self.config.service_cidr, &applied.route_conflicts);
        Ok(ServiceTable {
            cluster_cidr: self.config.cluster_cidr.into(),
            service_cidr: Some(refused),
            round_robin_max: applied.round_robin_max(),
            services,
            host_ports: applied.host_ports.clone(),
            kept_ports: &kept_ports | &applied.loopback_ports,
        })
    }

    /// Finds the node ports that programs of the host or pods have, and reports them.
    async fn update_published_ports(&self, pod_ports: &PodPorts, applied: &mut AppliedState) {
        // A port belongs to one Service in both families.
        let services = &applied.service_ports.on_node().union(applied.ipv6.ports.on_node());
        let network: &NodeNetwork = &self.network;
        let assignments = applied.computed_from.as_deref();
        let pods = assignments.map(|all| port_holders(pod_ports, all)).unwrap_or_default();
        let new = applied.published_ports.update(network, services, &pods).await;
        self.problems.set(ProblemKind::PublishedPorts, applied.published_ports.problem());
        let owners = applied.published_ports.owners();
        self.published.send_if_modified(|old| std::mem::replace(old, owners.clone()) != *owners);
        for port in new {
            let regarding = applied.reference(&(port.service.namespace, port.service.name));
            let (message, at) = (port.message, Timestamp::now());
            let event = NodeEvent {
                regarding,
                warning: true,
                reason: "PortInUse".into(),
                message,
                cause: None,
                at,
            };
            self.report_queue.put(Report::Event(Box::new(event)));
        }
    }
}

/// A pod's host port as the service table has it.
pub(crate) fn host_port(port: &PodPort) -> HostPortForward {
    HostPortForward {
        host_ip: port.host_ip.map(IpAddr::V4),
        protocol: port.protocol,
        port: port.host_port,
        target: SocketAddr::from((port.pod_ip, port.pod_port)),
    }
}
