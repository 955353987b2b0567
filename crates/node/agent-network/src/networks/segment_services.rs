//! Converts the Services of a network to the service table of its segment. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::Ipv4Net;
use pontoon_discovery::networks::{NetworkService, NetworkServicePort};
use pontoon_discovery::services::{self, ObjectKey, ObjectMap, old_and_new};
use pontoon_network::{ServicePortKey, ServiceTable, TransportProtocol, VirtualService};

/// The Services of one network. The cost of an update depends on what has changed.
#[derive(Default)]
pub(super) struct SegmentServices {
    services: ObjectMap<NetworkService>,
    by_key: OrdMap<ServicePortKey, Arc<VirtualService>>,
}

impl SegmentServices {
    /// Replaces the Services with the newest ones.
    pub(super) fn update(&mut self, services: &ObjectMap<NetworkService>) {
        for item in self.services.diff(services) {
            let (key, old, new) = old_and_new(item);
            for port in old.into_iter().flat_map(|old| &old.ports) {
                self.by_key.remove(&port_key(key, port));
            }
            for port in new.into_iter().flat_map(|new| &new.ports) {
                if let Some(service) = new.and_then(|new| virtual_service(new, port)) {
                    self.by_key.insert(port_key(key, port), Arc::new(service));
                }
            }
        }
        self.services = services.clone();
    }

    /// The service table of a segment with this subnet.
    pub(super) fn table(&self, subnet: Ipv4Net) -> ServiceTable {
        ServiceTable {
            cluster_cidr: subnet.into(),
            // The virtual IPs are among the addresses of pods.
            service_cidr: None,
            round_robin_max: usize::MAX,
            services: self.by_key.clone(),
            host_ports: BTreeSet::new(),
            kept_ports: BTreeSet::new(),
        }
    }
}

fn port_key((namespace, name): &ObjectKey, port: &NetworkServicePort) -> ServicePortKey {
    ServicePortKey { namespace: namespace.clone(), name: name.clone(), port: port.name.clone() }
}

/// A port of a Service's virtual IP; `None` for a protocol without ports.
fn virtual_service(service: &NetworkService, port: &NetworkServicePort) -> Option<VirtualService> {
    Some(VirtualService {
        ip: service.address?.into(),
        protocol: match port.protocol {
            services::PortProtocol::Tcp => TransportProtocol::Tcp,
            services::PortProtocol::Udp => TransportProtocol::Udp,
            services::PortProtocol::Sctp => return None,
        },
        port: port.number,
        node_port: None,
        backends: port.backends.iter().copied().map(Into::into).collect(),
        local_backends: port.local_backends.iter().copied().map(Into::into).collect(),
        external_local: false,
        internal_local: service.internal_local,
        awaits_backend: service.awaits_successor,
        affinity: service.affinity,
        keep_client_address: false,
        external: pontoon_network::ExternalAccess::default(),
        exclusive_addresses: service.exclusive_addresses.clone(),
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use pontoon_discovery::networks::{JoinedNetworks, NetworkIndex};
    use serde_json::{Value, json};

    use super::*;
    use crate::membership::tests::attachment;

    #[test]
    fn ports_follow_the_services() {
        let key = |name: &str| ("d".to_owned(), name.to_owned());
        let subnet: Ipv4Net = "10.0.1.0/24".parse().unwrap();
        let joined = JoinedNetworks::from([(key("net-1"), subnet)]);
        let (mut index, mut segment) = (NetworkIndex::new("n1"), SegmentServices::default());
        // The ports of the segment after the Service has got these; `None` deletes it.
        let mut ports_after = |ports: Option<Value>| -> Vec<String> {
            let service = |ports: Value| -> Arc<Service> {
                let attachments = json!([attachment(1, "")]).to_string();
                let annotations = json!({"pontoon.io/network-attachments": attachments});
                let service = json!({"metadata": {"annotations": annotations},
                    "spec": {"clusterIP": "10.96.0.9", "ports": ports}});
                Arc::new(serde_json::from_value(service).unwrap())
            };
            let services = ports.map(|ports| (key("web"), service(ports))).into_iter().collect();
            index.update(&services, &ObjectMap::new(), &joined);
            segment.update(index.get(&key("net-1")).unwrap().services());
            let table = segment.table(subnet);
            let port = |(key, service): (&ServicePortKey, &Arc<VirtualService>)| {
                format!("{} {}/{}", key.port, service.port, service.protocol)
            };
            table.services.iter().map(port).collect()
        };
        let ports = json!([{"port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"},
            {"name": "s", "port": 81, "protocol": "SCTP"}]);
        assert_eq!(ports_after(Some(ports)), ["0 0/tcp", "80 80/tcp", "dns 53/udp"]);
        assert_eq!(ports_after(Some(json!([{"port": 81}]))), ["0 0/tcp", "81 81/tcp"]);
        assert!(ports_after(None).is_empty());
    }
}
