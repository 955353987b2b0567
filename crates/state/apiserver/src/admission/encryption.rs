//! The step of admission that guards encryption between nodes: it begins only when all nodes can
//! follow, and does not end while one depends on it.

use k8s_openapi::api::core::v1::Node;
use pontoon_model::names::{ANNOTATION_SERVES_TUNNEL, NAMESPACE_SYSTEM};
use pontoon_model::node_state::internal_address;
use pontoon_model::resource::{NAMESPACES, NETWORKS, NODES, Resource};
use pontoon_model::settings::ENCRYPTION;
use pontoon_model::status::Status;
use pontoon_model::tunnel::{TUNNEL_PROTOCOL, is_tunnel_address};
use serde_json::Value;

use crate::options::ListOptions;
use crate::storage::Storage;

pub(crate) fn applies_to(resource: &Resource, name: &str) -> bool {
    resource == NETWORKS || (resource == NAMESPACES && name == NAMESPACE_SYSTEM)
}

pub(crate) async fn check(
    storage: &Storage,
    (resource, name): (&'static Resource, &str),
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let is_on = |object: &Value| match resource == NETWORKS {
        true => object["spec"]["encrypted"] == true,
        false => {
            let value = object["metadata"]["annotations"][ENCRYPTION.annotation()].as_str();
            value.is_some_and(|value| ENCRYPTION.parse(value) == Ok(1))
        }
    };
    let begins = is_on(new);
    if begins == old.is_some_and(is_on) || (!begins && resource == NETWORKS) {
        return Ok(());
    }
    if begins && storage.protocol() < TUNNEL_PROTOCOL {
        let why =
            "encryption can begin once all managers have run a version that has it for an hour";
        return Err(Status::forbidden(resource, name, why));
    }

    let nodes = storage.list(NODES, None, &ListOptions::default()).await?.items;
    let mut nodes = nodes.iter().filter_map(|node| node.typed::<Node>().ok());
    match nodes.find_map(|node| obstacle(&node, begins)) {
        Some(why) => Err(Status::forbidden(resource, name, &why)),
        None => Ok(()),
    }
}

/// Why encryption cannot begin or end because of this node.
fn obstacle(node: &Node, begins: bool) -> Option<String> {
    // No daemon has reported on a Node without an address.
    let (name, address) = (node.metadata.name.as_ref()?, internal_address(node)?);
    if begins {
        let annotations = node.metadata.annotations.as_ref();
        let is_old = !annotations.is_some_and(|all| all.contains_key(ANNOTATION_SERVES_TUNNEL));
        return is_old.then(|| format!("Pontoon on node {name} cannot encrypt; upgrade it first"));
    }

    is_tunnel_address(address.into()).then(|| {
        format!(
            "node {name} is behind NAT and needs encryption; run `pontoon node rm {name}` first"
        )
    })
}
