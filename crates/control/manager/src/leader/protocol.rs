//! Raises the cluster's protocol version once all managers have supported a newer one for an hour.

use std::time::Duration;

use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::tags;
use pontoon_gossip::GossipMember;
use pontoon_store::{PROTOCOL, Read};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// How often the managers' versions are compared.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long all managers must support the newer protocol before it is used. After that they cannot
/// be downgraded, so this leaves time to notice problems.
const DOWNGRADE_WINDOW: Duration = Duration::from_secs(60 * 60);

/// Runs until the protocol is current, or `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let store = leader.objects.store();
    let mut supported_since: Option<Instant> = None;
    let check = async {
        while store.protocol() < PROTOCOL {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Ok(nodes) = leader.records.nodes(Read::Local).await else { continue };
            let find_common_version =
                |nodes: &[NodeRecord]| common_version(nodes, &leader.gossip_members.borrow());
            let version = find_common_version(&nodes).unwrap_or_default();
            if version <= store.protocol() {
                supported_since = None;
            } else if supported_since.get_or_insert_with(Instant::now).elapsed() >= DOWNGRADE_WINDOW
            {
                // Compares the versions again, in the records on which its write depends.
                match leader.records.raise_protocol(find_common_version).await {
                    Ok(true) => {
                        tracing::info!(protocol = store.protocol(), "raised the protocol version")
                    }
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(error = error.message, "cannot raise the protocol version");
                    }
                }
            }
        }
    };
    tokio::select! {
        () = check => {}
        () = stop.cancelled() => {}
    }
}

/// The newest protocol version that all managers support, as they say in gossip. `None` while one
/// of them is not alive.
fn common_version(nodes: &[NodeRecord], gossip_members: &[GossipMember]) -> Option<u32> {
    let managers = nodes.iter().filter(|node| node.role == NodeRole::Manager);
    let newest_supported = |manager: &NodeRecord| {
        let found = gossip_members.iter().find(|m| m.name == manager.name && is_alive(m));
        found.map(tags::protocol)
    };
    managers.map(newest_supported).collect::<Option<Vec<u32>>>()?.into_iter().min()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pontoon_cluster::testing::node_record;
    use pontoon_gossip::{GossipStatus, MemberMeta};

    use super::*;

    /// A node as gossip sees it.
    fn member(name: &str, status: GossipStatus, protocol: u32) -> GossipMember {
        let tags = BTreeMap::from([("protocol".to_owned(), protocol.to_string())]);
        GossipMember {
            name: name.to_owned(),
            address: "192.0.2.1:7946".parse().unwrap(),
            status,
            meta: MemberMeta { tags, ..MemberMeta::default() }.into(),
            incarnation: 1,
            since_ms: 0,
        }
    }

    #[test]
    fn the_common_version_needs_all_managers_and_is_that_of_the_oldest() {
        let nodes = [
            node_record("a", NodeRole::Manager),
            node_record("b", NodeRole::Manager),
            node_record("w", NodeRole::Worker),
        ];
        let version_with = |third_member: GossipMember| {
            let manager = member("a", GossipStatus::Alive, 12);
            let worker = member("w", GossipStatus::Alive, 10);
            common_version(&nodes, &[manager, worker, third_member])
        };
        assert_eq!(version_with(member("b", GossipStatus::Alive, 12)), Some(12), "only managers");
        assert_eq!(version_with(member("b", GossipStatus::Suspect, 11)), Some(11));
        assert_eq!(version_with(member("b", GossipStatus::Failed, 12)), None);
        let other_node = member("c", GossipStatus::Alive, 12);
        assert_eq!(version_with(other_node), None, "gossip has not seen b");
    }
}
