//! Node health. When gossip reports a node as failed, the leader probes the node's API to confirm
//! it. If gossip sees a node alive, but its agent sends no heartbeats, it counts as silent. A node
//! that was locked out by a rotation of the certificate authority (CA) counts as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use pontoon_cache::Liveness;
use pontoon_cluster::dialer::{AddressSource, NodeDialer, PROBE_TIMEOUT, Reachability};
use pontoon_gossip::{GossipMember, GossipStatus};
use pontoon_model::names::ANNOTATION_VOLUMES_DIRECTORY;
use pontoon_model::node_state::NodeExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use super::pod_leases::PodLeases;
use crate::view::View;

/// How often all nodes are checked, even without a change in gossip.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of connecting while only the daemon is known to be down. That explains why gossip
/// hears nothing, so the probe alone decides whether the machine is still there. This timeout
/// covers one TCP retransmission, which takes a second: a single lost packet must not cost the node
/// its pods.
pub const LONG_PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// After a start, nodes that gossip has not mentioned yet count as alive for this long.
pub const UNKNOWN_GRACE: Duration = Duration::from_secs(10);
/// A lost node that gossip sees alive again may still be starting. If it does not show its
/// certificate in this number of checks, gossip is believed: its API may be blocked by a firewall.
const UNANSWERED_MAX: u32 = 10;
/// Most certificates that one check verifies. A new leader has to verify those of all nodes, and
/// thousands of TLS handshakes at once would all time out.
const VERIFICATIONS_MAX: usize = 128;
/// An agent counts as silent after this long without a new heartbeat. One is stored every minute.
const SILENT_AFTER: Duration = Duration::from_secs(90);

/// Checks the nodes until `stop` is cancelled.
pub(super) async fn run(mut leader: Leader, stop: CancellationToken) {
    let started_at = Instant::now();
    let mut heartbeats = Heartbeats::default();
    let mut pod_leases = PodLeases::default();
    let mut verified = VerifiedNodes::default();
    let view = leader.view.clone();
    let reports = AddressSource::Reports(Arc::new(move |name| view.read().node(name).cloned()));
    let prober = leader.dialer.or(reports);
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            changed = leader.gossip_members.changed() => if changed.is_err() { return },
            () = stop.cancelled() => return,
        }
        let gossip_members = leader.gossip_members.borrow_and_update().clone();
        let nodes = nodes(&leader);
        heartbeats.update(&nodes, Instant::now());
        pod_leases.update(&nodes, &leader.view, Instant::now());
        let check = LivenessCheck {
            cluster: &leader.cluster,
            view: &leader.view,
            dialer: &leader.dialer,
            prober: &prober,
            heartbeats: &heartbeats,
            started_at,
            probe_timeout: PROBE_TIMEOUT * leader.slowdown,
        };
        tokio::select! {
            () = check.update_liveness(&nodes, &gossip_members, &mut verified) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// What a check of the nodes needs.
struct LivenessCheck<'a> {
    /// The id of the cluster.
    cluster: &'a str,
    view: &'a View,
    dialer: &'a NodeDialer,
    /// Also finds a node without a record, at the address that the node has reported.
    prober: &'a NodeDialer,
    heartbeats: &'a Heartbeats,
    /// When this manager began to check the nodes, as the leader of this term.
    started_at: Instant,
    /// [`PROBE_TIMEOUT`], or a multiple for slow links.
    probe_timeout: Duration,
}

/// A node's state before the check.
#[derive(Default)]
pub(super) struct NodeState {
    pub(super) name: String,
    /// The result of the last check; `None` before the first one.
    pub(super) liveness: Option<Liveness>,
    /// Whether the Node object says that the node is lost. An earlier leader may have found that.
    pub(super) is_recorded_lost: bool,
    /// The last heartbeat, by the node's clock.
    pub(super) heartbeat: Option<Timestamp>,
    /// Whether the node has a lease on pods that must not run on two nodes. Versions without
    /// volumes do not support that.
    pub(super) has_lease: bool,
}

impl NodeState {
    /// Whether the node was lost at the last check, by this leader or an earlier one.
    fn was_lost(&self) -> bool {
        self.liveness == Some(Liveness::Lost) || self.is_recorded_lost
    }
}

/// The nodes whose certificates were checked after the last change of the trusted CAs. Gossip uses
/// another key, so a node that was locked out still seems to be alive for a while.
#[derive(Default)]
struct VerifiedNodes {
    /// The [`NodeDialer::trust_generation`] of the checks.
    trust_generation: u64,
    names: BTreeSet<String>,
    /// How often each of the other nodes has not answered.
    unanswered: BTreeMap<String, u32>,
    /// How often each of them was asked.
    attempts: BTreeMap<String, u32>,
}

