//! Starts the node's DNS server, on a spare port if a program of the host has port 53, gives it
//! the cluster's DNS settings, and leads the Service `kube-dns` to it.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use futures::FutureExt;
use imbl::OrdMap;
use pontoon_agent_state::{Assignments, ProblemKind};
use pontoon_discovery::dns::{DnsServer, DnsSettings, Resolver};
use pontoon_discovery::services::ServiceIndex;
use pontoon_model::dns_service;
use pontoon_model::names::{DNS_SERVICE, NAMESPACE_SYSTEM};
use pontoon_network::{ExternalAccess, ServicePortKey, TransportProtocol, VirtualService};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{AppliedState, ServiceUpdater, is_lost, proxies};
use crate::cures::unreachable_nodes;
use crate::resolv_conf;

pub(crate) const DNS_PORT: u16 = 53;
/// The DNS server's port if a program of the host listens on port 53 of all addresses. The service
/// table then leads port 53 of the gateway there.
pub(crate) const SPARE_DNS_PORT: u16 = 20_053;

impl ServiceUpdater {
    /// Starts the DNS server on the bridge's address, if it is not running there. A failure is
    /// reported, and retried by the caller.
    pub(super) async fn ensure_dns(
        &self,
        gateway: Ipv4Addr,
        applied: &mut AppliedState,
        shutdown: &CancellationToken,
    ) {
        let is_served = |(address, stop): &(SocketAddrV4, CancellationToken)| {
            *address.ip() == gateway && !stop.is_cancelled()
        };
        if shutdown.is_cancelled() || applied.dns.as_ref().is_some_and(is_served) {
            return;
        }
        applied.dns_failed = false;
        if let Some((_, stop_old_server)) = applied.dns.take() {
            stop_old_server.cancel();
        }
        let upstream = resolv_conf::follow(&self.config, gateway);
        let [address, spare_address] =
            [DNS_PORT, SPARE_DNS_PORT].map(|port| SocketAddrV4::new(gateway, port));
        let other_domain = self.config.other_domain.clone();
        let (zone, networks) = (applied.zone.subscribe(), self.networks.zones());
        let resolver = Arc::new(Resolver::new(zone, networks, other_domain, upstream));
        let bound = match DnsServer::bind(&[address.into()], resolver.clone()).await {
            Ok(server) => Ok((server, address)),
            Err(error) => {
                let spare = DnsServer::bind(&[spare_address.into()], resolver).await;
                spare.map(|server| (server, spare_address)).or(Err(error))
            }
        };
        match bound {
            Ok((server, address)) => {
                let stop = shutdown.child_token();
                tokio::spawn(server.run(stop.clone()).boxed());
                info!(%address, "DNS server started");
                applied.dns = Some((address, stop));
                self.problems.set(ProblemKind::Dns, None);
            }
            Err(error) => {
                applied.dns_failed = true;
                let cause = match self.network.program_at_gateway(DNS_PORT).await {
                    Some(program) => {
                        format!("{program}; configure it to listen on other addresses only")
                    }
                    None => error.to_string(),
                };
                let problem = format!(
                    "pods cannot look up names: cannot start the name server on {address}, \
                     retrying: {cause}"
                );
                self.problems.set(ProblemKind::Dns, Some(problem));
            }
        }
    }
}

impl AppliedState {
    /// Updates the zone's custom records and forwarded zones. `node` is this node's name.
    pub(super) fn update_custom_dns(&mut self, node: &str, assignments: &Assignments) {
        let settings = assignments.settings();
        if self.computed_from.as_ref().is_none_or(|old| old.settings() != settings) {
            self.zone
                .send_modify(|zone| Arc::make_mut(zone).set_settings(DnsSettings::of(settings)));
        }
        if !self.zone.borrow().settings().records.uses_proxy() {
            return;
        }
        let unreachable = unreachable_nodes(assignments, &self.choices);
        let is_unreachable = |name: &str| unreachable.contains_key(name);
        let addresses =
            proxies::addresses(&mut self.proxies, assignments, node, is_lost, is_unreachable);
        if self.zone.borrow().proxies() != addresses.as_slice() {
            self.zone.send_modify(|zone| Arc::make_mut(zone).set_proxies(addresses));
        }
    }
}

/// Leads port 53 of the built-in Service `kube-dns` to the DNS server, unless a user has given the
/// Service endpoints.
pub(super) fn serve_kube_dns(
    ports: &mut OrdMap<ServicePortKey, Arc<VirtualService>>,
    index: &ServiceIndex,
    server: SocketAddrV4,
) {
    let key = (NAMESPACE_SYSTEM.to_owned(), DNS_SERVICE.to_owned());
    let Some(found) = index.get(&key).filter(|one| dns_service::is_built_in(one.service)) else {
        return;
    };

    for port in found.service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
        let (namespace, name) = key.clone();
        let port = port.name.clone().unwrap_or_else(|| port.port.to_string());
        let served = ports.get_mut(&ServicePortKey { namespace, name, port });
        if let Some(served) = served.filter(|one| one.port == DNS_PORT && one.backends.is_empty()) {
            let served = Arc::make_mut(served);
            (served.backends, served.local_backends) = (vec![server.into()], vec![server.into()]);
        }
    }
}

/// The entries that lead port 53 of the DNS server's address to its own port.
pub(super) fn dns_redirects(server: SocketAddrV4) -> [(ServicePortKey, Arc<VirtualService>); 2] {
    [TransportProtocol::Tcp, TransportProtocol::Udp].map(|protocol| {
        // No Service has an empty namespace.
        let (namespace, name) = (String::new(), "dns".to_owned());
        let redirect = VirtualService {
            ip: (*server.ip()).into(),
            protocol,
            port: DNS_PORT,
            node_port: None,
            backends: vec![server.into()],
            local_backends: Vec::new(),
            external_local: false,
            internal_local: false,
            awaits_backend: false,
            keep_client_address: false,
            affinity: None,
            external: ExternalAccess::default(),
            exclusive_addresses: None,
        };
        (ServicePortKey { namespace, name, port: protocol.to_string() }, Arc::new(redirect))
    })
}
