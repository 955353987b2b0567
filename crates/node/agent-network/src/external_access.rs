//! Decides at which addresses this node serves a Service to clients outside of the cluster. Whatever
//! the Service says, these are only the node's own and those that the settings name. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::{Node, Service, ServicePort};
use pontoon_agent_state::Assignments;
use pontoon_ip_family::IpFamily;
use pontoon_model::load_balancer::{
    self, AllowedAddresses, Grant, LABEL_EXCLUDED, Placement, is_of_ingress, status_addresses,
};
use pontoon_model::names::ANNOTATION_CLIENT_ADDRESS;
use pontoon_network::ExternalAccess;
use pontoon_routes::gateway::is_of_gateway;

use crate::config::NetworkConfig;
use crate::node_set::any_node_differs;
use crate::topology::node_addresses;

/// What the access to all Services depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccessScope {
    allowed: AllowedAddresses,
    /// The addresses of nodes that the pool contains by mistake.
    nodes_in_pool: BTreeSet<Ipv4Addr>,
    /// Whether load balancers must not use this node's ports.
    is_excluded: bool,
    /// At other ports, a Gateway's address would lead to a program of the host.
    proxy_ports: Option<Vec<u16>>,
}

impl AccessScope {
    pub(crate) fn of(
        config: &NetworkConfig,
        assignments: &Assignments,
        proxy_ports: Option<&[u16]>,
    ) -> Self {
        let internal = [config.cluster_cidr, config.service_cidr];
        let allowed = AllowedAddresses::new(assignments.settings(), internal);
        let has_pool = !allowed.pool.is_empty() || allowed.ingress.is_some();
        let nodes = assignments.nodes.values().take_while(|_| has_pool);
        let nodes_in_pool = nodes.flat_map(|node| addresses_in_pool(&allowed, node)).collect();
        let is_excluded = is_excluded(assignments);
        let proxy_ports = proxy_ports.filter(|_| has_pool).map(<[u16]>::to_vec);
        Self { allowed, nodes_in_pool, is_excluded, proxy_ports }
    }

    /// Whether this scope of the `old` assignments is also that of the `new` ones.
    pub(crate) fn outlasts(&self, old: &Assignments, new: &Assignments) -> bool {
        let in_pool = |node| addresses_in_pool(&self.allowed, node);
        old.settings() == new.settings()
            && self.is_excluded == is_excluded(new)
            && !any_node_differs(&old.nodes, &new.nodes, in_pool)
    }

    /// The Service's address of the pool.
    pub(crate) fn pool_address(&self, service: &Service, grant: &Grant) -> Option<Ipv4Addr> {
        let address = status_addresses(service).next()?;
        let is_valid = matches!(grant.placement, Placement::Pool { .. })
            && self.allowed.is_of_pool(address)
            && !self.nodes_in_pool.contains(&address);
        is_valid.then_some(address)
    }

    /// The access to one port of a Service that has this grant.
    pub(crate) fn access(
        &self,
        service: &Service,
        family: IpFamily,
        grant: Option<&Grant>,
        port: &ServicePort,
    ) -> ExternalAccess {
        let on_node = !self.is_excluded && grant.is_some_and(|grant| grant.opens(port));
        let source_ranges = load_balancer::source_ranges(service, family);
        if family == IpFamily::V6 {
            // The settings name only IPv4 addresses.
            let source_ranges = source_ranges.filter(|_| on_node);
            return ExternalAccess { on_node, source_ranges, ..ExternalAccess::default() };
        }

        let pool_address = grant.and_then(|grant| self.pool_address(service, grant));
        let written = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
        let addresses = written.filter_map(|text| text.parse().ok());
        let is_of_proxy = pool_address.is_some() && pool_address == self.allowed.ingress;
        let is_held = |held: &Vec<u16>| held.iter().any(|one| i32::from(*one) == port.port);
        let is_of_listener =
            is_of_gateway(service) && self.proxy_ports.as_ref().is_none_or(is_held);
        let foreign = load_balancer::foreign_addresses(service);
        let foreign_addresses = Vec::from_iter(foreign.filter(|ip| self.allowed.is_external(*ip)));
        let is_balanced = grant.is_some() || !foreign_addresses.is_empty();
        ExternalAccess {
            on_node,
            pool_address: pool_address.map(IpAddr::V4),
            foreign_addresses: foreign_addresses.into_iter().map(IpAddr::V4).collect(),
            source_ranges: source_ranges.filter(|_| is_balanced),
            to_host: (is_of_proxy && is_of_ingress(service) && matches!(port.port, 80 | 443))
                || (pool_address.is_some() && is_of_listener),
            addresses: addresses
                .filter(|address| self.allowed.is_external(*address))
                .map(IpAddr::V4)
                .collect(),
        }
    }
}

fn addresses_in_pool(allowed: &AllowedAddresses, node: &Node) -> Vec<Ipv4Addr> {
    let addresses = node_addresses(node).iter().filter_map(|entry| entry.address.parse().ok());
    addresses.filter(|address| allowed.is_of_pool(*address)).collect()
}

