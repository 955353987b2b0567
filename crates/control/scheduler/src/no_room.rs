//! Which of a pod's requests the nodes have no room for.
//!
//! The message of the condition `PodScheduled` is kube-scheduler's text, and is meant for people.
//! For programs, the leader writes this value as a second condition in the same patch. A pod has
//! that condition only while CPU or memory is lacking, and its binding removes it.

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::CONDITION_NO_ROOM;
use pontoon_model::pod_state::PodExt;

/// The resources for whose lack some node has rejected a pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NoRoom {
    pub cpu: bool,
    pub memory: bool,
}

impl NoRoom {
    const REASONS: [(Self, &str); 3] = [
        (Self { cpu: true, memory: false }, "InsufficientCPU"),
        (Self { cpu: false, memory: true }, "InsufficientMemory"),
        (Self { cpu: true, memory: true }, "InsufficientResources"),
    ];

    /// What the pod's status records.
    pub fn of(pod: &Pod) -> Self {
        let condition = pod.condition(CONDITION_NO_ROOM).filter(|condition| condition.is_true());
        let reason = condition.map(ConditionExt::reason);
        let found = Self::REASONS.into_iter().find(|(_, known)| Some(*known) == reason);
        found.map(|(no_room, _)| no_room).unwrap_or_default()
    }

    /// The reason of the condition; `None` if neither resource is lacking.
    pub fn reason(self) -> Option<&'static str> {
        Self::REASONS.into_iter().find_map(|(no_room, reason)| (no_room == self).then_some(reason))
    }
}
