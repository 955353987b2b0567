//! Decides which Service has a port at the addresses of the nodes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use pontoon_cache::Cache;
use pontoon_model::load_balancer::{Grant, port_name};
use pontoon_model::names::{ANNOTATION_ANY_PORT, NODE_PORTS};

use super::request::Notice;
use super::{Refusal, age, describe, sites};

/// A node cannot tell a free port from that of an SSH server that has yet to start.
const SSH_PORT: &str = "22/TCP";

/// The ports of the nodes, such as `80/TCP`.
pub(super) struct NodePorts<'c> {
    cache: &'c Cache,
    /// The Services by their node ports, with the number of the port that has it.
    published: BTreeMap<String, (&'c Service, i32)>,
    /// The load balancers that have claimed ports so far.
    claimed: BTreeMap<String, &'c Service>,
}

fn ports_of(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

fn takes_any_port(service: &Service) -> bool {
    let annotations = service.metadata.annotations.as_ref();
    annotations.and_then(|all| all.get(ANNOTATION_ANY_PORT)).is_some_and(|value| value == "true")
}

fn kept_for_sites() -> String {
    format!(
        "serves the sites of the built-in proxy, and is kept for them unless the Service has the \
         annotation {ANNOTATION_ANY_PORT}=true"
    )
}

impl<'c> NodePorts<'c> {
    /// `services` are all that may have node ports outside of the usual range.
    pub(super) fn new(cache: &'c Cache, services: impl Iterator<Item = &'c Service>) -> Self {
        let mut published = BTreeMap::new();
        for service in services {
            for port in ports_of(service) {
                let Some(number) = port.node_port else { continue };
                let name = port_name(&ServicePort { port: number, ..port.clone() });
                published.insert(name, (service, port.port));
            }
        }
        Self { cache, published, claimed: BTreeMap::new() }
    }

    /// Gives a Service all of its ports, or none. Older Services must have claimed theirs.
    ///
    /// One that adds a port of the sites keeps its other ports, and only doesn't get that one.
    pub(super) fn claim(&mut self, service: &'c Service) -> Result<Vec<String>, Refusal> {
        let keeps_a_port =
            Grant::of(service).is_some_and(|grant| ports_of(service).any(|port| grant.opens(port)));
        let is_left_out = |port: &&ServicePort| keeps_a_port && self.is_for_sites(service, port);
        let wanted = Vec::from_iter(ports_of(service).filter(|port| !is_left_out(port)));
        for &port in &wanted {
            if let Some(why) = self.obstacle(service, port) {
                let message = format!(
                    "the port {} of the nodes {why}; choose another port, or give load balancers \
                     addresses of their own with the setting load-balancer-pool",
                    port_name(port)
                );
                return Err(Refusal { reason: "PortInUse", message });
            }
        }
        let ports: Vec<String> = wanted.into_iter().map(port_name).collect();
        self.claimed.extend(ports.iter().map(|port| (port.clone(), service)));
        Ok(ports)
    }

    /// Tells the owner of a Service that has been granted its other ports about those of the sites.
    pub(super) fn notice(&self, service: &Service) -> Option<Notice> {
        let port = ports_of(service).find(|port| self.is_for_sites(service, port))?;
        let message = format!("the port {} of the nodes {}", port_name(port), kept_for_sites());
        Some(Notice { reason: "PortInUse", message })
    }

    /// Whether the Service doesn't have this port yet, and would take it from live sites.
    fn is_for_sites(&self, service: &Service, port: &ServicePort) -> bool {
        let is_new = !Grant::of(service).is_some_and(|grant| grant.opens(port));
        let tcp_port = u16::try_from(port.port).ok().filter(|_| port_name(port).ends_with("/TCP"));
        is_new
            && !takes_any_port(service)
            && tcp_port.is_some_and(|port| sites::would_stop(self.cache, service, port))
    }

    /// Why the Service cannot have this port.
    fn obstacle(&self, service: &Service, port: &ServicePort) -> Option<String> {
        let name = port_name(port);
        if let Some(purpose) = self.cache.settings.own_ports.get(&name) {
            return Some(format!("is used by the cluster itself, for {purpose}"));
        }
        if name == SSH_PORT && !takes_any_port(service) {
            return Some(format!(
                "is kept for their SSH servers, unless the Service has the annotation \
                 {ANNOTATION_ANY_PORT}=true"
            ));
        }
        if self.is_for_sites(service, port) {
            return Some(kept_for_sites());
        }
        let (first, last) = NODE_PORTS;
        // Any Service may be allocated such a port later.
        if (first.into()..=last.into()).contains(&port.port) && port.node_port != Some(port.port) {
            return Some(format!("is in the range of node ports, {first}-{last}"));
        }
        let published = self.published.get(&name).filter(|(other, number)| {
            age(other) < age(service) || (age(other) == age(service) && *number != port.port)
        });
        let other = published.map(|(other, _)| other).or_else(|| self.claimed.get(&name))?;
        Some(format!("is in use by {}", describe(other)))
    }
}
