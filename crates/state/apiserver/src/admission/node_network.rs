//! The admission step that keeps encryption and dual stack on while something depends on them.

use k8s_openapi::api::core::v1::Node;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::node_state::internal_address;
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
    obstacle.map_or(Ok(()), |why| Err(Status::forbidden(NAMESPACES, NAMESPACE_SYSTEM, &why)))
}

fn setting(system: &Value, setting: Setting) -> &str {
    system["metadata"]["annotations"][setting.annotation()].as_str().unwrap_or_default()
}

/// Why encryption cannot end.
async fn node_in_tunnel(storage: &Storage) -> Result<Option<String>, Status> {
    let nodes = storage.list(NODES, None, &ListOptions::default()).await?.items;
    let mut nodes = nodes.iter().filter_map(|node| node.typed::<Node>().ok());
    let found = nodes.find(|node| {
        internal_address(node).is_some_and(|address| is_tunnel_address(address.into()))
    });
    let found = found.and_then(|node| node.metadata.name.clone());
    Ok(found.map(|name| {
        format!(
            "node {name} is behind NAT or on IPv6, and needs encryption, which stays on while the \
             cluster has such a node"
        )
    }))
}
