//! Computes the Service ports that a node serves, from Services and EndpointSlices. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use pontoon_discovery::services::{self, ObjectKey, ServiceEndpoints, ServiceIndex};
use pontoon_ip_family::{IpFamily, last_bits};
use pontoon_model::load_balancer::Grant;
use pontoon_network::{ServicePortKey, TransportProtocol, VirtualService};
use tracing::warn;

use crate::external_access::{AccessScope, keeps_client_address};

/// The ports in one family of all Services but headless and external ones, with their backends.
#[derive(Debug)]
pub(crate) struct ServicePorts {
    /// This node, on which the local backends are.
    node_name: String,
    family: IpFamily,
    pub(crate) by_key: OrdMap<ServicePortKey, Arc<VirtualService>>,
    /// Those that have a port on this node.
    keys_on_node: BTreeSet<ServicePortKey>,
    /// The ports on this node, with the number of Service ports that use each.
    node_ports: BTreeMap<(TransportProtocol, u16), usize>,
    /// The Services whose pods see the addresses of external clients.
    with_client_address: BTreeSet<ObjectKey>,
    scope: AccessScope,
    /// The addresses of the pool that this node holds, by their Services.
    held: BTreeMap<ObjectKey, Ipv4Addr>,
}

impl ServicePorts {
    pub(crate) fn new(node_name: &str, family: IpFamily) -> Self {
        let node_name = node_name.to_owned();
        Self {
            node_name,
            family,
            by_key: OrdMap::new(),
            keys_on_node: BTreeSet::new(),
            node_ports: BTreeMap::new(),
            with_client_address: BTreeSet::new(),
            scope: AccessScope::default(),
            held: BTreeMap::new(),
        }
    }

    /// The Service ports that have a port on this node.
    pub(crate) fn on_node(&self) -> OrdMap<ServicePortKey, Arc<VirtualService>> {
        self.keys_on_node.iter().map(|key| (key.clone(), self.by_key[key].clone())).collect()
    }

    pub(crate) fn scope(&self) -> &AccessScope {
        &self.scope
    }

    /// Returns whether the scope is new, so that all Services must be updated.
    pub(crate) fn set_scope(&mut self, scope: AccessScope) -> bool {
        let is_new = self.scope != scope;
        self.scope = scope;
        is_new
    }

    /// The addresses of the pool that this node holds, by their Services.
    pub(crate) fn held_addresses(&self) -> &BTreeMap<ObjectKey, Ipv4Addr> {
        &self.held
    }

    /// Replaces the ports of the Services in `changed`, which [`ServiceIndex::update`] has
    /// returned: the `index` has their endpoints. Returns whether a node port was added or removed.
    pub(crate) fn update(&mut self, index: &ServiceIndex, changed: &BTreeSet<ObjectKey>) -> bool {
        let mut node_ports_changed = false;
        for service in changed {
            let endpoints = index.get(service);
            let grant = endpoints.as_ref().and_then(|endpoints| Grant::of(endpoints.service));
            let ports = endpoints.map(|endpoints| self.ports(service, &endpoints, grant.as_ref()));
            let new: BTreeMap<_, _> = ports.into_iter().flatten().collect();
            let is_holder = grant.is_some_and(|one| one.holders().first() == Some(&self.node_name));
            match new.values().find_map(|port| port.external.pool_address).filter(|_| is_holder) {
                Some(address) => self.held.insert(service.clone(), last_bits(address)),
                None => self.held.remove(service),
            };
            if new.values().any(|port| port.keep_client_address) {
                self.with_client_address.insert(service.clone());
            } else {
                self.with_client_address.remove(service);
            }
            let old = self.ports_of(service);
            let node_ports = |all: &BTreeMap<ServicePortKey, Arc<VirtualService>>| -> Vec<_> {
                all.values().flat_map(|port| ports_on_node(port)).collect()
            };
            let (before, after) = (node_ports(&old), node_ports(&new));
            if before != after {
                node_ports_changed = true;
                self.count_node_ports(&before, &after);
            }
            for key in old.keys().filter(|key| !new.contains_key(*key)) {
                self.by_key.remove(key);
                node_ports_changed |= self.keys_on_node.remove(key);
            }
            for (key, port) in new.into_iter().filter(|(key, port)| old.get(key) != Some(port)) {
                node_ports_changed |= match ports_on_node(&port).next() {
                    Some(_) => self.keys_on_node.insert(key.clone()),
                    None => self.keys_on_node.remove(&key),
                };
                self.by_key.insert(key, port);
            }
        }
        node_ports_changed
    }

