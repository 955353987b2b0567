//! What the controllers of load balancers and Ingresses share: the addresses of nodes for clients
//! outside of the cluster.

use k8s_openapi::api::core::v1::Node;
use pontoon_model::tunnel::is_tunnel_address;

/// The node's public address, or else its internal one. A node behind NAT has neither.
pub(crate) fn node_address(node: &Node) -> Option<&str> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let of_type = |type_: &str| addresses.iter().find(|address| address.type_ == type_);
    let found = of_type("ExternalIP").or_else(|| of_type("InternalIP"))?.address.as_str();
    (!found.parse().is_ok_and(is_tunnel_address)).then_some(found)
}
