//! The plans of reconcilers: data that the runtime carries out.

use std::ops::Range;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_cache::Key;
use pontoon_model::resource::{PODS, Resource};
use serde_json::Value;

/// The most actions that run concurrently. Each of them may call webhooks.
pub const MAX_BATCH: usize = 64;

/// The part of an object that a patch changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchedPart {
    /// Everything but the status.
    Whole,
    Status,
    /// The status and annotations, as clients write them. The generation stays.
    StatusAndMetadata,
    /// A namespace's `spec.finalizers`. The namespace is removed once they are empty.
    Finalize,
}

/// The deletion propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// The garbage collector deletes dependents afterwards.
    Background,
    /// Dependents are deleted first.
    Foreground,
    /// Dependents stay without the owner.
    Orphan,
}

/// The type of an Event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    Normal,
    Warning,
}

/// The precondition of a deletion that another object does not exist, such as an owner or the node
/// of the deleted object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Absent {
    pub key: Key,
    /// The uid; `None` if no object with this key may exist.
    pub uid: Option<String>,
}

/// A merge patch of one of several objects, see [`PlanAction::PatchTogether`].
#[derive(Clone, Debug, PartialEq)]
pub struct ObjectPatch {
    pub key: Key,
    pub sub: PatchedPart,
    pub patch: Value,
}

/// A step of a plan.
#[derive(Clone, Debug, PartialEq)]
pub enum PlanAction {
    /// Creates an object. `AlreadyExists` is success: an earlier plan created it.
    Create { resource: &'static Resource, namespace: Option<String>, body: Value },
    /// Replaces an object, at the resourceVersion in the body.
    Update { key: Key, body: Value },
    /// Applies a merge patch (RFC 7386) with `metadata.resourceVersion`. On a conflict the
    /// reconciler runs again.
    Patch { key: Key, sub: PatchedPart, patch: Value },
    /// Applies merge patches as [`PlanAction::Patch`] does, all of them or none, in one
    /// transaction. Each object is of another resource.
    PatchTogether(Vec<ObjectPatch>),
    /// Applies a merge patch as [`PlanAction::Patch`] does, to what clients cannot change in a
    /// PersistentVolume. No webhook is asked: its own volume may be the one that waits.
    Relocate { key: Key, patch: Value },
    /// Applies a merge patch as [`PlanAction::Patch`] does, to a Secret that also gets a token of a
    /// service account. Only the runtime can sign the token.
    IssueToken {
        key: Key,
        /// The Secret's uid.
        uid: String,
        account: Key,
        account_uid: String,
        patch: Value,
    },
    /// Deletes the object with this uid. Succeeds if the object does not exist.
    Delete {
        key: Key,
        uid: String,
        /// `None` is the object's own grace period; `Some(0)` deletes it immediately.
        grace_seconds: Option<i64>,
        /// A policy replaces the one that the object's finalizers ask for; `None` keeps that.
        propagation: Option<Propagation>,
        /// Reads these objects from the store first (linearizable), and deletes nothing if any of
        /// them exists. The cache cannot tell, because informers lag independently: it may have
        /// seen the object, but not yet its owner or node.
        only_if_absent: Vec<Absent>,
    },
    /// Force-deletes the pod or VolumeAttachment with this uid, if its node still has this
    /// resourceVersion: after another report, the node may use it again. The check and the deletion
    /// are one transaction. Succeeds if the object does not exist.
    DeleteFenced { key: Key, uid: String, node: Key, node_version: u64 },
    /// Deletes the pod with this uid, whatever its disruption budget says. Its condition
    /// `DisruptionTarget` gets the reason and the message. Succeeds if the pod does not exist.
    Evict {
        key: Key,
        uid: String,
        /// As in [`PlanAction::Delete`].
        grace_seconds: Option<i64>,
        reason: &'static str,
        message: &'static str,
    },
    /// Counts what the objects of its namespace use of a ResourceQuota, and sets its status.
    CountQuota { key: Key },
    /// Checks in the store that an object does not exist. If the object exists, the cache was
    /// outdated: the plan ends, and the reconciler runs again.
    CheckAbsent(Absent),
    /// Checks in the store that an object has not changed since this resourceVersion. If it has
    /// changed, the plan ends, and the reconciler runs again.
    CheckUnchanged { key: Key, resource_version: u64 },
    /// Loads the rules of a time zone into [`pontoon_cache::Cache::time_zones`]. This changes no
    /// object, so the plan requests another reconciliation.
    LoadTimeZone { name: String },
    /// Deletes all objects in a namespace, also those that the cache has not seen. If
    /// there are any, the plan ends and the reconciler runs again. Events do not count: the cache
    /// never has them.
    DeleteAll { namespace: String },
    /// Checks in the store that a custom kind has no objects, or is not served. If it has some, the
    /// plan ends, and the reconciler runs again.
    CheckNoObjects { group: String, plural: String },
    /// Emits an Event. Equal Events are aggregated.
    Event {
        regarding: Box<ObjectReference>,
        kind: EventType,
        reason: &'static str,
        message: String,
    },
}

impl PlanAction {
    /// Deletes the object with this uid after its own grace period, and its dependents afterwards,
    /// unless its finalizers ask for another policy. A kind that would leave its dependents behind
    /// by default is always deleted in the background.
    pub(crate) fn delete(key: Key, uid: String) -> Self {
        let propagation = key.resource.orphans_by_default.then_some(Propagation::Background);
        Self::delete_with(key, uid, propagation)
    }

