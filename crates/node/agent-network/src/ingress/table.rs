//! The route table for a node's assignments. Pure.

use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdSet;
use ipnet::Ipv4Net;
use pontoon_agent_state::Assignments;
use pontoon_discovery::services::{PortProtocol, ServiceIndex, UnreachableNodes};
use pontoon_ip_family::{IpFamily, Stack};
use pontoon_model::ip_families;
use pontoon_model::names::ANNOTATION_ACME_THUMBPRINT;
use pontoon_model::settings::{
    INGRESS_ACCESS_LOG, INGRESS_PROXY_PROTOCOL, INGRESS_TRUSTED_PROXIES,
};
use pontoon_routes::compiler::Compiler;
use pontoon_routes::ingress::ServicePort;
use pontoon_routes::table::{Backend, Borders, Protocol, ProxySettings, RouteTable};

use super::borders;
use crate::config::NetworkConfig;
use crate::node_set::NodeSet;
use crate::services::lost_ranges;
use crate::topology::own_range;

/// The table, and what it was made of.
#[derive(Default)]
pub(super) struct TableSource {
    compiler: Compiler,
    services: ServiceIndex,
    known_lost: NodeSet<Ipv4Net>,
    /// The ranges of lost nodes that the settings have.
    lost: OrdSet<Ipv4Net>,
    /// The assignments that the settings are from.
    settings_from: Option<Arc<Assignments>>,
}

impl TableSource {
    /// The table for these assignments. It is empty, and costs nothing, on a node without routes.
    pub(super) fn update(
        &mut self,
        assignments: &Arc<Assignments>,
        unreachable: UnreachableNodes,
        config: &NetworkConfig,
    ) -> &RouteTable {
        if !assignments.has_routes() {
            *self = Self::default();
            return &self.compiler.table;
        }
        let skips_others = self.services.set_unreachable(unreachable);
        if !skips_others
            && self.settings_from.as_ref().is_some_and(|old| Arc::ptr_eq(old, assignments))
        {
            return &self.compiler.table;
        }

        let old_backends = self.compiler.table.backends.clone();
        let changed = self.services.update(&assignments.services, &assignments.slices);
        let resolve = |port: &ServicePort| backend(&self.services, port).unwrap_or_default();
        self.compiler.update(
            &assignments.ingresses,
            &assignments.gateways,
            &assignments.ingress_secrets,
            &changed,
            resolve,
        );

        let (table, node) = (&mut self.compiler.table, &config.node_name);
        let lost = lost_ranges(&mut self.known_lost, assignments, node);
        let is_current = self.settings_from.as_ref().is_some_and(|old| {
            old.settings() == assignments.settings()
                && own_range(old, node) == own_range(assignments, node)
                && self.lost == lost
                && borders::have_same_tenants((old, &old_backends), (assignments, &table.backends))
                && borders::have_same_addresses(&table.settings.borders, old, assignments)
        });
        if !is_current {
            let borders = borders::of(assignments, &table.backends);
            let settings = settings(assignments, config, &lost, borders);
            if *table.settings != settings {
                table.settings = Arc::new(settings);
            }
        }
        self.lost = lost;
        self.settings_from = Some(assignments.clone());
        &self.compiler.table
    }
}

fn settings(
    assignments: &Assignments,
    config: &NetworkConfig,
    lost: &OrdSet<Ipv4Net>,
    borders: Borders,
) -> ProxySettings {
    let (all, node) = (assignments.settings(), &config.node_name);
    let ipv6_prefix = assignments.ipv6_prefix();
    let stacks = IpFamily::BOTH.into_iter().filter_map(|family| Stack::of(family, ipv6_prefix));
    ProxySettings {
        trusted_proxies: INGRESS_TRUSTED_PROXIES.ranges(all),
        proxy_protocol: INGRESS_PROXY_PROTOCOL.is_on(all),
        access_log: INGRESS_ACCESS_LOG.is_on(all),
        acme_thumbprint: all.and_then(|all| all.get(ANNOTATION_ACME_THUMBPRINT)).cloned(),
        gateway: own_range(assignments, node).and_then(|range| range.hosts().next()),
        pod_range: Some(config.cluster_cidr.into()),
        service_range: Some(config.service_cidr.into()),
        ipv6_prefix,
        unreachable: stacks.flat_map(|stack| lost.iter().map(move |it| stack.range(*it))).collect(),
        borders,
    }
}

/// Resolves a Service port to its backend. Returns `None` if the port does not exist.
fn backend(services: &ServiceIndex, wanted: &ServicePort) -> Option<Backend> {
    let found = services.get(&wanted.service)?;
    let port = wanted.find(found.service);
    let number = port.and_then(|port| u16::try_from(port.port).ok()).or(wanted.port.parse().ok());
    let protocol = port.and_then(|port| match port.app_protocol.as_deref()? {
        "https" | "kubernetes.io/wss" => Some(Protocol::Https),
        "grpc" | "h2c" | "kubernetes.io/h2c" => Some(Protocol::H2c),
        _ => None,
    });
    let spec = found.service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        let external = Some((spec.external_name.clone()?, number?));
        return Some(Backend { external, protocol, ..Backend::default() });
    }
    // All pods have IPv4, but not all programs listen on IPv6.
    let family = ip_families::of_service(found.service).into_iter().min()?;
    let pods = found.backends(family, port?.name.as_deref(), PortProtocol::Tcp, None);
    let endpoints =
        match found.cluster_ip(family).filter(|_| wanted.by_cluster_ip && !pods.is_empty()) {
            Some(address) => vec![SocketAddr::from((address, number?))],
            None => pods,
        };
    let holds_requests = endpoints.is_empty() && found.awaits_successor();
    Some(Backend {
        endpoints,
        external: None,
        protocol,
        draining: found.draining(),
        holds_requests,
    })
}
