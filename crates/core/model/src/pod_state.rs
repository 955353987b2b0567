//! The state of a pod: its phase, conditions, node and address.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use serde_json::Value;

use crate::api_enum::api_enum;
use crate::conditions::{self, ConditionExt};
use crate::names::{ANNOTATION_RESTART, CONDITION_NODE_RESPONDING};

/// The reason of a pod's Ready condition that was set to False because of its node.
pub const NODE_NOT_READY: &str = "NodeNotReady";
/// Its reason if a container isn't ready.
pub const CONTAINERS_NOT_READY: &str = "ContainersNotReady";

api_enum! {
    /// Where a pod is in its life. A pod without a phase is pending.
    PodPhase {
        Pending = "Pending",
        Running = "Running",
        Succeeded = "Succeeded",
        Failed = "Failed",
        /// Also stands for any text that is not a phase. No node reports it.
        Unknown = "Unknown",
    }
}

impl PodPhase {
    pub const ALL: [Self; 5] =
        [Self::Pending, Self::Running, Self::Succeeded, Self::Failed, Self::Unknown];

    /// Reads the value of `status.phase`.
    pub fn parse(text: &str) -> Self {
        Self::ALL.into_iter().find(|phase| phase.as_str() == text).unwrap_or(Self::Unknown)
    }

    pub fn of(status: &PodStatus) -> Self {
        status.phase.as_deref().map_or(Self::Pending, Self::parse)
    }

    /// The phase of a pod that is JSON.
    pub fn of_json(pod: &Value) -> Self {
        pod["status"]["phase"].as_str().map_or(Self::Pending, Self::parse)
    }

    /// Whether all containers have terminated, and none will run again.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

api_enum! {
    /// The conditions that Kubernetes defines for pods. Readiness gates add others.
    PodConditionType {
        Scheduled = "PodScheduled",
        /// The pod's volumes and network are set up.
        ReadyToStartContainers = "PodReadyToStartContainers",
        Initialized = "Initialized",
        ContainersReady = "ContainersReady",
        Ready = "Ready",
        /// The pod is removed for a reason other than its own.
        DisruptionTarget = "DisruptionTarget",
    }
}

/// Questions about the state of a pod. Deletion is independent of the phase and of readiness: a
/// terminating pod can still be running and ready.
pub trait PodExt {
    fn phase(&self) -> PodPhase;

    fn conditions(&self) -> &[PodCondition];

    /// The name of the node that the pod is bound to.
    fn node_name(&self) -> Option<&str>;

    /// The IP address of the pod.
    fn address(&self) -> Option<&str>;

    /// The highest restart count of the pod's containers.
    fn restarts(&self) -> i32;

    /// Whether the pod was deleted, but still exists: its node has to stop it first.
    fn is_terminating(&self) -> bool;

    /// Whether containers of the pod may still run. A terminating pod with a grace period of 0 has
    /// none: its node has stopped them, or was lost.
    fn may_run(&self) -> bool;

    /// Whether the pod has ended, and its Swarm restart policy says that no other pod follows. A
    /// pod that its node has evicted is replaced all the same.
    fn has_ended_for_good(&self) -> bool;

    /// Whether a container runs, and only its own containers keep the pod from being ready: they
    /// are starting or unhealthy.
    fn is_running_unready(&self) -> bool;

    /// Whether all containers of the pod have terminated, and none will run again.
    fn is_finished(&self) -> bool {
        self.phase().is_finished()
    }

    /// Whether the pod counts as a replica of its workload.
    fn is_active(&self) -> bool {
        !self.is_finished() && !self.is_terminating()
    }

    /// Whether the pod counts as a replica of its workload, or has done its work.
    fn keeps_its_place(&self) -> bool {
        self.is_active() || self.has_ended_for_good()
    }

    fn condition(&self, type_: impl AsRef<str>) -> Option<&PodCondition> {
        conditions::find(self.conditions(), type_)
    }

