//! Tells the proxy which addresses a namespace may publish by a DNS name. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_agent_state::{Assignments, ObjectKey, ObjectMap, old_and_new};
use pontoon_model::load_balancer::{Grant, status_addresses};
use pontoon_routes::ingress::own::names::FORWARD_AUTH;
use pontoon_routes::ingress::own::service_in;
use pontoon_routes::table::{Backend, Borders, Tenant};

use crate::node_set::any_node_differs;
use crate::topology::node_addresses;

type Backends = OrdMap<String, Arc<Backend>>;

/// The borders for these backends. They are empty unless one is an ExternalName, or forward auth
/// looks its server up in DNS.
pub(super) fn of(assignments: &Assignments, backends: &Backends) -> Borders {
    let external = backends.iter().filter(|(_, backend)| backend.external.is_some());
    let mut namespaces =
        BTreeSet::from_iter(external.filter_map(|(name, _)| name.split('/').next()));
    let asking = assignments.ingresses.iter().filter(|(_, ingress)| looks_up_auth_server(ingress));
    namespaces.extend(asking.map(|((namespace, _), _)| namespace.as_str()));
    if namespaces.is_empty() {
        return Borders::default();
    }

    let statuses = assignments.nodes.values().filter_map(|node| node.status.as_ref());
    let addresses = statuses.flat_map(|status| status.addresses.iter().flatten());
    let nodes = addresses.filter_map(|one| one.address.parse().ok()).collect();
    let published = assignments.services.values().flat_map(|service| published(service)).collect();
    let tenant = |namespace: &str| (namespace.to_owned(), tenant(assignments, namespace, &nodes));
    let tenants = namespaces.into_iter().map(tenant).collect();
    Borders { nodes, published, tenants }
}

/// Whether the same namespaces need borders. It reads only what has changed.
pub(super) fn have_same_tenants(
    (old, old_backends): (&Assignments, &Backends),
    (new, new_backends): (&Assignments, &Backends),
) -> bool {
    let is_external = |backend: &Arc<Backend>| backend.external.is_some();
    let asks = |ingress: &Arc<Ingress>| looks_up_auth_server(ingress);

    let mut backends = old_backends.diff(new_backends).map(old_and_new);
    let mut ingresses = old.ingresses.diff(&new.ingresses).map(old_and_new);
    backends.all(|(_, old, new)| old.is_some_and(is_external) == new.is_some_and(is_external))
        && ingresses.all(|(_, old, new)| old.is_some_and(asks) == new.is_some_and(asks))
}

/// Whether the addresses in the borders of the `old` assignments still hold, at the same cost.
pub(super) fn have_same_addresses(borders: &Borders, old: &Assignments, new: &Assignments) -> bool {
    if borders.tenants.is_empty() {
        return true;
    }

    let is_of_tenant = |(namespace, _): &ObjectKey| borders.tenants.contains_key(namespace);
    let addresses = |service: Option<&Arc<Service>>| {
        Vec::from_iter(service.into_iter().flat_map(|service| published(service)))
    };
    let mut services = old.services.diff(&new.services).map(old_and_new);
    services.all(|(key, old, new)| !is_of_tenant(key) && addresses(old) == addresses(new))
        && !old.slices.diff(&new.slices).any(|item| is_of_tenant(old_and_new(item).0))
        && !any_node_differs(&old.nodes, &new.nodes, node_addresses)
}

fn looks_up_auth_server(ingress: &Ingress) -> bool {
    let url = ingress.metadata.annotations.as_ref().and_then(|all| all.get(FORWARD_AUTH));
    url.is_some_and(|url| service_in(url).is_none())
}

fn published(service: &Service) -> impl Iterator<Item = IpAddr> {
    let written = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
    written.filter_map(|text| text.parse().ok()).chain(status_addresses(service).map(IpAddr::from))
}

/// Counts only what the cluster has given to the namespace, and not what its users can write, such
/// as `externalIPs`.
fn tenant(assignments: &Assignments, namespace: &str, nodes: &BTreeSet<IpAddr>) -> Tenant {
    let mut own = Tenant::default();
    let number = |port: Option<i32>| u16::try_from(port?).ok();
    let is_tcp = |protocol: &Option<String>| protocol.as_deref().is_none_or(|one| one == "TCP");

    for service in in_namespace(&assignments.services, namespace) {
        let Some(spec) = &service.spec else { continue };
        own.addresses.extend(spec.cluster_ip.iter().filter_map(|ip| ip.parse::<IpAddr>().ok()));
        let grant = Grant::of(service);
        for port in spec.ports.iter().flatten().filter(|port| is_tcp(&port.protocol)) {
            own.node_ports.extend(number(port.node_port));
            let Some(number) = number(Some(port.port)) else { continue };
            own.node_ports.extend(grant.iter().filter(|grant| grant.opens(port)).map(|_| number));
            let balanced = status_addresses(service).map(IpAddr::from);
            let balanced = balanced.filter(|ip| !nodes.contains(ip));
            own.sockets.extend(balanced.map(|ip| SocketAddr::new(ip, number)));
        }
    }

    for slice in in_namespace(&assignments.slices, namespace) {
        let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
        for ip in addresses.filter_map(|text| text.parse().ok()) {
            // A pod with `hostNetwork` has only its ports.
            if nodes.contains(&ip) {
                let ports = slice.ports.iter().flatten().filter(|port| is_tcp(&port.protocol));
                let ports = ports.filter_map(|port| number(port.port));
                own.sockets.extend(ports.map(|port| SocketAddr::new(ip, port)));
            } else {
                own.addresses.insert(ip);
            }
        }
    }

    if let Some(prefix) = assignments.ipv6_prefix() {
        own.addresses = own.addresses.iter().map(|address| prefix.origin(*address)).collect();
    }
    own
}