pub(crate) fn is_excluded(assignments: &Assignments) -> bool {
    let labels = assignments.node.as_ref().and_then(|node| node.metadata.labels.as_ref());
    labels.is_some_and(|labels| labels.contains_key(LABEL_EXCLUDED))
}

/// Whether the Service's pods see the addresses of external clients: by default those of a load
/// balancer. All nodes must agree on it.
pub(crate) fn keeps_client_address(
    service: &Service,
    grant: Option<&Grant>,
    port: &ServicePort,
) -> bool {
    let annotations = service.metadata.annotations.as_ref();
    let value = annotations.and_then(|all| all.get(ANNOTATION_CLIENT_ADDRESS)).map(String::as_str);
    let external_ips = service.spec.as_ref().and_then(|spec| spec.external_ips.as_ref());
    let is_published =
        port.node_port.is_some_and(|port| port != 0) || external_ips.is_some_and(|a| !a.is_empty());
    // With `Local`, no other node is involved.
    let policy = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref());
    let is_default = grant.is_some()
        && policy != Some("Local")
        && !is_of_ingress(service)
        && !is_of_gateway(service);
    (is_default && value != Some("false")) || (is_published && value == Some("true"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_model::load_balancer::CONDITION;
    use serde_json::{Value, json};

    use super::*;

    fn scope() -> AccessScope {
        let settings = json!({
            "settings.pontoon.io/load-balancer-pool": "192.0.2.0/25,10.96.0.0/24",
            "settings.pontoon.io/external-ip-ranges": "192.0.2.0/24",
            "settings.pontoon.io/ingress-address": "198.51.100.1",
        });
        let system = json!({"metadata": {"annotations": settings}});
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.2"}]);
        let node = json!({"metadata": {}, "status": {"addresses": addresses}});
        let assignments = Assignments {
            system: Some(Arc::new(serde_json::from_value(system).unwrap())),
            nodes: imbl::OrdMap::unit(
                "n2".to_owned(),
                Arc::new(serde_json::from_value(node).unwrap()),
            ),
            ..Assignments::default()
        };
        AccessScope::of(
            &NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/", "/"),
            &assignments,
            Some(&[80]),
        )
    }

    fn access(name: &str, address: &str, external_ips: &Value) -> ExternalAccess {
        access_at(80, name, address, external_ips)
    }

    fn access_at(port: i32, name: &str, address: &str, external_ips: &Value) -> ExternalAccess {
        let condition = json!({"type": CONDITION, "status": "True", "reason": "PoolAddress",
            "message": "held by n1", "lastTransitionTime": "2026-11-23T10:00:00Z"});
        let service: Service = serde_json::from_value(json!({
            "metadata": {"namespace": "kube-system", "name": name},
            "spec": {"type": "LoadBalancer", "externalIPs": external_ips},
            "status": {"conditions": [condition], "loadBalancer": {"ingress": [{"ip": address}]}},
        }))
        .unwrap();
        let port = ServicePort { port, ..ServicePort::default() };
        scope().access(&service, IpFamily::V4, Grant::of(&service).as_ref(), &port)
    }

    #[test]
    fn only_addresses_that_the_settings_name_are_served() {
        let is_served = |address| access("web", address, &json!([])).pool_address.is_some();
        assert!(is_served("192.0.2.9"));
        for outside_of_a_node_or_of_services in ["203.0.113.1", "192.0.2.2", "10.96.0.1"] {
            assert!(!is_served(outside_of_a_node_or_of_services));
        }
        let external_ips = json!(["192.0.2.200", "192.0.2.9", "203.0.113.1"]);
        assert_eq!(access("web", "", &external_ips).addresses, [Ipv4Addr::new(192, 0, 2, 200)]);
    }

    #[test]
    fn another_controllers_address_is_served_if_the_setting_names_it() {
        let points = json!([
            {"ip": "192.0.2.200"},
            {"ip": "192.0.2.201", "ipMode": "Proxy"},
            {"ip": "192.0.2.9"},
            {"ip": "203.0.113.1"},
        ]);
        let service = json!({
            "metadata": {},
            "spec": {"type": "LoadBalancer", "loadBalancerSourceRanges": ["198.51.100.0/24"]},
            "status": {"loadBalancer": {"ingress": points}},
        });
        let service = serde_json::from_value(service).unwrap();

        let access = scope().access(&service, IpFamily::V4, None, &ServicePort::default());
        assert_eq!(access.foreign_addresses, [Ipv4Addr::new(192, 0, 2, 200)]);
        assert_eq!(access.source_ranges, Some(vec!["198.51.100.0/24".parse().unwrap()]));
        assert_eq!((access.pool_address, access.on_node), (None, false));
    }

    #[test]
    fn only_the_addresses_of_ingresses_and_gateways_lead_to_the_host() {
        assert!(!access_at(9100, "pontoon-gateway-1", "192.0.2.9", &json!([])).to_host);
        assert!(access("pontoon-gateway-1", "192.0.2.9", &json!([])).to_host);
        assert!(access("pontoon-ingress", "198.51.100.1", &json!([])).to_host);
        assert!(!access("pontoon-ingress", "192.0.2.9", &json!([])).to_host);
        assert!(!access("web", "198.51.100.1", &json!([])).to_host);
    }
}
