//! Detects nodes that have rebooted since their last status report. The pods in that report are
//! gone, but without a leader nobody removes their endpoints, so each node skips them itself.
//!
//! Each boot of a machine has its own boot ID. A reboot is suspected if a node's boot ID in gossip
//! is not the one in its report. Then the node itself is asked for its boot ID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use k8s_openapi::api::core::v1::Node;
use pontoon_agent_state::{Assignments, NodeMap, old_and_new};
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::tags;
use pontoon_gossip::{GossipMember, find_member};
use pontoon_manager::leader::liveness::LONG_PROBE_TIMEOUT;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a node's pods are still skipped after it has reported again: the statuses of its pods
/// arrive after its own.
const REPORT_GRACE: Duration = Duration::from_secs(5);
/// How often nodes are asked that have not confirmed a reboot, and the grace period is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Names of nodes.
pub(crate) type NodeNames = BTreeSet<String>;

/// The path of the boot ID in the node API.
pub const PATH: &str = "/boot-id";

/// Returns a function that asks a node itself for its boot ID. Any node can spread a false one by
/// gossip.
pub(crate) fn boot_id_fetcher(
    dialer: &NodeDialer,
) -> impl Fn(String) -> BoxFuture<'static, Option<String>> + use<> {
    let dialer = dialer.clone();
    move |name| {
        let dialer = dialer.clone();
        let request = async move {
            let boot_id = dialer.get(&name, PATH, LONG_PROBE_TIMEOUT).await;
            boot_id
                .inspect_err(|error| tracing::debug!(%error, "cannot ask a node for its boot ID"))
                .ok()
        };
        request.boxed()
    }
}

