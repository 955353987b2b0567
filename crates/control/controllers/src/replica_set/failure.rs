//! The condition `ReplicaFailure` of a ReplicaSet or ReplicationController: why its pods cannot be
//! created or deleted, for example for lack of quota. The Deployment of a ReplicaSet shows it, too.

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{
    ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::{Cache, Key};
use pontoon_model::conditions::ConditionStatus;

use crate::edit;
use crate::plan::{Plan, PlanAction};

/// The type of the condition.
pub(crate) const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Whether the ReplicaSet or ReplicationController with this key has the condition.
pub(super) fn is_reported(key: &Key, cache: &Cache) -> bool {
    let status = cache.entry(key).and_then(|entry| match entry.get::<ReplicaSet>() {
        Some(rs) => rs.status.clone(),
        None => entry.get::<ReplicationController>()?.status.as_ref().map(as_of_replica_set),
    });
    status.is_some_and(|status| find(&status).is_some())
}

/// Sets the condition after a failure that this Event reports, see [`Plan::failure`]. `None` if the
/// key is of another kind, or the condition has this reason already: each attempt has another
/// message, and would be another write.
pub fn report_replica_failure(
    now: Timestamp,
    key: &Key,
    cache: &Cache,
    event: &PlanAction,
) -> Option<PlanAction> {
    let PlanAction::Event { reason, message, .. } = event else { return None };
    let entry = cache.entry(key)?;
    let (meta, old_status) = if let Some(rs) = entry.get::<ReplicaSet>() {
        (&rs.metadata, rs.status.clone())
    } else {
        let rc = entry.get::<ReplicationController>()?;
        (&rc.metadata, rc.status.as_ref().map(as_of_replica_set))
    };
    let mut status = old_status.clone().unwrap_or_default();
    if find(&status).is_some_and(|current| current.reason.as_deref() == Some(*reason)) {
        return None;
    }
    remove(&mut status);
    status.conditions.get_or_insert_default().push(ReplicaSetCondition {
        type_: Some(REPLICA_FAILURE.to_owned()),
        status: Some(ConditionStatus::True.to_string()),
        reason: Some((*reason).to_owned()),
        message: Some(message.clone()),
        last_transition_time: Some(Time(now)),
    });
    edit::status_patch(key, meta, old_status.as_ref(), &status)
}

/// Converts the status of a ReplicationController to that of a ReplicaSet, which has the same
/// fields.
pub(crate) fn as_of_replica_set(status: &ReplicationControllerStatus) -> ReplicaSetStatus {
    let conditions = status.conditions.as_ref().map(|conditions| {
        let condition = |c: &ReplicationControllerCondition| ReplicaSetCondition {
            type_: Some(c.type_.clone()),
            status: Some(c.status.clone()),
            reason: c.reason.clone(),
            message: c.message.clone(),
            last_transition_time: c.last_transition_time.clone(),
        };
        conditions.iter().map(condition).collect()
    });
    ReplicaSetStatus {
        replicas: status.replicas,
        fully_labeled_replicas: status.fully_labeled_replicas,
        ready_replicas: status.ready_replicas,
        available_replicas: status.available_replicas,
        terminating_replicas: None,
        observed_generation: status.observed_generation,
        conditions,
    }
}

/// The condition of this ReplicaSet.
pub(crate) fn of(rs: &ReplicaSet) -> Option<&ReplicaSetCondition> {
    find(rs.status.as_ref()?)
}

fn find(status: &ReplicaSetStatus) -> Option<&ReplicaSetCondition> {
    status.conditions.iter().flatten().find(|c| is_failure(c))
}

/// Removes the condition if the plan creates and deletes no pods: then all is as it should be.
pub(super) fn remove_if_solved(plan: &Plan, status: &mut ReplicaSetStatus) {
    let changes_pods = |action: &PlanAction| {
        matches!(action, PlanAction::Create { .. } | PlanAction::Delete { .. })
    };
    if !plan.actions.iter().any(changes_pods) {
        remove(status);
    }
}

fn remove(status: &mut ReplicaSetStatus) {
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|c| !is_failure(c));
    }
    status.conditions.take_if(|conditions| conditions.is_empty());
}

fn is_failure(condition: &ReplicaSetCondition) -> bool {
    condition.type_.as_deref() == Some(REPLICA_FAILURE)
}
