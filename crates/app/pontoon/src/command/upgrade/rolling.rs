//! `pontoon upgrade --all`: a rolling upgrade, which continues only when the last node is healthy
//! again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures::TryStreamExt;
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_admin_types::cluster::nodes::{NodeList, NodeSummary, UpgradeProgress};
use pontoon_cluster::readiness::NodeReadiness;
use pontoon_http::Body;
use pontoon_http::percent::encode;
use pontoon_units::format_span;
use tokio_util::io::ReaderStream;

use super::get_with_timeout;
use crate::binaries::{Binaries, is_own};
use crate::client::{DaemonClient, error_for_status, request};

/// The interval of checks of another node's upgrade.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks before a node's upgrade times out. This includes its rollback.
const CHECKS_MAX: u32 = 900;

/// Lists the nodes in upgrade order, and the binaries of those with another architecture.
///
/// # Errors
/// When one of them cannot run pods or has no binary, or this node is not a manager.
pub(super) async fn plan(
    client: &DaemonClient,
    binaries: &Binaries,
) -> anyhow::Result<(Vec<String>, BTreeMap<String, PathBuf>)> {
    let nodes = client.get_as::<NodeList>("/pontoon/v1/nodes").await?.known;
    Ok((upgrade_order(&nodes)?, foreign_binaries(&nodes, binaries)?))
}

fn foreign_binaries(
    nodes: &NodeList,
    binaries: &Binaries,
) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    let mut foreign = BTreeMap::new();
    for node in &nodes.nodes {
        // A node that is still joining has not reported it.
        let Some(architecture) = node.architecture.as_deref().filter(|it| !is_own(it)) else {
            continue;
        };

        let name = node.name.clone();
        let Some(file) = binaries.find(architecture) else {
            bail!(
                "no node was upgraded, because {name} needs a binary for {architecture}. Provide \
                 a binary for each architecture, or run `pontoon upgrade` on each node"
            );
        };
        foreign.insert(name, file.to_owned());
    }
    Ok(foreign)
}

/// Managers first, because new workers may need new managers. The leader is the last manager.
fn upgrade_order(nodes: &NodeList) -> anyhow::Result<Vec<String>> {
    let mut order = Vec::new();
    for node in &nodes.nodes {
        let name = node.name.clone();
        if !keeps_pods(node) {
            bail!("{name} is not ready; all nodes must be ready for an upgrade of the cluster");
        }
        let rank = match (node.role == "manager", node.manager_status.as_deref() == Some("Leader"))
        {
            (true, false) => 0,
            (true, true) => 1,
            (false, _) => 2,
        };
        order.push((rank, name));
    }
    order.sort();
    Ok(order.into_iter().map(|(_, name)| name).collect())
}

/// Whether the node can run pods. It does not have to take new ones: an upgrade does not wait until
/// someone opens the node's firewall.
fn keeps_pods(node: &NodeSummary) -> bool {
    node.status == "Ready" || node.keeps_pods
}

/// Uploads the binary to another node, which upgrades itself, and waits until the node is ready.
///
/// # Errors
/// The node's error, after which it has rolled back.
pub(super) async fn upgrade_node(
    client: &DaemonClient,
    node: &str,
    binary: &Path,
) -> anyhow::Result<()> {
    // What the node waited for before, such as a pod that never gets ready, does not count.
    let before = waits_for(client, node).await.unwrap_or_default();
    let path = format!("/pontoon/v1/nodes/{}/upgrade", encode(node));
    let file = tokio::fs::File::open(binary).await.context("open the binary")?;
    let stream = ReaderStream::with_capacity(file, 256 << 10).map_ok(Frame::<Bytes>::data);
    let body: Body = BodyExt::boxed_unsync(StreamBody::new(stream.map_err(io::Error::other)));
    error_for_status(client.send(request(Method::POST, &path, body)?).await?).await?;
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    let mut has_ended = false;
    for _ in 0..CHECKS_MAX {
        tick.tick().await;
        if !has_ended {
            // This fails while the daemon is restarting.
            let Ok(progress) = get_with_timeout::<UpgradeProgress>(client, &path).await else {
                continue;
            };
            has_ended = !progress.running;
            let output = progress.said.unwrap_or_default();
            // The node runs `pontoon upgrade --output json`, whose result has this field.
            let has_succeeded = output.contains("\"to\":");
            if has_ended && !has_succeeded {
                bail!("{}", reason(&output, node));
            }
        } else if is_ready(client, node, &before).await {
            return Ok(());
        }
    }
    let waited = CHECK_INTERVAL * CHECKS_MAX;
    bail!("the node is not ready after {}", format_span(waited.as_secs().cast_signed()))
}

