//! Node health. When gossip reports a node as failed, the leader probes the node's API to confirm
//! it. If gossip sees a node alive, but its agent sends no heartbeats, it counts as silent. A node
//! that was locked out by a rotation of the certificate authority (CA) counts as lost.

mod gossip_news;
mod node_state;
mod verified;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use k8s_openapi::api::core::v1::Node;
use pontoon_cache::Liveness;
use pontoon_cluster::dialer::{AddressSource, NodeDialer, PROBE_TIMEOUT, Reachability};
use pontoon_gossip::GossipStatus;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use super::pod_leases::PodLeases;
use crate::view::View;
use gossip_news::GossipNews;
use node_state::Heartbeats;
pub(super) use node_state::NodeState;
use verified::VerifiedNodes;

/// How often all nodes are checked, even without a change in gossip.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of connecting while only the daemon is known to be down. That explains why gossip
/// hears nothing, so the probe alone decides whether the machine is still there. This timeout
/// covers one TCP retransmission, which takes a second: a single lost packet must not cost the node
/// its pods.
pub const LONG_PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// After a start, nodes that gossip has not mentioned yet count as alive for this long.
pub const UNKNOWN_GRACE: Duration = Duration::from_secs(10);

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
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut gossip = GossipNews::default();
    loop {
        let checks_all = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = tick.tick() => true,
            changed = leader.gossip_members.changed() => match changed {
                Ok(()) => false,
                Err(_) => return,
            },
        };

        let members = leader.gossip_members.borrow_and_update().clone();
        let changed = gossip.update(&members);
        let nodes = nodes(&leader.view, (!checks_all).then_some(&changed));
        if checks_all {
            heartbeats.update(&nodes, Instant::now());
            pod_leases.update(&nodes, &leader.view, Instant::now());
            verified.forget_removed(&nodes);
        }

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
            () = check.update_liveness(&nodes, &gossip, &mut verified) => {}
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

/// What a probe has found.
struct Finding {
    node: String,
    /// Of the Node object when the probe began.
    uid: Option<String>,
    liveness: Option<Liveness>,
}

fn finding(
    node: &NodeState,
    probe: impl Future<Output = Option<Liveness>> + Send + 'static,
) -> BoxFuture<'static, Finding> {
    let (node, uid) = (node.name.clone(), node.uid.clone());
    probe.map(|liveness| Finding { node, uid, liveness }).boxed()
}

/// The state of the nodes with these names in the watch cache; `None`: of all.
fn nodes(view: &View, names: Option<&BTreeSet<String>>) -> Vec<NodeState> {
    let cache = view.read();
    let state = |node: &Arc<Node>| NodeState::of(node, |name| cache.liveness(name));
    match names {
        Some(names) => names.iter().filter_map(|name| state(cache.node(name)?)).collect(),
        None => cache.list::<Node>(None).filter_map(state).collect(),
    }
}

impl LivenessCheck<'_> {
    /// Updates the liveness of these nodes. Probes those that gossip does not see alive, and the
    /// others once after each change of the trusted CAs.
    async fn update_liveness(
        &self,
        nodes: &[NodeState],
        gossip: &GossipNews,
        verified: &mut VerifiedNodes,
    ) {
        verified.follow_trust(self.dialer.trust_generation());
        let (mut probes, mut unverified, mut lost) = (JoinSet::new(), Vec::new(), Vec::new());
        for node in nodes {
            let is_lost = node.liveness == Some(Liveness::Lost);
            let is_verified = verified.names.contains(&node.name);
            // Any node can spread false gossip about another, so gossip alone only triggers a
            // probe.
            match gossip.status(&node.name) {
                Some(GossipStatus::Alive | GossipStatus::Suspect) => {
                    if is_verified || !node.was_lost() {
                        self.set_responding(&node.name);
                    }
                    if !is_verified {
                        unverified.push(node);
                    }
                }
                None if self.started_at.elapsed() < UNKNOWN_GRACE
                    && !(node.was_lost() && self.heartbeats.may_have_expired(&node.name)) =>
                {
                    set_liveness(self.view, &node.name, Liveness::Alive);
                }
                // Failed, left, or missing in gossip. A node that leaves gracefully deletes its
                // Node object. If that still exists, the node did not leave, whatever gossip says.
                _ => {
                    verified.forget(&node.name);
                    if is_lost {
                        lost.push(node);
                    } else {
                        probes.spawn(finding(node, self.probe_node(node)));
                    }
                }
            }
        }

        for node in verified.take_turns_of_lost(lost) {
            probes.spawn(finding(node, self.probe_node(node)));
        }
        for node in verified.take_turns(unverified) {
            probes.spawn(finding(node, self.verify_node(&node.name)));
        }
        self.record_results(probes, verified).await;
    }

    async fn record_results(&self, mut probes: JoinSet<Finding>, verified: &mut VerifiedNodes) {
        while let Some(result) = probes.join_next().await {
            // The next check repeats a probe that has panicked.
            let Ok(Finding { node, uid, liveness }) = result else { continue };
            if self.view.read().node(&node).is_some_and(|current| current.metadata.uid != uid) {
                // Another node has taken the name meanwhile.
                continue;
            }

            match liveness {
                // A daemon can answer and yet be missing in gossip, for example after
                // `--force-new-cluster`.
                Some(Liveness::Alive) => {
                    self.set_responding(&node);
                    verified.add(node);
                }
                Some(liveness) => set_liveness(self.view, &node, liveness),
                None => {
                    if verified.give_up(&node) && !self.heartbeats.may_have_expired(&node) {
                        self.set_responding(&node);
                    }
                }
            }
        }
    }

    /// Updates the liveness of a node whose daemon responds: it is alive if its agent reports, too.
    fn set_responding(&self, node: &str) {
        let is_silent = self.heartbeats.is_silent(node, Instant::now());
        let liveness = if is_silent { Liveness::AgentSilent } else { Liveness::Alive };
        set_liveness(self.view, node, liveness);
    }

    /// Checks the certificate of a node that gossip sees alive. The node is alive, or lost if a
    /// former CA has signed its certificate: then it cannot talk to the managers any more. `None`
    /// if it did not answer; the next check asks again.
    fn verify_node(&self, name: &str) -> impl Future<Output = Option<Liveness>> + use<> {
        let dialer = self.dialer.clone();
        let (name, cluster) = (name.to_owned(), self.cluster.to_owned());
        let check_timeout = 2 * self.probe_timeout;
        async move {
            let check = timeout(check_timeout, dialer.has_other_ca(&name, &cluster));
            let is_locked_out = check.await.ok().and_then(Result::ok);
            is_locked_out.map(|is_locked_out| match is_locked_out {
                true => Liveness::Lost,
                false => Liveness::Alive,
            })
        }
    }

    /// Probes a node that gossip does not see alive.
    fn probe_node(&self, node: &NodeState) -> impl Future<Output = Option<Liveness>> + use<> {
        let (dialer, name) = (self.prober.clone(), node.name.clone());
        let was_down = node.liveness == Some(Liveness::DaemonDown);
        let connect_timeout = if was_down { LONG_PROBE_TIMEOUT } else { self.probe_timeout };
        let was_lost = node.was_lost();
        async move {
            let liveness = probe(&dialer, &name, connect_timeout).await.unwrap_or(Liveness::Lost);
            // A lost node whose machine answers again, but not its daemon, has rebooted. Its
            // containers are still gone.
            let has_rebooted = was_lost && liveness == Liveness::DaemonDown;
            Some(if has_rebooted { Liveness::Lost } else { liveness })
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

#[cfg(test)]
mod tests;
