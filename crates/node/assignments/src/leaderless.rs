//! Failure detection without a leader. While the managers have no quorum, nobody removes the
//! endpoints of dead nodes, so each node probes the others itself and drops those endpoints from
//! its own service tables. It also takes over the addresses of load balancers from them.
//!
//! The suspects are the nodes that gossip does not see alive. They are probed in the same way as by
//! the leader, so a node whose daemon only restarts keeps its endpoints. A new leader takes over
//! after a grace period.

mod filter;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_agent_state::{Assignments, NodeMap};
use pontoon_cache::Liveness;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::tls::Tls;
use pontoon_gossip::GossipMember;
use pontoon_manager::leader::liveness::{LONG_PROBE_TIMEOUT, UNKNOWN_GRACE, probe};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::filter::{FailedNodes, FailureFilter};
use crate::reboots::{self, NodeNames};

/// How often unresponsive nodes are probed again.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long this node's findings still apply after a leader was elected. The leader needs that time
/// to probe the nodes and to update the endpoints; without it, services would route to dead nodes
/// again.
const HANDOVER: Duration = Duration::from_secs(5);
/// How long a holder's daemon may be down before its addresses move. That is longer than a leader
/// waits, and shorter than the holder's kernel keeps them.
const HOLDER_GRACE: Duration = Duration::from_secs(20);

/// What a node has found out about the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Findings {
    dead: NodeNames,
    /// The nodes whose daemons have been down for [`HOLDER_GRACE`]. Their pods still run.
    abandoned: NodeNames,
    /// Whether the nodes that gossip doesn't know have yet to be probed.
    is_partial: bool,
}

/// Since when the daemon of each node is down.
#[derive(Default)]
struct DownTimes(BTreeMap<String, Instant>);

impl DownTimes {
    /// Judges a round of probes. `known_dead` are the dead nodes of the last one. If the machine of
    /// such a node answers again, but its daemon does not, the machine has rebooted and its
    /// containers do not run. So the node still counts as dead.
    fn judge(
        &mut self,
        probed: Vec<(String, Liveness)>,
        known_dead: &NodeNames,
        now: Instant,
    ) -> Findings {
        let (before, mut findings) = (std::mem::take(&mut self.0), Findings::default());
        for (name, liveness) in probed {
            let is_down = liveness == Liveness::DaemonDown;
            if liveness == Liveness::Lost || (is_down && known_dead.contains(&name)) {
                findings.dead.insert(name);
            } else if is_down {
                let since = before.get(&name).copied().unwrap_or(now);
                if now.duration_since(since) >= HOLDER_GRACE {
                    findings.abandoned.insert(name.clone());
                }
                self.0.insert(name, since);
            }
        }
        findings
    }
}

/// The inputs of a node's own failure detection.
#[derive(Clone)]
pub struct FailureDetector {
    /// The name of this node.
    pub this_node: String,
    pub tls: Tls,
    /// Has the other nodes with their addresses, and the endpoints to filter.
    pub assignments: watch::Receiver<Arc<Assignments>>,
    /// The nodes as gossip sees them.
    pub gossip_members: watch::Receiver<Arc<Vec<GossipMember>>>,
    /// Whether this node's assignments come from a manager that has contact with the leader.
    pub leader_contact: watch::Receiver<bool>,
}

impl FailureDetector {
    /// Forwards the assignments without the endpoints that this node found dead. Returns when the
    /// sender of the assignments is dropped.
    pub async fn run(self, out: watch::Sender<Arc<Assignments>>) {
        let (findings_sender, findings) =
            watch::channel(Findings { is_partial: true, ..Findings::default() });
        let (rebooted_sender, rebooted) = watch::channel(NodeNames::new());
        let (assignments, gossip_members) = (self.assignments.clone(), self.gossip_members.clone());
        let dialer = self.dialer();
        let fetch_boot_id = reboots::boot_id_fetcher(&dialer);
        tokio::select! {
            () = forward_assignments(assignments.clone(), findings, rebooted, out) => {}
            () = reboots::detect(assignments, gossip_members, rebooted_sender, fetch_boot_id) => {}
            () = self.probe_suspects(&dialer, findings_sender) => {}
        }
    }

