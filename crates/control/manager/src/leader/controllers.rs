//! The controller runtime. Each controller has a task with a work queue: it reconciles a key
//! against the watch cache, and executes the resulting plan. Failed keys are retried with backoff.

mod refusals;
mod users;
mod workers;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use pontoon_apiserver::{DeleteOptions, EvictOptions, Patch, WriteOptions};
use pontoon_cache::Key;
use pontoon_controllers::{
    Absent, Controller, MAX_BATCH, PatchedPart, Plan, PlanAction, Propagation,
    report_replica_failure,
};
use pontoon_model::names::MANAGER_CONTROLLERS;
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::actions;
use super::context::Leader;
use super::metrics;
use super::queue::ReconcileQueue;
use super::token_keys;
use crate::events::EventDetails;
pub(super) use users::as_controller;
use workers::{Progress, Workers};

/// How often the keys that wait for a worker are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs one controller.
pub(super) struct Runner {
    pub controller: &'static Controller,
    /// Keys that the controller's task has not moved to its work queue yet.
    inbox: Mutex<BTreeSet<Key>>,
    /// Notified when there is something in the inbox.
    inbox_filled: Notify,
}

impl Runner {
    pub(super) fn new(controller: &'static Controller) -> Self {
        Self { controller, inbox: Mutex::default(), inbox_filled: Notify::new() }
    }

    fn lock_inbox(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.inbox.lock()
    }

    pub(super) fn enqueue(&self, keys: Vec<Key>) {
        if !keys.is_empty() {
            self.lock_inbox().extend(keys);
            self.inbox_filled.notify_one();
        }
    }

    /// Reconciles enqueued keys until `stop` is cancelled. As in kube-controller-manager, the
    /// controller starts once all resources that it watches are listed, and then it requests a
    /// `resync`.
    pub(super) async fn run(&self, leader: Leader, resync: &Notify, stop: CancellationToken) {
        let leader = as_controller(leader, self.controller.name);
        let reconcile = async {
            leader.view.wait_until_listed(self.controller.watches).await;
            resync.notify_one();
            self.reconcile_keys(&leader).await;
        };
        tokio::select! {
            () = reconcile => {}
            () = stop.cancelled() => {}
        }
        metrics::queue(self.controller.name).depth.set(0);
    }

    async fn reconcile_keys(&self, leader: &Leader) {
        let mut queue = ReconcileQueue::default();
        let mut workers = Workers::new();
        let (depth, mut count_at) = (&metrics::queue(self.controller.name).depth, Instant::now());
        loop {
            let now = Instant::now();
            for key in queue.get(workers.free(), now) {
                let planned = plan(leader, self.controller, &key);
                let writes = concurrent_writes(self.controller, planned.plan.as_ref());
                let reconciliation =
                    Box::pin(carry_out(leader, self.controller, key.clone(), planned));
                workers.start(key, writes, reconciliation);
            }
            if workers.free() > 0 {
                depth.set(0);
            } else if count_at <= now {
                depth.set(queue.count_due(now));
                count_at = now + COUNT_INTERVAL;
            }
            // While all workers are busy, a due key has to wait for one of them, not for a time.
            let next_due = queue.next_due().filter(|_| workers.free() > 0);
            tokio::select! {
                () = self.inbox_filled.notified() => {
                    let now = Instant::now();
                    self.take_inbox().into_iter().for_each(|key| queue.add(key, now));
                }
                progress = workers.next() => match progress {
                    Progress::Ended(key, (planning, outcome)) => {
                        queue.slow_down(&key, planning);
                        self.finish(&mut queue, key, outcome);
                    }
                    Progress::Held => {}
                    Progress::Dropped(key) => {
                        let why = Status::timeout("too many writes wait for webhooks");
                        self.finish(&mut queue, key, Err(why));
                    }
                },
                () = sleep_until(next_due) => {}
            }
        }
    }

    /// Empties the inbox.
    pub(super) fn take_inbox(&self) -> BTreeSet<Key> {
        std::mem::take(&mut *self.lock_inbox())
    }

