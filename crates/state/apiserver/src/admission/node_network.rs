//! The step of admission that guards encryption and dual stack. They begin only when all nodes can
//! follow, and do not end while something depends on them.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Node;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_model::names::{ANNOTATION_SERVES_TUNNEL, NAMESPACE_SYSTEM};
use pontoon_model::node_state::internal_address;
use pontoon_model::resource::{NAMESPACES, NETWORKS, NODES, Resource};
use pontoon_model::settings::{ENCRYPTION, IPV6_PREFIX, Setting};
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
        false => ENCRYPTION.parse(setting(object, ENCRYPTION)) == Ok(1),
    };
    let prefix = |object: &Value| setting(object, IPV6_PREFIX).parse::<Ipv6Prefix>().ok();

    let mut obstacle = match (old.is_some_and(is_on), is_on(new)) {
        (false, true) => old_version(storage, "encryption", "encrypt").await?,
        (true, false) if resource != NETWORKS => node_in_tunnel(storage).await?,
        _ => None,
    };
    if obstacle.is_none() && resource != NETWORKS && old.and_then(prefix) != prefix(new) {
        obstacle = match old.and_then(prefix) {
            Some(_) => Some("ipv6-prefix cannot change, because pods and Services use it".into()),
            None => old_version(storage, "dual stack", "give pods IPv6").await?,
        };
    }
    obstacle.map_or(Ok(()), |why| Err(Status::forbidden(resource, name, &why)))
}

fn setting(system: &Value, setting: Setting) -> &str {
    system["metadata"]["annotations"][setting.annotation()].as_str().unwrap_or_default()
}

/// Why a feature cannot begin yet. Encryption and dual stack came with the same version.
async fn old_version(
    storage: &Storage,
    feature: &str,
    verb: &str,
) -> Result<Option<String>, Status> {
    if storage.protocol() < TUNNEL_PROTOCOL {
        let why = "can begin once all managers have run a version that has it for an hour";
        return Ok(Some(format!("{feature} {why}")));
    }

    let is_old = |node: &Node, _| {
        let annotations = node.metadata.annotations.as_ref();
        !annotations.is_some_and(|all| all.contains_key(ANNOTATION_SERVES_TUNNEL))
    };
    let old = find_node(storage, is_old).await?;
    Ok(old.map(|name| format!("Pontoon on node {name} cannot {verb}; upgrade it first")))
}

/// Why encryption cannot end.
async fn node_in_tunnel(storage: &Storage) -> Result<Option<String>, Status> {
    let found = find_node(storage, |_, address| is_tunnel_address(address.into())).await?;
    Ok(found.map(|name| {
        format!(
            "node {name} is behind NAT or on IPv6, and needs encryption, which stays on while the \
             cluster has such a node"
        )
    }))
}

/// The name of a node that meets the condition. No daemon has reported on a Node without an address.
async fn find_node(
    storage: &Storage,
    is_it: impl Fn(&Node, Ipv4Addr) -> bool,
) -> Result<Option<String>, Status> {
    let nodes = storage.list(NODES, None, &ListOptions::default()).await?.items;
    let mut nodes = nodes.iter().filter_map(|node| node.typed::<Node>().ok());
    let found =
        nodes.find(|node| internal_address(node).is_some_and(|address| is_it(node, address)));
    Ok(found.and_then(|node| node.metadata.name.clone()))
}