/// Publishes the rebooted nodes until the sender of the assignments or of the gossip members is
/// dropped. `fetch_boot_id` asks a node by its name; `None` if it does not answer.
pub(crate) async fn detect(
    mut assignments: watch::Receiver<Arc<Assignments>>,
    mut gossip_members: watch::Receiver<Arc<Vec<GossipMember>>>,
    rebooted: watch::Sender<NodeNames>,
    fetch_boot_id: impl Fn(String) -> BoxFuture<'static, Option<String>>,
) {
    // The rebooted nodes, each with the last time at which it had not reported since its reboot.
    let mut unreported_at: BTreeMap<String, Instant> = BTreeMap::new();
    let (mut answers, mut suspects) = (Answers::new(), Suspects::default());
    loop {
        let nodes = assignments.borrow_and_update().nodes.clone();
        let suspected_reboots = suspects.update(&nodes, &gossip_members.borrow_and_update());
        // Drop the answers of nodes that have reported since their reboot.
        answers.retain(|name, _| suspected_reboots.iter().any(|suspect| suspect.node == *name));
        let unconfirmed: Vec<&SuspectedReboot> = suspected_reboots
            .iter()
            .filter(|suspect| suspect.needs_confirmation(&answers))
            .collect();
        let boot_ids =
            join_all(unconfirmed.iter().map(|suspect| fetch_boot_id(suspect.node.clone())));
        for (suspect, boot_id) in unconfirmed.iter().zip(boot_ids.await) {
            let entry =
                boot_id.map(|boot_id| (suspect.node.clone(), (suspect.gossiped.clone(), boot_id)));
            answers.extend(entry);
        }
        let now = Instant::now();
        let unreported = suspected_reboots.iter().filter(|suspect| suspect.is_confirmed(&answers));
        unreported_at.extend(unreported.map(|suspect| (suspect.node.clone(), now)));
        unreported_at.retain(|_, last| now.duration_since(*last) < REPORT_GRACE);
        let names: NodeNames = unreported_at.keys().cloned().collect();
        rebooted.send_if_modified(|current| {
            let is_new = *current != names;
            if is_new {
                let nodes = Vec::from_iter(names.iter().map(String::as_str)).join(",");
                tracing::info!(nodes, "services skip the pods of rebooted nodes");
                *current = names;
            }
            is_new
        });
        if !unconfirmed.is_empty() {
            // False gossip must not make this node ask all the time.
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let must_check_again = !unreported_at.is_empty()
            || suspected_reboots.iter().any(|suspect| suspect.needs_confirmation(&answers));
        tokio::select! {
            changed = boot_id_changed(&mut assignments, nodes) => if changed.is_err() { return },
            changed = gossip_members.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(CHECK_INTERVAL), if must_check_again => {}
        }
    }
}

/// Waits until a node reports another boot ID than in `seen`.
async fn boot_id_changed(
    assignments: &mut watch::Receiver<Arc<Assignments>>,
    mut seen: NodeMap,
) -> Result<(), watch::error::RecvError> {
    loop {
        assignments.changed().await?;
        let nodes = assignments.borrow_and_update().nodes.clone();
        let has_changed = seen
            .diff(&nodes)
            .map(old_and_new)
            .any(|(_, old, new)| reported_boot_id(old) != reported_boot_id(new));
        if has_changed {
            return Ok(());
        }
        seen = nodes;
    }
}

fn reported_boot_id(node: Option<&Arc<Node>>) -> Option<&String> {
    Some(&node?.status.as_ref()?.node_info.as_ref()?.boot_id)
}

/// By node: the boot ID in gossip for which the node was asked, and the boot ID that it returned.
type Answers = BTreeMap<String, (String, String)>;

/// A node whose boot ID in gossip differs from that in its last report.
struct SuspectedReboot {
    node: String,
    /// The boot ID in the last report.
    reported: String,
    /// The boot ID in gossip.
    gossiped: String,
}

impl SuspectedReboot {
    /// Whether the node itself has returned another boot ID than the reported one.
    fn is_confirmed(&self, answers: &Answers) -> bool {
        answers.get(&self.node).is_some_and(|(_, boot_id)| *boot_id != self.reported)
    }

    /// Whether the node must be asked: it has not confirmed a reboot, and has not denied it since
    /// its boot ID in gossip last changed.
    fn needs_confirmation(&self, answers: &Answers) -> bool {
        let was_asked = |(gossiped, _): &(String, String)| *gossiped == self.gossiped;
        !self.is_confirmed(answers) && !answers.get(&self.node).is_some_and(was_asked)
    }
}

/// The suspects of the last search, and what was searched.
#[derive(Default)]
struct Suspects {
    nodes: NodeMap,
    members: Arc<Vec<GossipMember>>,
    names: NodeNames,
}

impl Suspects {
    /// Searches only among the former suspects, and the nodes that have changed.
    fn update(
        &mut self,
        nodes: &NodeMap,
        members: &Arc<Vec<GossipMember>>,
    ) -> Vec<SuspectedReboot> {
        let mut names = BTreeSet::from_iter(&self.names);
        names.extend(self.nodes.diff(nodes).map(|item| old_and_new(item).0));
        names.extend(with_new_tags(&self.members, members).iter().map(|member| &member.name));
        let candidates = names.into_iter().filter_map(|name| find_member(members, name));
        let suspects = suspected_reboots(nodes, candidates);

        self.names = suspects.iter().map(|suspect| suspect.node.clone()).collect();
        (self.nodes, self.members) = (nodes.clone(), members.clone());
        suspects
    }
}

/// The part of the `new` list that has all members whose tags are new. It compares only pointers.
fn with_new_tags<'a>(old: &[GossipMember], new: &'a [GossipMember]) -> &'a [GossipMember] {
    let is_same = |(old, new): &(&GossipMember, &GossipMember)| Arc::ptr_eq(&old.meta, &new.meta);
    let rest = &new[old.iter().zip(new).take_while(is_same).count()..];
    let same_at_end = old.iter().rev().zip(rest.iter().rev()).take_while(is_same).count();
    &rest[..rest.len() - same_at_end]
}