    /// Reports the outcome of a reconciliation to the queue.
    fn finish(
        &self,
        queue: &mut ReconcileQueue,
        key: Key,
        outcome: Result<Option<Duration>, Status>,
    ) {
        match outcome {
            Ok(requeue_after) => queue.done(key, requeue_after, Instant::now()),
            Err(status) => {
                let name = key.to_string();
                let failures = queue.retry(key, Instant::now());
                tracing::debug!(
                    controller = self.controller.name,
                    key = name,
                    failures,
                    error = status.message,
                    "reconciliation failed"
                );
            }
        }
    }
}

/// Sleeps until this time; `None`: forever.
async fn sleep_until(when: Option<Instant>) {
    match when {
        Some(when) => tokio::time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}

/// What a controller wants to do about a key.
struct Planned {
    /// `None` after a panic, which counts as a failure of this key alone.
    plan: Option<Plan>,
    /// When the key was taken from the queue.
    taken: Instant,
    /// How long the planning took.
    planning: Duration,
}

fn plan(leader: &Leader, controller: &Controller, key: &Key) -> Planned {
    let taken = Instant::now();
    leader.view.set_skipped_time(pontoon_clock::skipped());

    let cache = leader.view.read();
    let began = Instant::now();
    let reconcile = || (controller.reconcile)(Timestamp::now(), key, &cache);
    let plan = std::panic::catch_unwind(std::panic::AssertUnwindSafe(reconcile)).ok();
    Planned { plan, taken, planning: began.elapsed() }
}

/// How many writes to reserve for a plan. The fewer it is, the more keys are worked on at once.
fn concurrent_writes(controller: &Controller, plan: Option<&Plan>) -> usize {
    match plan {
        Some(plan) if controller.drives_failover() => plan.concurrency(),
        _ => MAX_BATCH,
    }
}

/// Executes the plan for one key. Returns how long the planning took, and after which time to plan
/// again without a change, if the plan says so.
async fn carry_out(
    leader: &Leader,
    controller: &'static Controller,
    key: Key,
    Planned { plan, taken, planning }: Planned,
) -> (Key, (Duration, Result<Option<Duration>, Status>)) {
    let outcome = match plan {
        Some(plan) => {
            execute(leader, controller.name, &key, &plan).await.map(|()| plan.requeue_after)
        }
        None => Err(Status::internal(format!("the controller {} panicked", controller.name))),
    };
    let queue = metrics::queue(controller.name);
    queue.work.observe(taken.elapsed());
    queue.retries.add(outcome.is_err().into());
    (key, (planning, outcome))
}

/// Executes a plan, batch by batch, up to the first batch with a failure. Events in a plan follow
/// the action that they are about, and are recorded only if it was carried out.
pub(super) async fn execute(
    leader: &Leader,
    controller: &'static str,
    key: &Key,
    plan: &Plan,
) -> Result<(), Status> {
    for batch in plan.batches() {
        let steps = batch.clone().map(|index| execute_action(leader, plan, index));
        let outcomes = futures::future::join_all(steps).await;
        let (mut failure, mut reported) = (None, None);
        // Whether the last action that is not an event was carried out.
        let mut is_carried_out = true;
        for (index, outcome) in batch.clone().zip(outcomes) {
            match outcome {
                Ok(ActionOutcome::IsEvent) if is_carried_out => {
                    record(leader, controller, &plan.actions[index]);
                }
                Ok(ActionOutcome::IsEvent) => {}
                Ok(ActionOutcome::Done) => is_carried_out = true,
                Ok(ActionOutcome::NothingToDo) => is_carried_out = false,
                Err(status) => {
                    is_carried_out = false;
                    if let Some(event) = plan.failure(&plan.actions[index], &status.message) {
                        record(leader, controller, &event);
                        reported = Some(event);
                    } else {
                        refusals::report(leader, controller, key, &plan.actions[index], &status);
                    }
                    failure = Some(status);
                }
            }
        }
        if let Some(event) = reported {
            if let Some(status) = plan.late_status.filter(|index| *index >= batch.end) {
                // If it fails, the next attempt writes it.
                drop(execute_action(leader, plan, status).await);
            }
            set_failure_condition(leader, key, &event).await;
        }
        if let Some(status) = failure {
            return Err(status);
        }
    }
    Ok(())
}

/// Sets the condition of a ReplicaSet or ReplicationController whose pods cannot be created or
/// deleted. Errors do not matter: the next attempt sets it.
async fn set_failure_condition(leader: &Leader, key: &Key, event: &PlanAction) {
    let patch = report_replica_failure(Timestamp::now(), key, &leader.view.read(), event);
    if let Some(PlanAction::Patch { key, sub, patch }) = patch {
        let options = WriteOptions::by(MANAGER_CONTROLLERS);
        drop(apply_patch(leader, &key, sub, patch, &options).await);
    }
}

/// The outcome of an action that has not failed.
enum ActionOutcome {
    Done,
    /// Usually because an earlier plan did it.
    NothingToDo,
    /// The action is an event. Nothing was done yet: the caller decides whether to record it.
    IsEvent,
}

async fn execute_action(
    leader: &Leader,
    plan: &Plan,
    index: usize,
) -> Result<ActionOutcome, Status> {
    let objects = &leader.objects;
    let options = WriteOptions::by(MANAGER_CONTROLLERS);
    match &plan.actions[index] {
        PlanAction::Create { resource, namespace, body } => {
            match objects.create(resource, namespace.as_deref(), body.clone(), &options).await {
                Ok(created) => leader.view.apply_written(created),
                Err(status) if status.is_already_exists() => return Ok(ActionOutcome::NothingToDo),
                // The namespace is being deleted, so the object is not needed.
                Err(status) if status.is_namespace_terminating() => {
                    return Ok(ActionOutcome::NothingToDo);
                }
                Err(status) => return Err(status),
            }
        }
        PlanAction::Update { key, body } => {
            let (namespace, name) = (key.namespace.as_deref(), key.name.as_str());
            let sub = pontoon_apiserver::WrittenPart::None;
            let updated =
                objects.update(key.resource, namespace, name, body.clone(), sub, &options).await?;
            leader.view.apply_written(updated);
        }
        PlanAction::Patch { key, sub, patch } => {
            return apply_patch(leader, key, *sub, patch.clone(), &options).await;
        }
        PlanAction::PatchTogether(patches) => {
            actions::patch_together(leader, patches, &options).await?;
        }
        PlanAction::Relocate { key, patch } => actions::relocate(leader, key, patch).await?,
        PlanAction::CheckAbsent(absent) => actions::check_absent(leader, absent).await?,
        PlanAction::CheckUnchanged { key, resource_version } => {
            actions::check_unchanged(leader, key, *resource_version).await?;
        }
        PlanAction::LoadTimeZone { name } => actions::load_rules(leader, name).await?,
        PlanAction::IssueToken { .. } => {
            match token_keys::issue_in_secret(leader, &plan.actions[index], &options).await {
                Err(status) if status.is_not_found() => return Ok(ActionOutcome::NothingToDo),
                result => result?,
            }
        }
        PlanAction::Delete { key, uid, grace_seconds, propagation, only_if_absent } => {
            return delete(leader, key, uid, *grace_seconds, *propagation, only_if_absent).await;
        }
        PlanAction::DeleteFenced { key, uid, node, node_version } => {
            actions::delete_fenced(leader, key, uid, node, *node_version).await?;
        }
        PlanAction::Evict { key, uid, grace_seconds, reason, message } => {
            let (uid, grace_seconds) = (Some(uid.clone()), *grace_seconds);
            let delete = DeleteOptions { uid, grace_seconds, ..DeleteOptions::default() };
            let (reason, message) = (*reason, (*message).to_owned());
            let options = EvictOptions { delete, reason, message, overrides_budget: true };
            return deleted(leader, objects.evict(key.namespace(), &key.name, &options).await);
        }
        PlanAction::CountQuota { key } => {
            match objects.quotas().count(key.namespace(), &key.name).await {
                Err(status) if status.is_not_found() => return Ok(ActionOutcome::NothingToDo),
                result => result?,
            }
        }
        PlanAction::DeleteAll { namespace } => actions::delete_all(leader, namespace).await?,
        PlanAction::CheckNoObjects { group, plural } => {
            actions::check_no_objects(leader, group, plural).await?;
        }
        PlanAction::Event { .. } => return Ok(ActionOutcome::IsEvent),
    }
    Ok(ActionOutcome::Done)
}

/// Applies a merge patch.
async fn apply_patch(
    leader: &Leader,
    key: &Key,
    sub: PatchedPart,
    patch: Value,
    options: &WriteOptions,
) -> Result<ActionOutcome, Status> {
    let (namespace, sub) = (key.namespace.as_deref(), actions::part(sub));
    let patch = Patch::Merge(patch);
    match leader.objects.patch(key.resource, namespace, &key.name, &patch, sub, options).await {
        Ok(patched) => {
            leader.view.apply_written(patched);
            Ok(ActionOutcome::Done)
        }
        Err(status) if status.is_not_found() => Ok(ActionOutcome::NothingToDo),
        Err(status) => Err(status),
    }
}

/// Deletes the object with this UID, unless one of the objects in `only_if_absent` exists. An
/// object that has the name of one of them but another UID does not count.
async fn delete(
    leader: &Leader,
    key: &Key,
    uid: &str,
    grace_seconds: Option<i64>,
    propagation: Option<Propagation>,
    only_if_absent: &[Absent],
) -> Result<ActionOutcome, Status> {
    for absent in only_if_absent {
        if actions::exists(leader, absent).await? {
            return Ok(ActionOutcome::NothingToDo);
        }
    }
    let options = DeleteOptions {
        grace_seconds,
        uid: Some(uid.to_owned()),
        propagation: propagation.map(|policy| match policy {
            Propagation::Background => pontoon_apiserver::Propagation::Background,
            Propagation::Foreground => pontoon_apiserver::Propagation::Foreground,
            Propagation::Orphan => pontoon_apiserver::Propagation::Orphan,
        }),
        ..DeleteOptions::default()
    };
    let namespace = key.namespace.as_deref();
    deleted(leader, leader.objects.delete(key.resource, namespace, &key.name, &options).await)
}

/// The outcome of a deletion.
fn deleted(leader: &Leader, result: Result<Object, Status>) -> Result<ActionOutcome, Status> {
    match result {
        Ok(deleted) => {
            leader.view.apply_written(deleted);
            Ok(ActionOutcome::Done)
        }
        // A conflict means that another object has the name by now.
        Err(status) if status.is_not_found() || status.is_conflict() => {
            Ok(ActionOutcome::NothingToDo)
        }
        Err(status) => Err(status),
    }
}

/// Records an event ([`PlanAction::Event`]).
fn record(leader: &Leader, controller: &'static str, event: &PlanAction) {
    if let PlanAction::Event { regarding, kind, reason, message } = event {
        let details = EventDetails {
            kind: *kind,
            reason: (*reason).into(),
            message: message.clone(),
            at: Timestamp::now(),
            component: controller,
            host: None,
        };
        leader.recorder.record((**regarding).clone(), details);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_controllers_of_failover_reserve_less_for_a_small_plan() {
        let plan = Plan::none();
        let reserves_less = |it: &&Controller| concurrent_writes(it, Some(&plan)) < MAX_BATCH;

        let names: Vec<_> =
            pontoon_controllers::ALL.iter().filter(reserves_less).map(|it| it.name).collect();

        assert_eq!(
            names,
            ["replicaset-controller", "node-lifecycle-controller", "postgrespair-controller"]
        );
    }
}
