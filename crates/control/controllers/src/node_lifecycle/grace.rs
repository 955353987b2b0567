//! The grace period of a node that does not respond (decision 65). Operators fail over as soon as
//! a Node or a pod is not `Ready`, because Kubernetes has already waited 50 seconds by then.
//!
//! The period counts from the time in the node's verdict, so a new leader continues it.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod};
use pontoon_cache::{Cache, time};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::node_state::{AGENT_SILENT, NodeConditionType, NodeExt};
use pontoon_model::settings::{FAILOVER_DELAY, NODE_MONITOR_GRACE_PERIOD};

use crate::{failover, fencing};

/// What is left of a grace period.
pub(super) struct GracePeriod {
    /// For the node and all its pods: the rest of `failover-delay`.
    delay_left: SignedDuration,
    /// For the node and the pods that stay there.
    left: SignedDuration,
}

impl GracePeriod {
    /// `None` if the node gets no grace period, or if that is over.
    pub(super) fn of(
        now: Timestamp,
        cache: &Cache,
        node: &Node,
        verdict: &NodeCondition,
    ) -> Option<Self> {
        let name = node.metadata.name.as_deref()?;
        // A node that has never reported was never ready.
        node.condition(NodeConditionType::Ready)?;
        if node.is_outage_published() || fencing::is_out_of_service(cache, name) {
            return None;
        }

        let elapsed = time::age(verdict.since()?, now);
        let rest_of = |seconds: i64| SignedDuration::from_secs(seconds) - elapsed;
        let delay_left = rest_of(cache.setting(FAILOVER_DELAY));
        // An agent only counts as silent after more time than Kubernetes would give it.
        let has_staying_pods = verdict.reason() != AGENT_SILENT
            && cache.pods_on(name).any(|pod| failover::needs_grace_period(cache, pod));
        let left = if has_staying_pods {
            delay_left.max(rest_of(cache.setting(NODE_MONITOR_GRACE_PERIOD)))
        } else {
            delay_left
        };
        left.is_positive().then_some(Self { delay_left, left })
    }

    /// Whether the pod's `Ready` condition stays as it is.
    pub(super) fn covers(&self, cache: &Cache, pod: &Pod) -> bool {
        self.delay_left.is_positive() || failover::needs_grace_period(cache, pod)
    }

    /// The time until the period ends for some or all of the pods.
    pub(super) fn next_change(&self) -> Duration {
        let next = if self.delay_left.is_positive() { self.delay_left } else { self.left };
        next.unsigned_abs()
    }
}
