//! The Service `kube-dns`, whose name charts count on. It has no endpoints: each node leads its
//! port 53 to the node's own name server. A Service of that name may also be a user's, for CoreDNS.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};

use crate::names::{DNS_ADDRESS, DNS_SERVICE, MANAGED_BY, NAMESPACE_SYSTEM};

/// The tenth address of the range, if it has one.
#[must_use]
pub fn usual_address(range: Ipv4Net) -> Option<Ipv4Addr> {
    range.hosts().nth(usize::from(DNS_ADDRESS.octets()[3]) - 1)
}

/// The Service, with this cluster IP or with any.
#[must_use]
pub fn new(address: Option<Ipv4Addr>) -> Value {
    let labels = json!({
        "k8s-app": DNS_SERVICE,
        "kubernetes.io/cluster-service": "true",
        MANAGED_BY.0: MANAGED_BY.1,
    });
    let mut spec = json!({"ports": [
        {"name": "dns", "port": 53, "protocol": "UDP"},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
    ]});
    if let Some(address) = address {
        spec["clusterIP"] = json!(address.to_string());
    }

    let metadata = json!({"name": DNS_SERVICE, "namespace": NAMESPACE_SYSTEM, "labels": labels});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

/// Whether the Service of that name stands for the nodes' name servers. A user who applies the
/// manifest of CoreDNS over it leaves the label, but adds a selector, and so takes it over.
#[must_use]
pub fn is_built_in(service: &Service) -> bool {
    let manager = service.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY.0));
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    manager.is_some_and(|manager| manager == MANAGED_BY.1)
        && selector.is_none_or(|labels| labels.is_empty())
}