/// Extracts the reason from a node's output, without the prefix that the caller adds itself: from
/// `error: b is not upgraded: the disk is full` remains `the disk is full`.
fn reason<'a>(output: &'a str, node: &str) -> &'a str {
    let error = output.rsplit_once("\nerror: ").map_or(output, |(_, error)| error).trim();
    let error = error.strip_prefix("error: ").unwrap_or(error);
    let error = error.strip_prefix(node).unwrap_or(error);
    error.strip_prefix(" is not upgraded: ").unwrap_or(error)
}

/// Whether the node is ready, apart from what it waited for `before` the upgrade.
async fn is_ready(client: &DaemonClient, node: &str, before: &[String]) -> bool {
    let Ok(list) = get_with_timeout::<NodeList>(client, "/pontoon/v1/nodes").await else {
        return false;
    };
    let node_entry = list.nodes.iter().find(|entry| entry.name == node);
    let is_ready = node_entry.is_some_and(|node| {
        keeps_pods(node) && node.manager_status.as_deref() != Some("Unreachable")
    });
    let conditions = waits_for(client, node).await;
    is_ready
        && conditions
            .is_some_and(|conditions| conditions.iter().all(|condition| before.contains(condition)))
}

/// What the node is waiting for, such as raft replication or pods. `None` if it does not answer.
async fn waits_for(client: &DaemonClient, node: &str) -> Option<Vec<String>> {
    let path = format!("/pontoon/v1/nodes/{}/ready", encode(node));
    let readiness: NodeReadiness = get_with_timeout(client, &path).await.ok()?;
    Some(readiness.waits_for)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_node_without_a_binary_stops_the_upgrade_before_it_begins() {
        let binaries = Binaries::read(&["/proc/self/exe".into()]).unwrap();
        let with = |architecture: Value| {
            let nodes = json!({"nodes": [{"name": "pi", "architecture": architecture}]});
            let nodes = serde_json::from_value(nodes).unwrap();
            foreign_binaries(&nodes, &binaries).map_err(|error| error.to_string())
        };
        assert_eq!(with(json!(std::env::consts::ARCH)), Ok(BTreeMap::new()));
        assert_eq!(with(Value::Null), Ok(BTreeMap::new()));
        assert!(with(json!("riscv64")).unwrap_err().contains("pi needs a binary for riscv64"));
    }

    #[test]
    fn the_reason_does_not_repeat_the_callers_prefix() {
        let output = "rolling back: it fails\nerror: b is not upgraded: rolled back to the old binary: it fails\n";
        assert_eq!(reason(output, "b"), "rolled back to the old binary: it fails");
        assert_eq!(reason("error: it says: error: no\n", "b"), "it says: error: no");
        assert_eq!(reason("killed\n", "b"), "killed");
    }

    #[test]
    fn managers_go_first_and_the_leader_last_of_them() {
        let node = |name: &str, role: &str, manager_status: Value| json!({ "name": name, "role": role, "managerStatus": manager_status, "status": "Ready" });
        let nodes = json!({ "nodes": [
            node("a", "worker", Value::Null),
            node("b", "manager", json!("Leader")),
            node("c", "manager", json!("Reachable")),
            node("d", "manager", json!("Reachable")),
        ]});
        let mut nodes: NodeList = serde_json::from_value(nodes).unwrap();
        assert_eq!(upgrade_order(&nodes).unwrap(), ["c", "d", "b", "a"]);
        nodes.nodes[0].status = "NotReady".to_owned();
        assert!(upgrade_order(&nodes).unwrap_err().to_string().contains("a is not ready"));
        nodes.nodes[0].keeps_pods = true;
        assert_eq!(upgrade_order(&nodes).unwrap(), ["c", "d", "b", "a"]);
    }
}