    /// Deletes the object with this uid after its own grace period, with this policy.
    pub(crate) fn delete_with(key: Key, uid: String, propagation: Option<Propagation>) -> Self {
        Self::Delete { key, uid, grace_seconds: None, propagation, only_if_absent: Vec::new() }
    }

    /// The reason and the message of the Event that reports a failure of this action; `None` for
    /// actions that write nothing.
    pub fn describe_failure(&self, error: &str) -> Option<(&'static str, String)> {
        let name = |key: &Key| format!("{} {}", key.resource.singular, key.name);
        let (reason, attempt) = match self {
            Self::Create { resource, .. } => {
                ("FailedCreate", format!("creating {}", resource.singular))
            }
            Self::Update { key, .. }
            | Self::Patch { key, .. }
            | Self::Relocate { key, .. }
            | Self::IssueToken { key, .. }
            | Self::CountQuota { key } => ("FailedUpdate", format!("updating {}", name(key))),
            Self::PatchTogether(patches) => {
                let names = Vec::from_iter(patches.iter().map(|patch| name(&patch.key)));
                ("FailedUpdate", format!("updating {}", names.join(" and ")))
            }
            Self::Delete { key, .. } | Self::DeleteFenced { key, .. } | Self::Evict { key, .. } => {
                ("FailedDelete", format!("deleting {}", name(key)))
            }
            Self::DeleteAll { namespace } => {
                ("FailedDelete", format!("deleting the objects in {namespace}"))
            }
            Self::CheckAbsent(_)
            | Self::CheckUnchanged { .. }
            | Self::CheckNoObjects { .. }
            | Self::LoadTimeZone { .. }
            | Self::Event { .. } => return None,
        };
        Some((reason, format!("Error {attempt}: {error}")))
    }

    /// The patch, to be applied together with other patches; `None` for other actions.
    pub(crate) fn into_patch(self) -> Option<ObjectPatch> {
        match self {
            Self::Patch { key, sub, patch } => Some(ObjectPatch { key, sub, patch }),
            _ => None,
        }
    }
}

/// Actions that may run concurrently.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConcurrentGroup {
    CreateAndDelete,
    /// Patches of pods. There can be hundreds, for example if a node is lost. A plan patches each
    /// object once.
    PatchPods,
}

/// The result of a reconciler.
///
/// Actions are carried out in order up to the first failure; then the key is retried with back-off.
/// An Event is skipped if the action before it had nothing to do.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<PlanAction>,
    /// When to reconcile again without a change; zero means at once.
    pub requeue_after: Option<Duration>,
    /// The object whose Events report failures, see [`Plan::failure`].
    pub subject: Option<Box<ObjectReference>>,
    /// The index of a status patch that is carried out even if an action before it fails.
    pub late_status: Option<usize>,
}

impl Plan {
    /// An empty plan.
    pub fn none() -> Self {
        Self::default()
    }

    pub fn is_empty(&self) -> bool {
        self.actions.is_empty()
    }

    pub(crate) fn push(&mut self, action: PlanAction) {
        self.actions.push(action);
    }

    /// Adds the patch of a workload's status. If the workload has pods, the patch comes first: pods
    /// that cannot be created, for example for lack of quota, must not delay it. Otherwise it comes
    /// last, so that the first pods do not wait for it.
    pub(crate) fn report_status(&mut self, patch: Option<PlanAction>, has_pods: bool) {
        let index = if has_pods { 0 } else { self.actions.len() };
        if let Some(patch) = patch {
            self.actions.insert(index, patch);
            self.late_status = (!has_pods).then_some(index);
        }
    }