    /// Finds nodes by their last reports, because any node can spread a false address by gossip.
    fn dialer(&self) -> NodeDialer {
        let assignments = self.assignments.clone();
        let find = move |name: &str| assignments.borrow().nodes.get(name).cloned();
        NodeDialer::new(&self.tls, AddressSource::Reports(Arc::new(find)))
            .or(AddressSource::Gossip(self.gossip_members.clone()))
    }

    /// Publishes the nodes that this node finds dead; none once a leader has taken over.
    async fn probe_suspects(mut self, dialer: &NodeDialer, findings: watch::Sender<Findings>) {
        let began = Instant::now();
        let (mut leader_since, mut down_times) = (None, DownTimes::default());
        loop {
            let gossip_members = self.gossip_members.borrow_and_update().clone();
            let nodes = self.assignments.borrow().nodes.clone();
            let has_leader =
                *self.leader_contact.borrow_and_update() && has_majority(&nodes, &gossip_members);
            leader_since = if has_leader { leader_since.or(Some(Instant::now())) } else { None };
            // After this time the leader has removed the endpoints of dead nodes itself.
            let has_settled_leader = leader_since.is_some_and(|since| since.elapsed() >= HANDOVER);
            let is_starting = began.elapsed() < UNKNOWN_GRACE;
            let suspects = match has_settled_leader {
                true => Vec::new(),
                false => suspects(&self.this_node, &nodes, &gossip_members, is_starting),
            };
            // Nothing needs to be probed again until gossip or the contact with the leader changes.
            let is_idle = has_settled_leader || (has_leader && suspects.is_empty());
            let known = findings.borrow().clone();
            let probed = probe_all(dialer, suspects).await;
            let judged = down_times.judge(probed, &known.dead, Instant::now());
            let is_partial = is_starting && !knows_all(&nodes, &gossip_members);
            let new = Findings { is_partial, ..judged };
            if new != known {
                log_change(&known, &new);
                findings.send_replace(new);
            }
            tokio::select! {
                changed = self.gossip_members.changed() => if changed.is_err() { return },
                changed = self.leader_contact.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(PROBE_INTERVAL), if !is_idle => {}
            }
        }
    }
}

fn log_change(old: &Findings, new: &Findings) {
    let Findings { dead, abandoned, .. } = new;
    if *dead == old.dead && *abandoned == old.abandoned {
        return;
    }
    if dead.is_empty() && abandoned.is_empty() {
        tracing::info!("services route to all nodes again");
    } else {
        tracing::warn!(?dead, ?abandoned, "no leader: services skip nodes that do not answer");
    }
}

/// Probes the suspects at the same time. Those without a known address are left out.
async fn probe_all(dialer: &NodeDialer, suspects: Vec<String>) -> Vec<(String, Liveness)> {
    let mut probes = JoinSet::new();
    for name in suspects {
        let dialer = dialer.clone();
        probes.spawn(async move {
            let liveness = probe(&dialer, &name, LONG_PROBE_TIMEOUT).await?;
            Some((name, liveness))
        });
    }
    probes.join_all().await.into_iter().flatten().collect()
}

/// Forwards the assignments without the endpoints on dead and rebooted nodes, after each change.
async fn forward_assignments(
    mut assignments: watch::Receiver<Arc<Assignments>>,
    mut findings: watch::Receiver<Findings>,
    mut rebooted: watch::Receiver<NodeNames>,
    out: watch::Sender<Arc<Assignments>>,
) {
    let mut filter = FailureFilter::default();
    loop {
        let all = assignments.borrow_and_update().clone();
        let Findings { dead, abandoned, is_partial } = findings.borrow_and_update().clone();
        let failed = FailedNodes::new(&all, &dead, &abandoned, &rebooted.borrow_and_update());
        let mut filtered = filter.apply(Arc::clone(&all), failed);
        // Partial findings could bring back endpoints that the earlier daemon had removed.
        if !all.complete && !is_partial && !filtered.slices.ptr_eq(&all.slices) {
            Arc::make_mut(&mut filtered).skips_failed_nodes = true;
        }
        out.send_replace(filtered);
        tokio::select! {
            changed = assignments.changed() => if changed.is_err() { return },
            changed = findings.changed() => if changed.is_err() { return },
            changed = rebooted.changed() => if changed.is_err() { return },
        }
    }
}

