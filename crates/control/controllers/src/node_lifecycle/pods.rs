//! The readiness of the pods of a node that does not respond, or that responds again.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::{Cache, Key};
use pontoon_model::conditions::{self, ConditionExt, ConditionStatus};
use pontoon_model::names::CONDITION_NODE_RESPONDING;
use pontoon_model::pod_state::{NODE_NOT_READY, PodConditionType, PodExt};

use crate::plan::{EventType, Plan};
use crate::{edit, failover, fencing, volumes};

/// What the state of its node means for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeHealth {
    /// The pod can be ready.
    Serving,
    /// The pod is not ready, but its `Ready` condition must not say so yet.
    InGracePeriod,
    /// The pod is not ready.
    Down,
}

/// Sets whether a pod of the node can be ready. If the pod must not be replaced yet, its condition
/// says why, and so does an Event once the grace period is over.
pub(crate) fn update_pod(
    plan: &mut Plan,
    now: Timestamp,
    cache: &Cache,
    pod: &Pod,
    health: NodeHealth,
) {
    let message = if health == NodeHealth::Serving {
        None
    } else {
        let reasons = [
            volumes::where_volumes_are(cache, pod),
            fencing::why_it_waits(cache, pod),
            failover::why_it_waits(cache, pod),
        ];
        reasons.into_iter().flatten().reduce(|all, reason| format!("{all} {reason}"))
    };
    let desired = match health {
        NodeHealth::Serving => without_marks(now, pod),
        NodeHealth::InGracePeriod => pod.ready_condition().and_then(|current| {
            with_mark(now, pod, current, CONDITION_NODE_RESPONDING, message.as_deref())
        }),
        NodeHealth::Down => pod.condition(PodConditionType::Ready).and_then(|current| {
            with_mark(now, pod, current, PodConditionType::Ready.as_str(), message.as_deref())
        }),
    };
    let Some(desired) = desired else { return };

    let mut status = pod.status.clone().unwrap_or_default();
    status.conditions = Some(desired);
    let key = Key::of_pod(pod);
    let Some(patch) = edit::status_patch(&key, &pod.metadata, pod.status.as_ref(), &status) else {
        return;
    };
    plan.push(patch);
    if let Some(message) = message.filter(|_| health == NodeHealth::Down) {
        let regarding = edit::object_reference(cache, &key);
        plan.event(&regarding, EventType::Warning, NODE_NOT_READY, message);
    }
}

/// Whether this controller has marked the pod as not ready, and not the pod's node.
pub(crate) fn was_marked_not_ready(pod: &Pod) -> bool {
    pod.ready_condition().is_some_and(is_mark)
}

fn is_mark(condition: &PodCondition) -> bool {
    condition.is_false() && condition.reason() == NODE_NOT_READY
}

/// The pod's conditions, with the one of this type set to False. `None` if the `current` condition
/// says enough.
fn with_mark(
    now: Timestamp,
    pod: &Pod,
    current: &PodCondition,
    type_: &str,
    message: Option<&str>,
) -> Option<Vec<PodCondition>> {
    // A pod that was not ready, as during a shutdown, says why it waits, too.
    let lacks_message = message.is_some() && !is_mark(current);
    if pod.is_finished() || !(current.is_true() || lacks_message) {
        return None;
    }

    let mark = PodCondition {
        type_: type_.to_owned(),
        status: ConditionStatus::False.to_string(),
        reason: Some(NODE_NOT_READY.to_owned()),
        message: message.map(str::to_owned),
        last_transition_time: Some(Time(now)),
        ..current.clone()
    };
    let mut all = pod.conditions().to_vec();
    conditions::replace(&mut all, mark);
    Some(all)
}

/// The conditions of a pod whose node has returned: it is ready again if its containers still run.
/// `None` if it has no marks.
fn without_marks(now: Timestamp, pod: &Pod) -> Option<Vec<PodCondition>> {
    if !was_marked_not_ready(pod) {
        return None;
    }

    let mut all = pod.conditions().to_vec();
    all.retain(|condition| !condition.is(CONDITION_NODE_RESPONDING));
    let can_be_ready =
        !pod.is_finished() && pod.has_true_condition(PodConditionType::ContainersReady);
    for condition in all.iter_mut().filter(|it| it.is(PodConditionType::Ready)) {
        if can_be_ready && is_mark(condition) {
            condition.status = ConditionStatus::True.to_string();
            (condition.reason, condition.message) = (None, None);
            condition.last_transition_time = Some(Time(now));
        }
    }
    Some(all)
}