    /// The current ports of a Service.
    fn ports_of(
        &self,
        (namespace, name): &ObjectKey,
    ) -> BTreeMap<ServicePortKey, Arc<VirtualService>> {
        let (namespace, name) = (namespace.clone(), name.clone());
        let first = ServicePortKey { namespace, name, port: String::new() };
        let ports = self.by_key.range(first.clone()..);
        ports
            .take_while(|(key, _)| key.namespace == first.namespace && key.name == first.name)
            .map(|(key, port)| (key.clone(), Arc::clone(port)))
            .collect()
    }

    /// Updates the counts of node ports after a Service's have changed.
    fn count_node_ports(
        &mut self,
        before: &[(TransportProtocol, u16)],
        after: &[(TransportProtocol, u16)],
    ) {
        for port in after {
            *self.node_ports.entry(*port).or_default() += 1;
        }
        for port in before {
            if let Some(count) = self.node_ports.get_mut(port) {
                *count -= 1;
                if *count == 0 {
                    self.node_ports.remove(port);
                }
            }
        }
    }

    pub(crate) fn is_node_port(&self, port: &(TransportProtocol, u16)) -> bool {
        self.node_ports.contains_key(port)
    }

    /// Whether pods of any Service see the addresses of external clients, whichever node these
    /// connect to.
    pub(crate) fn keeps_client_addresses(&self) -> bool {
        !self.with_client_address.is_empty()
    }

    /// The ports of one Service; none for a headless or external one, or that of another proxy.
    fn ports(
        &self,
        (namespace, name): &ObjectKey,
        endpoints: &ServiceEndpoints<'_>,
        grant: Option<&Grant>,
    ) -> Vec<(ServicePortKey, Arc<VirtualService>)> {
        let Some(ip) = endpoints.cluster_ip(self.family).filter(|_| endpoints.is_proxied()) else {
            return Vec::new();
        };
        let mut result = Vec::new();
        for port in endpoints.service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
            let Some(api_protocol) = services::PortProtocol::parse(port.protocol.as_deref()) else {
                continue;
            };
            let Ok(number) = u16::try_from(port.port) else { continue };
            let protocol = match api_protocol {
                services::PortProtocol::Tcp => TransportProtocol::Tcp,
                services::PortProtocol::Udp => TransportProtocol::Udp,
                services::PortProtocol::Sctp => {
                    warn!(namespace, service = name, "SCTP services are not served");
                    continue;
                }
            };
            let backends =
                |node| endpoints.backends(self.family, port.name.as_deref(), api_protocol, node);
            let service = VirtualService {
                ip,
                protocol,
                port: number,
                node_port: node_port(port),
                backends: backends(None),
                local_backends: backends(Some(&self.node_name)),
                external_local: is_external_local(endpoints.service),
                internal_local: endpoints.is_internal_local(),
                awaits_backend: endpoints.awaits_successor(),
                affinity: endpoints.affinity(),
                // Only IPv4 has return paths.
                keep_client_address: ip.is_ipv4()
                    && keeps_client_address(endpoints.service, grant, port),
                external: self.scope.access(endpoints.service, self.family, grant, port),
                exclusive_addresses: endpoints.exclusive_addresses(),
            };
            let port_name = port.name.clone().filter(|name| !name.is_empty());
            let key = ServicePortKey {
                namespace: namespace.clone(),
                name: name.clone(),
                port: port_name.unwrap_or_else(|| number.to_string()),
            };
            result.push((key, Arc::new(service)));
        }
        result
    }
}

/// What a port has on all addresses of the node: its node port, and the port of a load balancer.
pub(crate) fn ports_on_node(
    port: &VirtualService,
) -> impl Iterator<Item = (TransportProtocol, u16)> + use<> {
    let protocol = port.protocol;
    let numbers = port.node_port.into_iter().chain(port.external.on_node.then_some(port.port));
    numbers.map(move |number| (protocol, number))
}

fn node_port(port: &ServicePort) -> Option<u16> {
    port.node_port.and_then(|port| u16::try_from(port).ok()).filter(|&port| port != 0)
}

/// Whether node ports lead only to backends on the node that the client connects to:
/// `externalTrafficPolicy: Local`.
fn is_external_local(service: &Service) -> bool {
    let policy = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref());
    policy == Some("Local")
}

#[cfg(test)]
mod tests;