fn in_namespace<'o, K>(
    objects: &'o ObjectMap<K>,
    namespace: &'o str,
) -> impl Iterator<Item = &'o K> {
    let from_first = objects.range((namespace.to_owned(), String::new())..);
    from_first.take_while(move |((own, _), _)| own == namespace).map(|(_, object)| &**object)
}

#[cfg(test)]
mod tests {
    use pontoon_routes::table::ProxySettings;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn object<K: DeserializeOwned>(json: Value) -> Arc<K> {
        Arc::new(serde_json::from_value(json).unwrap())
    }

    /// Namespace number N has a Service with addresses and ports that end in N.
    fn settings() -> ProxySettings {
        let mut all = Assignments::default();
        for (namespace, n) in [("ann", 1), ("bob", 2)] {
            let key = (namespace.to_owned(), "web".to_owned());
            let spec = json!({"clusterIP": format!("10.96.0.{n}"),
                "externalIPs": [format!("198.51.100.{n}")],
                "ports": [{"port": 80, "nodePort": 30_000 + n}]});
            let points = json!([{"ip": format!("192.0.2.10{n}")}, {"ip": "192.0.2.1"}]);
            let status = json!({"loadBalancer": {"ingress": points}});
            all.services.insert(key.clone(), object(json!({"spec": spec, "status": status})));
            let endpoints =
                json!([{"addresses": [format!("10.244.0.{n}")]}, {"addresses": ["192.0.2.1"]}]);
            let slice = json!({"addressType": "IPv4", "endpoints": endpoints,
                "ports": [{"port": 8_000 + n}]});
            all.slices.insert(key, object(slice));
        }
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
        all.nodes.insert("a".to_owned(), object(json!({"status": {"addresses": addresses}})));

        let backend = Backend { external: Some(("a.test".to_owned(), 80)), ..Backend::default() };
        ProxySettings {
            pod_range: "10.244.0.0/16".parse().ok(),
            service_range: "10.96.0.0/12".parse().ok(),
            borders: of(&all, &OrdMap::unit("ann/detour:80".to_owned(), Arc::new(backend))),
            ..ProxySettings::default()
        }
    }

    #[test]
    fn a_namespace_that_looks_up_its_auth_server_has_borders() {
        let mut all = Assignments::default();
        for (namespace, url) in [("ann", "http://login.sso.svc/"), ("bob", "http://login/")] {
            let ingress = json!({"metadata": {"annotations": {FORWARD_AUTH: url}}});
            all.ingresses.insert((namespace.to_owned(), "web".to_owned()), object(ingress));
        }
        assert_eq!(Vec::from_iter(of(&all, &OrdMap::new()).tenants.into_keys()), ["ann"]);
    }

    #[test]
    fn borders_are_kept_only_while_they_hold() {
        let key = |namespace: &str| (namespace.to_owned(), "web".to_owned());
        let ingress = json!({"metadata": {"annotations": {FORWARD_AUTH: "http://login.sso.svc/"}}});
        let (mut old, none) = (Assignments::default(), Backends::new());
        old.ingresses.insert(key("ann"), object(ingress.clone()));
        let borders = of(&old, &none);

        let plain = json!({"spec": {"clusterIP": "10.96.0.1"}});
        let external = json!({"spec": {"externalIPs": ["198.51.100.1"]}});
        let slice = json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.244.0.1"]}]});
        let node = json!({"status": {"addresses": [{"type": "", "address": "192.0.2.1"}]}});
        let mut cases = vec![old.clone(); 7];
        cases[0].services.insert(key("bob"), object(plain.clone()));
        cases[1].slices.insert(key("bob"), object(slice.clone()));
        cases[2].services.insert(key("ann"), object(plain));
        cases[3].slices.insert(key("ann"), object(slice));
        cases[4].services.insert(key("bob"), object(external));
        cases[5].nodes.insert("a".to_owned(), object(node));
        cases[6].ingresses.insert(key("bob"), object(ingress));

        for (index, new) in cases.iter().enumerate() {
            let are_kept = have_same_tenants((&old, &none), (new, &none))
                && have_same_addresses(&borders, &old, new);
            assert_eq!([are_kept, of(new, &none) == borders], [index < 2; 2], "{index}");
        }
    }

    #[test]
    fn an_external_name_leads_only_outside_and_to_its_own_namespace() {
        let settings = settings();
        for (address, is_allowed) in [
            ("203.0.113.1:80", true),
            ("[2001:db8::1]:80", true),
            ("10.96.0.1:80", true),
            ("10.244.0.1:9000", true),
            ("192.0.2.1:30001", true),
            ("192.0.2.1:8001", true),
            ("192.0.2.101:80", true),
            ("10.96.0.2:80", false),
            ("10.244.0.2:8002", false),
            ("[::ffff:10.244.0.2]:8002", false),
            ("10.244.0.3:80", false),
            ("192.0.2.1:30002", false),
            ("192.0.2.1:8002", false),
            ("192.0.2.1:80", false),
            ("192.0.2.102:80", false),
            ("198.51.100.2:80", false),
        ] {
            let address = address.parse().unwrap();
            assert_eq!(settings.may_publish("ann", address, false), is_allowed, "{address}");
        }
        assert!(!settings.may_publish("ann", "203.0.113.1:80".parse().unwrap(), true));
    }
}