    fn has_true_condition(&self, type_: impl AsRef<str>) -> bool {
        conditions::is_true(self.conditions(), type_)
    }

    /// The condition that says whether the pod is ready. Use this instead of `Ready`, which stays
    /// true during the [grace period](crate::node_state) of a node that does not respond.
    fn ready_condition(&self) -> Option<&PodCondition> {
        let verdict = self.condition(CONDITION_NODE_RESPONDING).filter(|it| !it.is_true());
        verdict.or_else(|| self.condition(PodConditionType::Ready))
    }

    fn is_ready(&self) -> bool {
        self.ready_condition().is_some_and(ConditionExt::is_true)
    }

    /// When the pod became ready; `None` if it is not ready.
    fn ready_since(&self) -> Option<Timestamp> {
        self.ready_condition().filter(|ready| ready.is_true())?.since()
    }
}

impl PodExt for Pod {
    fn phase(&self) -> PodPhase {
        self.status.as_ref().map_or(PodPhase::Pending, PodPhase::of)
    }

    fn conditions(&self) -> &[PodCondition] {
        self.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
    }

    fn node_name(&self) -> Option<&str> {
        self.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
    }

    fn address(&self) -> Option<&str> {
        self.status.as_ref()?.pod_ip.as_deref().filter(|ip| !ip.is_empty())
    }

    fn restarts(&self) -> i32 {
        let containers = self.status.iter().flat_map(|s| s.container_statuses.iter().flatten());
        containers.map(|container| container.restart_count).max().unwrap_or(0)
    }

    fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    fn may_run(&self) -> bool {
        let is_gone =
            self.is_terminating() && self.metadata.deletion_grace_period_seconds == Some(0);
        !self.is_finished() && !is_gone
    }

    fn has_ended_for_good(&self) -> bool {
        let annotations = self.metadata.annotations.as_ref();
        let has_policy = annotations.is_some_and(|all| all.contains_key(ANNOTATION_RESTART));
        let reason = self.status.as_ref().and_then(|status| status.reason.as_deref());
        has_policy && self.is_finished() && !self.is_terminating() && reason != Some("Evicted")
    }

    fn is_running_unready(&self) -> bool {
        let containers = self.status.iter().flat_map(|s| s.container_statuses.iter().flatten());
        let mut states = containers.filter_map(|container| container.state.as_ref());
        self.ready_condition()
            .is_some_and(|it| it.is_false() && it.reason() == CONTAINERS_NOT_READY)
            && states.any(|state| state.running.is_some())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn typed_pods_and_json_agree_on_the_phase() {
        for (status, phase, is_finished) in [
            (json!(null), PodPhase::Pending, false),
            (json!({}), PodPhase::Pending, false),
            (json!({"phase": "Running"}), PodPhase::Running, false),
            (json!({"phase": "Succeeded"}), PodPhase::Succeeded, true),
            (json!({"phase": "Failed"}), PodPhase::Failed, true),
            (json!({"phase": "failed"}), PodPhase::Unknown, false),
        ] {
            let json = json!({"metadata": {}, "status": status});
            assert_eq!(PodPhase::of_json(&json), phase, "{json}");

            let pod: Pod = serde_json::from_value(json).unwrap();
            assert_eq!((pod.phase(), pod.is_finished()), (phase, is_finished));
        }
    }

    #[test]
    fn a_terminating_pod_is_ready_and_may_run_but_is_no_replica() {
        let state = |grace_seconds: i64| {
            let pod = json!({
                "metadata": {
                    "deletionTimestamp": "2026-01-01T00:00:00Z",
                    "deletionGracePeriodSeconds": grace_seconds,
                },
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
            });
            let pod: Pod = serde_json::from_value(pod).unwrap();
            [pod.is_ready(), pod.may_run(), pod.is_active()]
        };
        assert_eq!([state(30), state(0)], [[true, true, false], [true, false, false]]);
    }
}