/// The nodes that may have rebooted since their last report, according to gossip.
fn suspected_reboots<'a>(
    nodes: &NodeMap,
    gossip_members: impl IntoIterator<Item = &'a GossipMember>,
) -> Vec<SuspectedReboot> {
    let suspect = |member: &GossipMember| {
        let reported = reported_boot_id(nodes.get(&member.name))?;
        let gossiped = tags::boot_id(member)?;
        (!reported.is_empty() && reported != gossiped).then(|| SuspectedReboot {
            node: member.name.clone(),
            reported: reported.clone(),
            gossiped: gossiped.to_owned(),
        })
    };
    gossip_members.into_iter().filter_map(suspect).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_gossip::{GossipStatus, MemberMeta};
    use serde_json::json;

    use super::*;

    /// Nodes with the boot ids that they reported.
    fn reported(nodes: &[(&str, &str)]) -> Arc<Assignments> {
        let node = |(name, boot_id): &(&str, &str)| {
            let info = json!({"bootID": boot_id, "architecture": "", "containerRuntimeVersion": "",
                "kernelVersion": "", "kubeProxyVersion": "", "kubeletVersion": "", "machineID": "",
                "operatingSystem": "", "osImage": "", "systemUUID": ""});
            let addresses = json!([{"type": "InternalIP", "address": "192.0.2.7"}]);
            let status = json!({"nodeInfo": info, "addresses": addresses});
            let node = json!({"metadata": {"name": name}, "status": status});
            ((*name).to_owned(), Arc::<Node>::new(serde_json::from_value(node).unwrap()))
        };
        let nodes = nodes.iter().map(node).collect();
        Arc::new(Assignments { nodes, ..Assignments::default() })
    }

    /// A node in gossip. Old versions announce no boot ID.
    fn member(name: &str, boot_id: Option<&str>) -> GossipMember {
        let tag = |boot_id: &str| ("boot".to_owned(), boot_id.to_owned());
        let tags = boot_id.map(tag).into_iter().collect();
        GossipMember {
            name: name.to_owned(),
            address: "192.0.2.1:7946".parse().unwrap(),
            status: GossipStatus::Alive,
            meta: MemberMeta { tags, ..MemberMeta::default() }.into(),
            incarnation: 1,
            since_ms: 0,
        }
    }

    #[test]
    fn only_another_boot_id_is_suspicious() {
        let all = reported(&[("same", "1"), ("rebooted", "1"), ("old version", "1"), ("new", "")]);
        let members = [
            member("same", Some("1")),
            member("rebooted", Some("2")),
            member("old version", None),
            member("new", Some("1")),
            member("unknown", Some("1")),
        ];
        let suspected_reboots = suspected_reboots(&all.nodes, &members);
        let names: Vec<&str> =
            suspected_reboots.iter().map(|suspect| suspect.node.as_str()).collect();
        assert_eq!(names, ["rebooted"]);
    }

    #[test]
    fn a_suspect_is_found_and_kept_among_members_that_do_not_change() {
        let all = reported(&[("a", "1"), ("b", "1"), ("c", "1")]);
        let mut members = ["a", "b", "c"].map(|name| member(name, Some("1")));
        let mut suspects = Suspects::default();
        for (index, boot_id, expected) in [(0, "1", 0), (1, "2", 1), (2, "2", 2), (1, "1", 1)] {
            members[index] = member(&members[index].name, Some(boot_id));
            assert_eq!(suspects.update(&all.nodes, &Arc::new(members.to_vec())).len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pods_are_skipped_until_their_node_has_reported() {
        let (assignments, received_assignments) = watch::channel(reported(&[("w", "1")]));
        let (members, received_members) = watch::channel(Arc::new(vec![member("w", Some("1"))]));
        let (rebooted, mut found) = watch::channel(NodeNames::new());
        // The node's API answers a moment after its gossip.
        let (boot_id, returned_boot_id) = watch::channel(None);
        let fetch_boot_id = move |_| std::future::ready(returned_boot_id.borrow().clone()).boxed();
        let task =
            tokio::spawn(detect(received_assignments, received_members, rebooted, fetch_boot_id));
        // Gossip announces a reboot.
        members.send_replace(Arc::new(vec![member("w", Some("2"))]));
        let later = tokio::time::timeout(Duration::from_secs(60), found.changed()).await;
        assert!(later.is_err(), "the node has not confirmed the reboot");
        boot_id.send_replace(Some("2".to_owned()));
        found.wait_for(|names| names.contains("w")).await.unwrap();
        let later = tokio::time::timeout(Duration::from_secs(3600), found.changed()).await;
        assert!(later.is_err(), "the node has not reported since the reboot");
        let reported_at = Instant::now();
        assignments.send_replace(reported(&[("w", "2")]));
        found.wait_for(NodeNames::is_empty).await.unwrap();
        assert!(reported_at.elapsed() >= REPORT_GRACE - CHECK_INTERVAL);
        drop(assignments);
        task.await.unwrap();
    }

    /// Any node can claim in gossip that another one has rebooted.
    #[tokio::test(start_paused = true)]
    async fn gossip_alone_does_not_prove_a_reboot() {
        let (assignments, received_assignments) = watch::channel(reported(&[("w", "1")]));
        let (members, received_members) =
            watch::channel(Arc::new(vec![member("w", Some("forged"))]));
        let (rebooted, mut found) = watch::channel(NodeNames::new());
        let (count, requests) = watch::channel(0);
        let fetch_boot_id = move |name: String| {
            assert_eq!(name, "w");
            count.send_modify(|count| *count += 1);
            std::future::ready(Some("1".to_owned())).boxed()
        };
        let task =
            tokio::spawn(detect(received_assignments, received_members, rebooted, fetch_boot_id));
        let later = tokio::time::timeout(Duration::from_secs(3600), found.changed()).await;
        assert!(later.is_err(), "the node has denied the reboot");
        assert_eq!(*requests.borrow(), 1);
        members.send_replace(Arc::new(vec![member("w", Some("2"))]));
        let later = tokio::time::timeout(Duration::from_secs(3600), found.changed()).await;
        assert!(later.is_err(), "the node has denied this one, too");
        assert_eq!(*requests.borrow(), 2, "another boot ID is verified again");
        drop(assignments);
        task.await.unwrap();
    }
}
