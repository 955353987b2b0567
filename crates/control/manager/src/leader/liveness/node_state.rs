//! What the leader knows of a node before it checks the node.

use std::collections::HashMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use pontoon_cache::Liveness;
use pontoon_model::names::ANNOTATION_VOLUMES_DIRECTORY;
use pontoon_model::node_state::NodeExt;
use tokio::time::Instant;

/// An agent counts as silent after this long without a new heartbeat. One is stored every minute.
const SILENT_AFTER: Duration = Duration::from_secs(90);
/// The certificate of a running node is valid for at least this long.
const CERTIFICATE_LEFT_MIN: SignedDuration = SignedDuration::from_hours(30 * 24);

/// A node's state before the check.
#[derive(Default)]
pub(crate) struct NodeState {
    pub name: String,
    pub uid: Option<String>,
    /// The result of the last check; `None` before the first one.
    pub liveness: Option<Liveness>,
    /// Whether the Node object says that the node is lost. An earlier leader may have found that.
    pub is_recorded_lost: bool,
    /// The last heartbeat, by the node's clock.
    pub heartbeat: Option<Timestamp>,
    /// Whether the node has a lease on pods that must not run on two nodes. A Node that a user
    /// has created, or that a release without volumes has stored, has none.
    pub has_lease: bool,
}

impl NodeState {
    pub(super) fn of(node: &Node, liveness: impl Fn(&str) -> Option<Liveness>) -> Option<Self> {
        let name = node.metadata.name.clone()?;
        let conditions = node.conditions().iter();
        let annotations = node.metadata.annotations.as_ref();
        Some(Self {
            uid: node.metadata.uid.clone(),
            liveness: liveness(&name),
            is_recorded_lost: node.is_recorded_lost(),
            has_lease: annotations.is_some_and(|a| a.contains_key(ANNOTATION_VOLUMES_DIRECTORY)),
            heartbeat: conditions.filter_map(|c| Some(c.last_heartbeat_time.as_ref()?.0)).max(),
            name,
        })
    }

    /// Whether the node was lost at the last check, by this leader or an earlier one.
    pub(super) fn was_lost(&self) -> bool {
        self.liveness == Some(Liveness::Lost) || self.is_recorded_lost
    }
}

/// The last heartbeat of each node, and when this manager first saw it. The heartbeat itself has
/// the time of the node's clock, which may be wrong.
#[derive(Default)]
pub(super) struct Heartbeats(HashMap<String, (Option<Timestamp>, Instant)>);

impl Heartbeats {
    pub(super) fn update(&mut self, nodes: &[NodeState], now: Instant) {
        let mut updated = HashMap::with_capacity(nodes.len());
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

    /// Whether the node's certificate may have expired since its last report. Gossip works without
    /// a certificate, so it doesn't show that such a node can run pods.
    pub(super) fn may_have_expired(&self, node: &str) -> bool {
        let heartbeat = self.0.get(node).and_then(|(heartbeat, _)| *heartbeat);
        heartbeat.is_some_and(|at| Timestamp::now().duration_since(at) > CERTIFICATE_LEFT_MIN)
    }

    pub(super) fn is_silent(&self, node: &str, now: Instant) -> bool {
        self.0
            .get(node)
            .is_some_and(|(_, first_seen)| now.duration_since(*first_seen) > SILENT_AFTER)
    }
}