impl VerifiedNodes {
    /// Forgets removed nodes, and all of them if the trusted CAs have changed.
    fn update(&mut self, trust_generation: u64, nodes: &[NodeState]) {
        if self.trust_generation != trust_generation {
            *self = Self { trust_generation, ..Self::default() };
        }
        let existing: BTreeSet<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        self.names.retain(|name| existing.contains(name.as_str()));
        self.unanswered.retain(|name, _| existing.contains(name.as_str()));
        self.attempts.retain(|name, _| existing.contains(name.as_str()));
    }

    fn add(&mut self, node: String) {
        self.forget(&node);
        self.names.insert(node);
    }

    fn forget(&mut self, node: &str) {
        self.unanswered.remove(node);
        self.attempts.remove(node);
        self.names.remove(node);
    }

    /// Chooses the nodes to verify in one check: those that were asked least often, and of these
    /// first the ones that count as lost until then.
    fn take_turns<'n>(&mut self, mut nodes: Vec<&'n NodeState>) -> Vec<&'n NodeState> {
        nodes.sort_by_cached_key(|node| (self.attempts.get(&node.name).copied(), !node.was_lost()));
        nodes.truncate(VERIFICATIONS_MAX);
        for node in &nodes {
            let attempts = self.attempts.entry(node.name.clone()).or_default();
            *attempts = attempts.saturating_add(1);
        }
        nodes
    }

    /// Counts a check without an answer. Returns whether there were enough of them.
    fn give_up(&mut self, node: &str) -> bool {
        let count = self.unanswered.entry(node.to_owned()).or_default();
        *count = count.saturating_add(1);
        *count > UNANSWERED_MAX
    }
}

/// The state of all nodes in the watch cache.
fn nodes(leader: &Leader) -> Vec<NodeState> {
    let cache = leader.view.read();
    let state = |node: &Arc<Node>| {
        let name = node.metadata.name.clone()?;
        let conditions = node.conditions().iter();
        let annotations = node.metadata.annotations.as_ref();
        Some(NodeState {
            liveness: cache.liveness(&name),
            is_recorded_lost: node.is_recorded_lost(),
            has_lease: annotations.is_some_and(|a| a.contains_key(ANNOTATION_VOLUMES_DIRECTORY)),
            heartbeat: conditions.filter_map(|c| Some(c.last_heartbeat_time.as_ref()?.0)).max(),
            name,
        })
    };
    cache.list::<Node>(None).filter_map(state).collect()
}

