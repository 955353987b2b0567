//! The admission step that keeps encryption and dual stack on while something depends on them, and
//! off while a node can't follow.

use k8s_openapi::api::core::v1::Node;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::{NAMESPACE_SYSTEM, VERSION_TOO_OLD};
use pontoon_model::node_state::{NodeExt, internal_address};
use pontoon_model::resource::{NAMESPACES, NODES, Resource};
use pontoon_model::settings::{ENCRYPTION, IPV6_PREFIX, Setting};
use pontoon_model::status::Status;
use pontoon_model::tunnel::is_tunnel_address;
use serde_json::Value;

use crate::options::ListOptions;
use crate::storage::Storage;

pub(crate) fn applies_to(resource: &Resource, name: &str) -> bool {
    resource == NAMESPACES && name == NAMESPACE_SYSTEM
}

pub(crate) async fn check(
    storage: &Storage,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let is_on = |object: &Value| ENCRYPTION.parse(setting(object, ENCRYPTION)) == Ok(1);
    let prefix = |object: &Value| setting(object, IPV6_PREFIX).parse::<Ipv6Prefix>().ok();
    let prefix_changes = old.and_then(prefix).is_some_and(|old| Some(old) != prefix(new));

    let mut obstacle = None;
    if old.is_some_and(is_on) && !is_on(new) {
        obstacle = node_in_tunnel(storage).await?;
    }
    if obstacle.is_none() && prefix_changes {
        obstacle = Some("ipv6-prefix cannot change, because pods and Services use it".into());
    }
    if obstacle.is_none() && is_on(new) && !old.is_some_and(is_on) {
        obstacle = old_node(storage, "encryption").await?;
    }
    if obstacle.is_none() && prefix(new).is_some() && old.and_then(prefix).is_none() {
        obstacle = old_node(storage, "ipv6-prefix").await?;
    }
    obstacle.map_or(Ok(()), |why| Err(Status::forbidden(NAMESPACES, NAMESPACE_SYSTEM, &why)))
}

fn setting(system: &Value, setting: Setting) -> &str {
    system["metadata"]["annotations"][setting.annotation()].as_str().unwrap_or_default()
}

/// The name of the first node that matches.
async fn find_node(
    storage: &Storage,
    matches: fn(&Node) -> bool,
) -> Result<Option<String>, Status> {
    let nodes = storage.list(NODES, None, &ListOptions::default()).await?.items;
    let found = nodes.iter().filter_map(|node| node.typed::<Node>().ok()).find(matches);
    Ok(found.and_then(|node| node.metadata.name))
}

/// Why a setting that all nodes must follow cannot be turned on.
async fn old_node(storage: &Storage, setting: &str) -> Result<Option<String>, Status> {
    fn is_too_old(node: &Node) -> bool {
        node.ready_condition().is_some_and(|ready| ready.reason() == VERSION_TOO_OLD)
    }
    let found = find_node(storage, is_too_old).await?;
    Ok(found.map(|name| {
        format!(
            "node {name} runs a version of Pontoon that is too old to get new settings; upgrade \
             or remove that node before you set {setting}"
        )
    }))
}

/// Why encryption cannot end.
async fn node_in_tunnel(storage: &Storage) -> Result<Option<String>, Status> {
    fn is_in_tunnel(node: &Node) -> bool {
        internal_address(node).is_some_and(|address| is_tunnel_address(address.into()))
    }
    let found = find_node(storage, is_in_tunnel).await?;
    Ok(found.map(|name| {
        format!(
            "node {name} is behind NAT or on IPv6, and needs encryption, which stays on while the \
             cluster has such a node"
        )
    }))
}