/// Whether gossip sees a majority of the managers alive, so that they can have a leader.
fn has_majority(nodes: &NodeMap, gossip_members: &[GossipMember]) -> bool {
    let role = NodeRole::Manager.to_string();
    let is_manager = |member: &&GossipMember| member.meta.role == role;
    let managers = gossip_members.iter().filter(|m| is_manager(m) && nodes.contains_key(&m.name));
    let (alive, dead): (Vec<_>, Vec<_>) = managers.partition(|m| is_alive(m));
    alive.len() > dead.len()
}

/// Whether gossip has learned of all these nodes, alive or not.
fn knows_all(nodes: &NodeMap, gossip_members: &[GossipMember]) -> bool {
    let known = gossip_members.iter().filter(|member| nodes.contains_key(&member.name));
    known.count() == nodes.len()
}

/// The nodes that gossip does not see alive. With `is_starting`, nodes that gossip does not know
/// are not suspects: gossip needs time to learn of all nodes.
fn suspects(
    this_node: &str,
    nodes: &NodeMap,
    gossip_members: &[GossipMember],
    is_starting: bool,
) -> Vec<String> {
    let alive: BTreeMap<&String, bool> =
        gossip_members.iter().map(|member| (&member.name, is_alive(member))).collect();
    let is_suspect =
        |name: &&String| !alive.get(*name).copied().unwrap_or(is_starting) && *name != this_node;
    nodes.keys().filter(is_suspect).cloned().collect()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use pontoon_gossip::GossipStatus;
    use serde_json::{Value, json};

    use super::*;

    fn member(name: &str, role: NodeRole, status: GossipStatus) -> GossipMember {
        GossipMember {
            name: name.to_owned(),
            address: "192.0.2.9:7946".parse().unwrap(),
            status,
            meta: pontoon_gossip::MemberMeta { role: role.to_string(), ..Default::default() }
                .into(),
            incarnation: 1,
            since_ms: 0,
        }
    }

    fn nodes(names: &[&str]) -> NodeMap {
        let node = |(at, name): (usize, &&str)| {
            let address = json!({"type": "InternalIP", "address": format!("192.0.2.{}", at + 1)});
            let node = json!({"metadata": {"name": name}, "status": {"addresses": [address]}});
            ((*name).to_owned(), Arc::<Node>::new(serde_json::from_value(node).unwrap()))
        };
        names.iter().enumerate().map(node).collect()
    }

    /// The names of a slice's ports, and the nodes of its endpoints. `a!` is an endpoint on the
    /// node `a` that is not ready.
    type Slice<'a> = (&'a [&'a str], &'a [&'a str]);

    /// Assignments with these slices of the service `web`.
    fn assignments(slices: &[Slice<'_>]) -> Assignments {
        let mut all = Assignments { nodes: nodes(&["a", "b", "c"]), ..Assignments::default() };
        for (at, (ports, endpoints)) in slices.iter().enumerate() {
            let port = |name: &&str| json!({"name": name, "port": 80, "protocol": "TCP"});
            let endpoint = |node: &&str| {
                let (name, ready) = (node.trim_end_matches('!'), !node.ends_with('!'));
                json!({"addresses": ["10.0.0.1"], "nodeName": name, "conditions": {"ready": ready}})
            };
            let slice = json!({
                "metadata": {"namespace": "d", "name": at.to_string(),
                             "labels": {"kubernetes.io/service-name": "web"}},
                "addressType": "IPv4",
                "ports": ports.iter().map(port).collect::<Vec<Value>>(),
                "endpoints": endpoints.iter().map(endpoint).collect::<Vec<Value>>(),
            });
            let slice = Arc::new(serde_json::from_value(slice).unwrap());
            all.slices.insert(("d".to_owned(), at.to_string()), slice);
        }
        all
    }

    fn names(dead: &[&str]) -> NodeNames {
        dead.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Also checks that the result does not depend on what the filter has seen before.
    fn without_dead_endpoints(
        all: &Assignments,
        dead: &NodeNames,
        rebooted: &NodeNames,
    ) -> Arc<Assignments> {
        let failed = || FailedNodes::new(all, dead, &NodeNames::new(), rebooted);
        let filtered = FailureFilter::default().apply(Arc::new(all.clone()), failed());

        let earlier: Slice<'_> = (&["http", "admin"], &["a", "b"]);
        let mut filter = FailureFilter::default();
        filter.apply(Arc::new(assignments(&[earlier; 3])), failed());
        assert_eq!(filter.apply(Arc::new(all.clone()), failed()).slices, filtered.slices);
        filtered
    }

    /// Checks on which nodes the endpoints of each slice are after those on dead nodes were
    /// removed.
    fn check(slices: &[Slice<'_>], dead: &[&str], expected: &[&[&str]]) {
        let filtered =
            without_dead_endpoints(&assignments(slices), &names(dead), &NodeNames::new());
        let node_names = |slice: &Arc<EndpointSlice>| -> Vec<String> {
            slice.endpoints.iter().flatten().filter_map(|e| e.node_name.clone()).collect()
        };
        let filtered: Vec<Vec<String>> = filtered.slices.values().map(node_names).collect();
        assert_eq!(filtered, expected, "{slices:?} without {dead:?}");
    }

    #[test]
    fn dead_endpoints_are_removed_unless_none_would_remain() {
        check(&[(&["http"], &["a", "b", "c"])], &["b", "c"], &[&["a"]]);
        // All endpoints are dead, or the others are not ready.
        check(&[(&["http"], &["b", "c"])], &["b", "c"], &[&["b", "c"]]);
        check(&[(&["http"], &["a!", "b"])], &["b"], &[&["a", "b"]]);
        // The endpoint that remains is in another slice of the same port.
        check(&[(&["http"], &["a"]), (&["http"], &["b"])], &["b"], &[&["a"], &[]]);
        // The second slice also belongs to the port `admin`, which would lose its only endpoint.
        check(&[(&["http"], &["a"]), (&["http", "admin"], &["b"])], &["b"], &[&["a"], &["b"]]);
        // A headless service without ports.
        check(&[(&[], &["a", "b"])], &["b"], &[&["a"]]);
    }

    #[test]
    fn endpoints_of_the_api_are_matched_by_address() {
        // Like the Service `kubernetes`: endpoints with the managers' addresses and without node
        // names.
        let mut all = assignments(&[(&["https"], &["a", "b"])]);
        let slice = Arc::make_mut(all.slices.get_mut(&("d".to_owned(), "0".to_owned())).unwrap());
        for (at, endpoint) in slice.endpoints.iter_mut().flatten().enumerate() {
            endpoint.node_name = None;
            endpoint.addresses = vec![format!("192.0.2.{}", at + 1)];
        }
        // The API server of a rebooted manager runs again, but its pods are gone.
        let filtered = without_dead_endpoints(&all, &names(&["b"]), &names(&["a"]));
        let endpoints = filtered.slices.values().next().unwrap().endpoints.clone().unwrap();
        assert_eq!(endpoints.len(), 1);
        assert_eq!(endpoints[0].addresses, ["192.0.2.1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn restored_routes_replace_earlier_ones_once_all_failed_nodes_are_known() {
        let restored = Assignments { remembered: true, ..assignments(&[(&["http"], &["a", "b"])]) };
        let (_assignments, all) = watch::channel(Arc::new(restored));
        let (_rebooted, rebooted) = watch::channel(NodeNames::new());
        let (findings, found) = watch::channel(Findings::default());
        let (out, forwarded) = watch::channel(Arc::<Assignments>::default());
        tokio::spawn(forward_assignments(all, found, rebooted, out));

        for (dead, is_partial, replaces) in
            [("c", false, false), ("b", true, false), ("b", false, true)]
        {
            findings.send_replace(Findings {
                dead: names(&[dead]),
                is_partial,
                ..Findings::default()
            });
            tokio::time::sleep(PROBE_INTERVAL).await;
            assert_eq!(
                forwarded.borrow().replaces_earlier_routes(),
                replaces,
                "{dead} {is_partial}"
            );
        }
    }

    #[test]
    fn nodes_that_gossip_does_not_see_alive_are_suspects() {
        let all = nodes(&["a", "b", "c", "d"]);
        let members = [
            member("a", NodeRole::Manager, GossipStatus::Alive),
            member("b", NodeRole::Manager, GossipStatus::Failed),
            member("c", NodeRole::Worker, GossipStatus::Suspect),
        ];
        let names = |is_starting| suspects("a", &all, &members, is_starting);
        // The values of the argument `is_starting`.
        let (is_starting, runs_for_a_while) = (true, false);
        assert_eq!(names(is_starting), ["b"]);
        assert_eq!(names(runs_for_a_while), ["b", "d"], "gossip has had time to learn of d");
        let suspects_of_b = suspects("b", &all, &members, is_starting);
        assert!(suspects_of_b.is_empty(), "a node does not suspect itself");
    }

    #[test]
    fn gossip_must_know_each_node_in_any_state() {
        let members = [
            member("a", NodeRole::Manager, GossipStatus::Alive),
            member("b", NodeRole::Manager, GossipStatus::Failed),
            member("removed", NodeRole::Worker, GossipStatus::Alive),
        ];
        assert!(knows_all(&nodes(&["a", "b"]), &members));
        assert!(!knows_all(&nodes(&["a", "b", "c"]), &members));
    }

    #[test]
    fn a_leader_needs_a_majority_of_the_managers() {
        let all = nodes(&["a", "b", "c", "w"]);
        let can_have_leader = |statuses: [GossipStatus; 3]| {
            let managers = ["a", "b", "c"].into_iter().zip(statuses);
            let mut members: Vec<GossipMember> =
                managers.map(|(name, status)| member(name, NodeRole::Manager, status)).collect();
            members.push(member("w", NodeRole::Worker, GossipStatus::Alive));
            // Gossip remembers a removed manager for days. It does not count.
            members.push(member("gone", NodeRole::Manager, GossipStatus::Failed));
            has_majority(&all, &members)
        };
        assert!(can_have_leader([
            GossipStatus::Alive,
            GossipStatus::Suspect,
            GossipStatus::Failed
        ]));
        assert!(!can_have_leader([
            GossipStatus::Alive,
            GossipStatus::Failed,
            GossipStatus::Failed
        ]));
    }

    #[test]
    fn a_holder_loses_its_addresses_if_its_daemon_stays_down() {
        let (mut times, start) = (DownTimes::default(), Instant::now());
        let mut judge = |liveness, periods: u32, known_dead: &[&str]| {
            let probed = vec![("b".to_owned(), liveness)];
            let found = times.judge(probed, &names(known_dead), start + HOLDER_GRACE / 2 * periods);
            (found.dead.len(), found.abandoned.len())
        };
        assert_eq!(judge(Liveness::DaemonDown, 0, &[]), (0, 0));
        assert_eq!(judge(Liveness::DaemonDown, 1, &[]), (0, 0));
        assert_eq!(judge(Liveness::DaemonDown, 2, &[]), (0, 1));
        assert_eq!(judge(Liveness::Alive, 3, &[]), (0, 0));
        assert_eq!(judge(Liveness::DaemonDown, 4, &[]), (0, 0), "it has been back");
        assert_eq!(judge(Liveness::Lost, 5, &[]), (1, 0));
        assert_eq!(judge(Liveness::DaemonDown, 6, &["b"]), (1, 0), "it has rebooted");
    }
}
