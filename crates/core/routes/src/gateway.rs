//! Translates Gateway API to the route table. Managers read its [`objects`], decide where a route
//! attaches and which references it may use, and send nodes the result as [`Served`]. Nodes
//! translate its rules, and join the routes with the Ingresses of the same hosts.

// Gateways share the nodes' proxy, because small clusters have no address to spare for each.
// Managers decide where a route attaches, so nodes get no grants or namespace labels. The Gateway
// API merges all namespaces' routes on a host, which lets one team take another's requests with a
// longer path, so here a host belongs to its oldest claimant. Without a pool, two Gateways can't
// differ on one host, port and path, which one conformance test needs.

mod filters;
pub mod hostname;
mod join;
mod matches;
pub mod objects;
mod ports;
mod rules;
mod served;
#[cfg(test)]
mod tests;

use k8s_openapi::api::core::v1::Service;
use pontoon_model::names::NAMESPACE_SYSTEM;

pub(crate) use join::{Attached, join};
pub use ports::NAMESPACE_PORTS_MAX;
pub(crate) use ports::ports;
pub use rules::{Analysis, ROUTE_BYTES_MAX, analyze};
pub use served::{Point, Served};

/// The GatewayClass that a cluster with the definitions has.
pub const CLASS: &str = "pontoon";
/// The controller of the classes that nodes serve.
pub const CONTROLLER: &str = "pontoon.io/gateway";
/// With a Gateway's UID, the name of the Service in `kube-system` that has its own address.
pub const SERVICE_PREFIX: &str = "pontoon-gateway-";

/// The UID of the Gateway whose own address a Service with these names has.
#[must_use]
pub fn uid_in_service_name<'n>(namespace: &str, name: &'n str) -> Option<&'n str> {
    name.strip_prefix(SERVICE_PREFIX).filter(|_| namespace == NAMESPACE_SYSTEM)
}

/// Whether a Service has the address of a Gateway, and so leads to the proxy.
#[must_use]
pub fn is_of_gateway(service: &Service) -> bool {
    let names = service.metadata.namespace.as_deref().zip(service.metadata.name.as_deref());
    names.is_some_and(|(namespace, name)| uid_in_service_name(namespace, name).is_some())
}
