//! Refuses a rolling upgrade unless the other nodes can work with this version.

use anyhow::Context;
use pontoon_admin_types::cluster::membership::{MemberList, MemberSummary};
use pontoon_admin_types::cluster::nodes::{NodeList, NodeSummary};
use pontoon_config::OLDEST_PROTOCOL;
use pontoon_model::version::{OLDEST_RELEASE, unsupported_release};

use super::{Server, is_older};
use crate::command::install::units::SETTINGS;
use crate::command::upgrade::get_with_timeout;

const OFFLINE: &str = "upgrade offline, as described in docs/guides/upgrade.md";

pub(super) async fn check(server: &Server) -> anyhow::Result<Vec<String>> {
    let Some(daemon) = &server.daemon else { return Ok(Vec::new()) };
    let failure = || format!("check the versions of the other nodes (you can also {OFFLINE})");
    if server.manager().is_some() {
        let list = get_with_timeout::<NodeList>(&daemon.client, "/pontoon/v1/nodes").await;
        return Ok(on_manager(&list.with_context(failure)?.nodes, daemon.status.cluster_protocol));
    }
    if daemon.status.role.is_none() {
        return Ok(Vec::new());
    }
    let list = get_with_timeout::<MemberList>(&daemon.client, "/pontoon/v1/members").await;
    Ok(Vec::from_iter(on_worker(&list.with_context(failure)?.members)))
}

fn on_manager(nodes: &[NodeSummary], cluster_protocol: Option<u32>) -> Vec<String> {
    // For a single server, the restart is an offline upgrade.
    if nodes.len() <= 1 {
        return Vec::new();
    }

    let mut old = Vec::new();
    let mut pinned = Vec::new();
    for node in nodes {
        // Unlike the versions in gossip, this one is also known while the node is down.
        if let Some(version) = node.version.as_deref().and_then(unsupported_release) {
            old.push(format!("{} ({version})", node.name));
        } else if node.protocol.is_some_and(|protocol| protocol < OLDEST_PROTOCOL) {
            pinned.push(node.name.as_str());
        }
    }

    let mut reasons = Vec::from_iter(too_old(&old));
    if !pinned.is_empty() {
        reasons.push(format!(
            "these nodes are pinned to a protocol version below {OLDEST_PROTOCOL}: {}. Remove \
             PONTOON_PROTOCOL or --protocol from {SETTINGS} there, and restart their daemons",
            pinned.join(", ")
        ));
    }
    let protocol = cluster_protocol.unwrap_or(1);
    if reasons.is_empty() && protocol < OLDEST_PROTOCOL {
        reasons.push(format!(
            "the cluster still uses protocol version {protocol}. It switches to {OLDEST_PROTOCOL} \
             when all managers have run {OLDEST_RELEASE} for an hour. Wait for that, or {OFFLINE}"
        ));
    }
    reasons
}

/// A worker only needs its managers, so one that was left behind can always catch up.
fn on_worker(members: &[MemberSummary]) -> Option<String> {
    let old = members.iter().filter(|member| {
        member.role == "manager"
            && member.status == "alive"
            && is_older(&member.version, &OLDEST_RELEASE.to_string())
    });
    too_old(&Vec::from_iter(old.map(|member| format!("{} ({})", member.name, member.version))))
}

fn too_old(nodes: &[String]) -> Option<String> {
    (!nodes.is_empty()).then(|| {
        format!(
            "these nodes are older than {OLDEST_RELEASE}: {}. Upgrade them to \
             {OLDEST_RELEASE} first, or {OFFLINE}",
            nodes.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use pontoon_model::version::kubernetes_version;

    use super::*;

    fn node(name: &str, version: &str, protocol: u32) -> NodeSummary {
        NodeSummary {
            name: name.to_owned(),
            version: Some(kubernetes_version(version)),
            protocol: Some(protocol),
            ..NodeSummary::default()
        }
    }

    #[test]
    fn a_rolling_upgrade_needs_the_previous_release_and_its_protocol() {
        let joining = NodeSummary { name: "b".to_owned(), ..NodeSummary::default() };
        for (other, cluster_protocol, expected) in [
            (node("b", "0.6.0", 10), 10, None),
            (node("b", "0.10.0", 11), 10, None),
            (joining, 10, None),
            (node("b", "0.5.0", 9), 10, Some("older than 0.6.0: b (0.5.0).")),
            (node("b", "0.5.0", 9), 9, Some("older than 0.6.0: b (0.5.0).")),
            (node("b", "0.6.0", 9), 9, Some("pinned to a protocol version below 10: b.")),
            (node("b", "0.6.0", 10), 9, Some("still uses protocol version 9")),
        ] {
            let reasons = on_manager(&[node("a", "0.6.0", 10), other], Some(cluster_protocol));
            assert_eq!(reasons.len(), usize::from(expected.is_some()), "{reasons:?}");
            assert!(expected.is_none_or(|text| reasons[0].contains(text)), "{reasons:?}");
        }
    }

    #[test]
    fn a_single_server_can_have_any_version() {
        assert_eq!(on_manager(&[node("a", "0.3.0", 7)], Some(7)), Vec::<String>::new());
    }

    #[test]
    fn a_worker_only_waits_for_its_managers() {
        let refusal = |role: &str, status: &str, version: &str| {
            on_worker(&[MemberSummary {
                name: "b".to_owned(),
                role: role.to_owned(),
                status: status.to_owned(),
                version: version.to_owned(),
                ..MemberSummary::default()
            }])
        };
        assert!(refusal("manager", "alive", "0.5.0").unwrap().contains("b (0.5.0)"));
        assert_eq!(refusal("manager", "alive", "0.6.0"), None);
        assert_eq!(refusal("manager", "left", "0.5.0"), None);
        assert_eq!(refusal("worker", "alive", "0.5.0"), None);
    }
}