    /// Requeues the key after this time, or earlier if that was requested before.
    pub(crate) fn requeue_in(&mut self, after: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(after, |earlier| earlier.min(after)));
    }

    pub(crate) fn event(
        &mut self,
        regarding: &ObjectReference,
        kind: EventType,
        reason: &'static str,
        message: String,
    ) {
        let regarding = Box::new(regarding.clone());
        self.push(PlanAction::Event { regarding, kind, reason, message });
    }

    /// The indexes of the actions that may run concurrently. An Event is in the batch of the action
    /// before it.
    ///
    /// Batches of the same group begin with one action and double in size (slow start), so that a
    /// creation that must fail is not tried hundreds of times. They stop growing at
    /// `MAX_BATCH`. Any other action is a batch of its own.
    pub fn batches(&self) -> Vec<Range<usize>> {
        let mut batches = Vec::new();
        let (mut start, mut max_actions, mut last_group) = (0, 1, None);
        while start < self.actions.len() {
            let group = self.group(start);
            let continues = group.is_some() && group == last_group;
            max_actions = if continues { MAX_BATCH.min(max_actions * 2) } else { 1 };
            let mut end = self.skip_events(start + 1);
            let mut actions = 1;
            while actions < max_actions && end < self.actions.len() && self.group(end) == group {
                actions += 1;
                end = self.skip_events(end + 1);
            }
            batches.push(start..end);
            (start, last_group) = (end, group);
        }
        batches
    }

    /// The most actions that run at once, without Events.
    #[must_use]
    pub fn concurrency(&self) -> usize {
        let is_write = |action: &&PlanAction| !matches!(action, PlanAction::Event { .. });
        let writes = |batch: Range<usize>| self.actions[batch].iter().filter(is_write).count();
        self.batches().into_iter().map(writes).max().unwrap_or(0)
    }

    /// The group of actions that may run concurrently with the action at `index`.
    fn group(&self, index: usize) -> Option<ConcurrentGroup> {
        match &self.actions[index] {
            PlanAction::Create { .. } | PlanAction::Delete { .. } | PlanAction::Evict { .. } => {
                Some(ConcurrentGroup::CreateAndDelete)
            }
            PlanAction::Patch { key, .. } if key.is(PODS) => Some(ConcurrentGroup::PatchPods),
            _ => None,
        }
    }

    /// The index of the first action from `index` on that is not an Event.
    fn skip_events(&self, mut index: usize) -> usize {
        while matches!(self.actions.get(index), Some(PlanAction::Event { .. })) {
            index += 1;
        }
        index
    }

    /// The Event that reports a failed creation or deletion, or an unknown time zone, each time,
    /// as Kubernetes does. Of other failures, and in plans without a subject, the runtime reports
    /// only refusals.
    pub fn failure(&self, action: &PlanAction, error: &str) -> Option<PlanAction> {
        let regarding = self.subject.clone()?;
        let (reason, message) = match action {
            PlanAction::Create { .. } | PlanAction::Delete { .. } | PlanAction::Evict { .. } => {
                action.describe_failure(error)?
            }
            PlanAction::LoadTimeZone { name } => {
                ("UnknownTimeZone", format!("invalid timeZone: {name:?}: {error}"))
            }
            _ => return None,
        };
        Some(PlanAction::Event { regarding, kind: EventType::Warning, reason, message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_model::resource::NODES;

    fn create() -> PlanAction {
        PlanAction::Create { resource: PODS, namespace: None, body: Value::Null }
    }

    fn event() -> PlanAction {
        let regarding = Box::default();
        PlanAction::Event {
            regarding,
            kind: EventType::Normal,
            reason: "R",
            message: String::new(),
        }
    }

    fn patch(resource: &'static Resource) -> PlanAction {
        let key = Key::new(resource, None, "p");
        PlanAction::Patch { key, sub: PatchedPart::Status, patch: Value::Null }
    }

    fn check_batches(actions: Vec<PlanAction>, expected: &[Range<usize>]) {
        let plan = Plan { actions, ..Plan::default() };
        assert_eq!(plan.batches(), expected);
    }

    #[test]
    fn batches_of_creations_double_in_size() {
        check_batches((0..8).map(|_| create()).collect(), &[0..1, 1..3, 3..7, 7..8]);
    }

    #[test]
    fn batches_stop_growing() {
        let plan = Plan { actions: vec![create(); 5000], ..Plan::default() };
        let sizes: Vec<usize> = plan.batches().iter().map(ExactSizeIterator::len).collect();
        assert_eq!((sizes.iter().max(), sizes.iter().sum()), (Some(&64), 5000));
    }

    #[test]
    fn events_are_in_the_batch_of_their_action() {
        check_batches(
            vec![create(), event(), create(), event(), patch(NODES), event()],
            &[0..2, 2..4, 4..6],
        );
    }

    #[test]
    fn concurrency_is_the_largest_batch_without_events() {
        for (creations, expected) in [(0, 0), (1, 1), (5, 2), (7, 4), (500, MAX_BATCH)] {
            let actions = (0..creations).flat_map(|_| [create(), event()]).collect();
            assert_eq!(Plan { actions, ..Plan::default() }.concurrency(), expected);
        }
    }

    #[test]
    fn pods_that_cannot_be_created_do_not_delay_the_status_of_others() {
        for (has_pods, expected) in
            [(true, [patch(NODES), create()]), (false, [create(), patch(NODES)])]
        {
            let mut plan = Plan { actions: vec![create()], ..Plan::default() };
            plan.report_status(Some(patch(NODES)), has_pods);
            assert_eq!(plan.actions, expected);
        }
    }

    #[test]
    fn other_actions_run_alone_and_reset_slow_start() {
        let patch = patch(NODES);
        let actions = vec![create(), create(), create(), patch, create(), create()];
        check_batches(actions, &[0..1, 1..3, 3..4, 4..5, 5..6]);
    }

    #[test]
    fn pods_are_patched_concurrently_before_others_are_created() {
        let mut actions = vec![patch(PODS); 4];
        actions.extend([create(), create()]);
        check_batches(actions, &[0..1, 1..3, 3..4, 4..5, 5..6]);
    }
}
