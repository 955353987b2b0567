//! Refuses a rolling upgrade while a node is older than the previous release.

use pontoon_admin_types::cluster::nodes::NodeList;
use pontoon_config::OLDEST_PROTOCOL;

use super::Server;
use crate::command::upgrade::get_with_timeout;

pub(super) async fn check(server: &Server) -> anyhow::Result<Vec<String>> {
    let Some(manager) = server.manager() else { return Ok(Vec::new()) };
    let list: NodeList = get_with_timeout(&manager.client, "/pontoon/v1/nodes").await?;
    let old = list.nodes.iter().filter(|node| node.protocol.is_some_and(|p| p < OLDEST_PROTOCOL));
    Ok(old
        .map(|node| format!("node {} is too old: upgrade it to 0.6.0 first", node.name))
        .collect())
}