impl LivenessCheck<'_> {
    /// Updates the liveness of all nodes. Probes those that gossip does not see alive, and the
    /// others once after each change of the trusted CAs.
    async fn update_liveness(
        &self,
        nodes: &[NodeState],
        gossip_members: &[GossipMember],
        verified: &mut VerifiedNodes,
    ) {
        verified.update(self.dialer.trust_generation(), nodes);
        let gossip_statuses: BTreeMap<&str, GossipStatus> =
            gossip_members.iter().map(|member| (member.name.as_str(), member.status)).collect();
        let (mut probes, mut unverified) = (JoinSet::new(), Vec::new());
        for node in nodes {
            // Any node can spread false gossip about another, so gossip alone only triggers a
            // probe.
            match gossip_statuses.get(node.name.as_str()) {
                Some(GossipStatus::Alive | GossipStatus::Suspect) => {
                    let is_verified = verified.names.contains(&node.name);
                    if is_verified || !node.was_lost() {
                        self.set_responding(&node.name);
                    }
                    if !is_verified {
                        unverified.push(node);
                    }
                }
                None if self.started_at.elapsed() < UNKNOWN_GRACE => {
                    set_liveness(self.view, &node.name, Liveness::Alive);
                }
                // Failed, left, or missing in gossip. A node that leaves gracefully deletes its
                // Node object. If that still exists, the node did not leave, whatever gossip says.
                _ => {
                    verified.forget(&node.name);
                    probes.spawn(self.probe_node(node).boxed());
                }
            }
        }
        for node in verified.take_turns(unverified) {
            probes.spawn(self.verify_node(&node.name).boxed());
        }
        while let Some(result) = probes.join_next().await {
            match result {
                // A daemon can answer and yet be missing in gossip, for example after
                // `--force-new-cluster`.
                Ok((node, Some(Liveness::Alive))) => {
                    self.set_responding(&node);
                    verified.add(node);
                }
                Ok((node, Some(liveness))) => set_liveness(self.view, &node, liveness),
                Ok((node, None)) => {
                    if verified.give_up(&node) {
                        self.set_responding(&node);
                    }
                }
                // The probe has panicked. The next check repeats it.
                Err(_) => {}
            }
        }
    }

    /// Updates the liveness of a node whose daemon responds: it is alive if its agent reports, too.
    fn set_responding(&self, node: &str) {
        let is_silent = self.heartbeats.is_silent(node, Instant::now());
        let liveness = if is_silent { Liveness::AgentSilent } else { Liveness::Alive };
        set_liveness(self.view, node, liveness);
    }

    /// Checks the certificate of a node that gossip sees alive. Returns the node's name, and that
    /// it is alive, or lost if a former CA has signed its certificate: then it cannot talk to the
    /// managers any more. `None` if it did not answer; the next check asks again.
    fn verify_node(&self, name: &str) -> impl Future<Output = (String, Option<Liveness>)> + use<> {
        let dialer = self.dialer.clone();
        let (name, cluster) = (name.to_owned(), self.cluster.to_owned());
        let check_timeout = 2 * self.probe_timeout;
        async move {
            let check = timeout(check_timeout, dialer.has_other_ca(&name, &cluster));
            let is_locked_out = check.await.ok().and_then(Result::ok);
            let liveness = is_locked_out.map(|is_locked_out| match is_locked_out {
                true => Liveness::Lost,
                false => Liveness::Alive,
            });
            (name, liveness)
        }
    }

    /// Probes a node. Returns its name and what the probe has found.
    fn probe_node(
        &self,
        node: &NodeState,
    ) -> impl Future<Output = (String, Option<Liveness>)> + use<> {
        let (dialer, name) = (self.prober.clone(), node.name.clone());
        let was_down = node.liveness == Some(Liveness::DaemonDown);
        let connect_timeout = if was_down { LONG_PROBE_TIMEOUT } else { self.probe_timeout };
        let was_lost = node.was_lost();
        async move {
            let liveness = probe(&dialer, &name, connect_timeout).await.unwrap_or(Liveness::Lost);
            // A lost node whose machine answers again, but not its daemon, has rebooted. Its
            // containers are still gone.
            let has_rebooted = was_lost && liveness == Liveness::DaemonDown;
            (name, Some(if has_rebooted { Liveness::Lost } else { liveness }))
        }
    }
}

/// Probes the API of a node. `None` if the dialer knows no address of it.
pub async fn probe(dialer: &NodeDialer, node: &str, connect_timeout: Duration) -> Option<Liveness> {
    Some(match dialer.probe(node, connect_timeout).await? {
        Reachability::Answers => Liveness::Alive,
        Reachability::DaemonDown => Liveness::DaemonDown,
        Reachability::Gone => Liveness::Lost,
    })
}

/// Updates a node's liveness in the watch cache, and logs a failure once.
fn set_liveness(view: &View, node: &str, liveness: Liveness) {
    // Nearly always. Taking the write lock would delay all others.
    if view.read().liveness(node) == Some(liveness) {
        return;
    }
    view.change(|cache| {
        match liveness {
            Liveness::Alive => {}
            Liveness::AgentSilent => tracing::warn!(node, "the node's agent does not report"),
            Liveness::DaemonDown => tracing::warn!(node, "the node's daemon is down"),
            Liveness::Lost => tracing::warn!(node, "the node is lost"),
        }
        cache.set_liveness(node, liveness)
    });
}

/// The last heartbeat of each node, and when this manager first saw it. The heartbeat itself has
/// the time of the node's clock, which may be wrong.
#[derive(Default)]
struct Heartbeats(BTreeMap<String, (Option<Timestamp>, Instant)>);

impl Heartbeats {
    fn update(&mut self, nodes: &[NodeState], now: Instant) {
        let mut updated = BTreeMap::new();
        for node in nodes {
            // After an outage of its daemon, a node has the full time again to send a heartbeat.
            let is_down = matches!(node.liveness, Some(Liveness::DaemonDown | Liveness::Lost));
            let first_seen = match self.0.get(&node.name) {
                Some((heartbeat, first_seen)) if *heartbeat == node.heartbeat && !is_down => {
                    *first_seen
                }
                _ => now,
            };
            updated.insert(node.name.clone(), (node.heartbeat, first_seen));
        }
        self.0 = updated;
    }

    fn is_silent(&self, node: &str, now: Instant) -> bool {
        self.0
            .get(node)
            .is_some_and(|(_, first_seen)| now.duration_since(*first_seen) > SILENT_AFTER)
    }
}

#[cfg(test)]
mod tests;
