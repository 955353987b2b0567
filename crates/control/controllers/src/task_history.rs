//! The task history controller: records how the last tasks of Docker's services have ended. Docker
//! shows each run of a container as a task, also if the container was restarted in its pod.
//!
//! A pod has a finalizer until its last run is recorded.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key, config_use};
use pontoon_model::completion_indexes::CompletionIndexes;
use pontoon_model::docker::{self, REPLICAS_MAX, SwarmSettings, TaskRestartPolicy};
use pontoon_model::names::{
    ANNOTATION_RESTART, ANNOTATION_SLOTS, ANNOTATION_SWARM, FINALIZER_TASK_HISTORY,
    JOB_COMPLETION_INDEX, LABEL_CONTROLLER_REVISION_HASH, LABEL_DOCKER_SERVICE,
    LABEL_POD_TEMPLATE_HASH, NAMESPACE_SYSTEM,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::task_record::{TaskEnd, TaskRecord, TaskRecordSpec};
use pontoon_model::{resource, task_runs};

use crate::edit;
use crate::plan::{Plan, PlanAction};
use crate::slots;

/// How many tasks Swarm keeps for a slot by default, the present one included.
const DEFAULT_TASKS: i64 = 5;
/// The most records of a slot. Swarm has no limit if the number is negative.
const MAX_RECORDS: usize = 100;

/// The changed task, or the workloads whose records may be too many.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::NODES) {
        return if change.new.is_none() { global_services(cache) } else { Vec::new() };
    }
    let is_concerned = |entry: &&Arc<CachedObject>| is_task(entry) || has_finalizer(entry);
    let Some(new) = change.new.as_ref().filter(is_concerned) else { return Vec::new() };
    if change.key.is(resource::PODS) || change.key.is(resource::JOBS) {
        return vec![change.key.clone()];
    }
    // Most changes of a ReplicaSet are only its status.
    let size = |state: &Arc<CachedObject>| {
        (state.meta().generation, state.meta().annotations.get(ANNOTATION_SLOTS).cloned())
    };
    if change.old.as_ref().is_some_and(|old| size(old) == size(new)) {
        return Vec::new();
    }
    let owner = new.controller().and_then(|uid| cache.by_uid(uid));
    owner.map(|(key, _)| key.clone()).into_iter().collect()
}

/// Whether an object belongs to a Docker service.
fn is_task(entry: &CachedObject) -> bool {
    entry.meta().labels.contains_key(LABEL_DOCKER_SERVICE)
}

fn has_finalizer(entry: &CachedObject) -> bool {
    entry.meta().finalizers.iter().any(|finalizer| finalizer == FINALIZER_TASK_HISTORY)
}

/// The services that have a task on each node.
fn global_services(cache: &Cache) -> Vec<Key> {
    let sets = cache.entries(resource::DAEMON_SETS, None).filter(|(_, set)| is_task(set));
    sets.map(|(key, _)| key.clone()).collect()
}

/// Records the ended runs of a task, or deletes the records that a workload does not need any more.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    if key.is(resource::PODS) {
        if let Some(pod) = cache.get::<Pod>(key.namespace.as_deref(), &key.name) {
            record_runs(key, pod, cache, &mut plan);
        }
    } else if let Some(entry) = cache.entry(key).filter(|entry| !entry.meta().is_terminating()) {
        delete_old_records(key, entry, cache, &mut plan);
    }
    plan
}

/// The workload that a pod belongs to: not the ReplicaSet, but its Deployment. A custom object is
/// none, because its fields may mean anything.
pub(crate) fn workload_of<'c>(
    pod: &Pod,
    cache: &'c Cache,
) -> Option<(&'c Key, &'c Arc<CachedObject>)> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let controller = owners.find(|owner| owner.controller == Some(true))?;
    let (key, entry) = cache.by_uid(&controller.uid)?;
    let owner = entry.controller().filter(|_| key.is(resource::REPLICA_SETS));
    let workload = match owner {
        Some(uid) => cache.by_uid(uid),
        None => Some((key, entry)),
    };
    workload.filter(|(key, _)| !key.resource.is_custom)
}

fn record_runs(key: &Key, pod: &Pod, cache: &Cache, plan: &mut Plan) {
    let is_deleted = pod.is_terminating();
    let is_over = is_deleted && !pod.may_run();
    let runs = ended_runs(pod, is_over);
    if runs.is_empty() && !is_deleted {
        return;
    }
    let workload = workload_of(pod, cache).filter(|(_, entry)| !entry.meta().is_terminating());
    // Neither the end of a service nor scaling it down leaves a history.
    let workload = workload.filter(|(_, entry)| Places::of(entry, cache).have(&describe(pod, 0)));
    if let Some((workload, entry)) = workload {
        let records = runs.into_iter().filter_map(|run| record(run, pod, workload, entry, cache));
        plan.actions.extend(records);
    }
    let Some(entry) = cache.entry(key) else { return };
    if has_finalizer(entry) && (is_over || (is_deleted && workload.is_none())) {
        plan.push(edit::remove_finalizer(entry, key, FINALIZER_TASK_HISTORY));
    }
}

/// The runs that are tasks of the past. The present run is one only if the pod is gone.
fn ended_runs(pod: &Pod, is_over: bool) -> Vec<TaskRecordSpec> {
    let present = task_runs::present(pod);
    let mut runs = task_runs::ended(pod);
    runs.retain(|run| is_over || run.number < present);
    let is_unknown = is_over && runs.iter().all(|run| run.number != present);
    let spec = |run: task_runs::EndedRun| {
        let (end, error) = how_it_ended(pod, &run.end);
        TaskRecordSpec {
            end,
            error,
            exit_code: Some(run.end.exit_code),
            started_at: run.end.started_at.map(|time| time.0),
            finished_at: run.end.finished_at.map(|time| time.0),
            ..describe(pod, run.number)
        }
    };
    let unknown = is_unknown.then(|| without_an_end(pod));
    runs.into_iter().map(spec).chain(unknown).collect()
}

fn how_it_ended(pod: &Pod, end: &ContainerStateTerminated) -> (TaskEnd, Option<String>) {
    let finished = end.finished_at.as_ref().map(|time| time.0.as_second());
    let deleted = deleted_at(&pod.metadata).map(Timestamp::as_second);
    let was_stopped = match finished.cmp(&deleted) {
        Ordering::Less => false,
        // An update that fails deletes the pod in the same second.
        Ordering::Equal => !has_failed(end),
        Ordering::Greater => true,
    };
    if deleted.is_some() && was_stopped {
        return (TaskEnd::Shutdown, None);
    }
    task_runs::outcome(end)
}

/// Whether a container has failed by itself, and was not just stopped by a signal.
fn has_failed(end: &ContainerStateTerminated) -> bool {
    const REASONS: [&str; 3] =
        [task_runs::REASON_REJECTED, task_runs::REASON_UNHEALTHY, "OOMKilled"];
    (1..=128).contains(&end.exit_code)
        || end.reason.as_deref().is_some_and(|reason| REASONS.contains(&reason))
}

/// When the pod was deleted. Its deletion timestamp is the end of its grace period.
fn deleted_at(meta: &ObjectMeta) -> Option<Timestamp> {
    let deadline = meta.deletion_timestamp.as_ref()?.0;
    let grace = meta.deletion_grace_period_seconds.unwrap_or(0);
    deadline.checked_sub(SignedDuration::from_secs(grace)).ok()
}

/// The record of a deleted pod whose container has not started, or whose node was lost.
fn without_an_end(pod: &Pod) -> TaskRecordSpec {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    let state = statuses.and_then(|all| all.first()?.state.as_ref());
    let waiting = state.and_then(|state| state.waiting.as_ref());
    let error = waiting.and_then(|waiting| waiting.message.clone());
    TaskRecordSpec {
        end: if error.is_some() { TaskEnd::Rejected } else { TaskEnd::Shutdown },
        error,
        finished_at: deleted_at(&pod.metadata),
        ..describe(pod, task_runs::present(pod))
    }
}

/// What a record says about the pod of a run.
fn describe(pod: &Pod, run: u32) -> TaskRecordSpec {
    let meta = &pod.metadata;
    let label = |name: &str| meta.labels.as_ref().and_then(|labels| labels.get(name)).cloned();
    let annotations = meta.annotations.as_ref();
    let index = annotations.and_then(|all| all.get(JOB_COMPLETION_INDEX)?.parse().ok());
    let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    TaskRecordSpec {
        pod_name: meta.name.clone().unwrap_or_default(),
        pod_uid: meta.uid.clone().unwrap_or_default(),
        run,
        slot: slots::of_pod(pod).or(index),
        node_name: pod.node_name().map(str::to_owned),
        image: container.and_then(|container| container.image.clone()).unwrap_or_default(),
        template_hash: label(LABEL_POD_TEMPLATE_HASH)
            .or_else(|| label(LABEL_CONTROLLER_REVISION_HASH)),
        created_at: meta.creation_timestamp.as_ref().map(|time| time.0),
        ..TaskRecordSpec::default()
    }
}

/// Creates the record of a run, unless it exists, or enough newer ones do.
fn record(
    spec: TaskRecordSpec,
    pod: &Pod,
    workload: &Key,
    entry: &CachedObject,
    cache: &Cache,
) -> Option<PlanAction> {
    let namespace = workload.namespace.as_deref();
    let name = format!("{}-{}", spec.pod_name, spec.run);
    // Most were recorded before: each change of their pod leads here.
    if cache.entry(&Key::new(resource::TASK_RECORDS, namespace, &name)).is_some() {
        return None;
    }
    let uid = &entry.meta().uid;
    let is_newer = |other: &TaskRecord| {
        place_of(&other.spec) == place_of(&spec) && order_of(&other.spec) > order_of(&spec)
    };
    let newer = cache.controlled::<TaskRecord>(uid).filter(|other| is_newer(other)).count();
    if newer >= records_per_place(entry, cache) {
        return None;
    }
    let service = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?.clone();
    let metadata = ObjectMeta {
        name: Some(name),
        namespace: workload.namespace.clone(),
        labels: Some(BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), service)])),
        owner_references: Some(vec![edit::controller_reference(workload, uid)]),
        ..ObjectMeta::default()
    };
    Some(PlanAction::Create {
        resource: resource::TASK_RECORDS,
        namespace: workload.namespace.clone(),
        body: edit::to_json(&TaskRecord { metadata, spec }),
    })
}

/// The slot of a task, or the node of a global service's.
fn place_of(spec: &TaskRecordSpec) -> (Option<u32>, Option<&str>) {
    (spec.slot, spec.node_name.as_deref().filter(|_| spec.slot.is_none()))
}

/// Sorts the records of a place, the newest last.
fn order_of(spec: &TaskRecordSpec) -> (Option<Timestamp>, u32, &str) {
    (spec.finished_at, spec.run, &spec.pod_name)
}

/// How many records are kept for each place. As in Swarm, they are as many as a task's restarts if
/// these have a limit, whatever the cluster's limit is.
fn records_per_place(workload: &CachedObject, cache: &Cache) -> usize {
    let attempts = restart_policy(workload).and_then(|restart| restart.max_attempts);
    if let Some(attempts) = attempts.filter(|attempts| *attempts > 0) {
        return usize::try_from(attempts).unwrap_or(MAX_RECORDS).min(MAX_RECORDS);
    }
    let system = cache.entry(&Key::new(resource::NAMESPACES, None, NAMESPACE_SYSTEM));
    let annotations = system.map(|namespace| &namespace.meta().annotations);
    let settings: SwarmSettings =
        docker::annotation(annotations, ANNOTATION_SWARM).unwrap_or_default();
    let tasks = settings.task_history_limit.unwrap_or(DEFAULT_TASKS);
    match usize::try_from(tasks) {
        Ok(tasks) => tasks.saturating_sub(1).min(MAX_RECORDS),
        Err(_) => MAX_RECORDS,
    }
}

/// The restart policy of a workload's tasks.
fn restart_policy(workload: &CachedObject) -> Option<TaskRestartPolicy> {
    let of_job = || workload.get::<Job>()?.spec.as_ref().map(|spec| &spec.template);
    let template = config_use::template(workload).or_else(of_job)?;
    docker::annotation(template.metadata.as_ref()?.annotations.as_ref(), ANNOTATION_RESTART)
}

/// The places of a workload's tasks.
enum Places<'c> {
    /// The slots of a replicated service: those assigned to its ReplicaSets, and all slots up to
    /// `last` if a ReplicaSet assigns slots itself.
    Slots { assigned: Vec<CompletionIndexes>, last: u32 },
    /// The existing nodes, for a global service.
    Nodes(&'c Cache),
    /// All tasks of a Job that were created since it began to run, in seconds.
    Since(Option<i64>),
}

impl<'c> Places<'c> {
    fn of(workload: &CachedObject, cache: &'c Cache) -> Self {
        if let Some(job) = workload.get::<Job>() {
            let start = job.status.as_ref().and_then(|status| status.start_time.as_ref());
            return Self::Since(start.map(|time| time.0.as_second()));
        }
        let Some(deployment) = workload.get::<Deployment>() else { return Self::Nodes(cache) };
        let replicas = deployment.spec.replicas.unwrap_or(1).min(REPLICAS_MAX);
        let replicas = u32::try_from(replicas).unwrap_or(0);
        let (mut assigned, mut last) = (Vec::new(), 0);
        for set in cache.controlled::<ReplicaSet>(&workload.meta().uid) {
            match slots::ranges(&set.metadata, ANNOTATION_SLOTS) {
                Some(slots) => assigned.push(slots),
                None if set.spec.replicas != Some(0) => last = replicas,
                None => {}
            }
        }
        Self::Slots { assigned, last }
    }

    /// Whether the workload still has the place of this task.
    fn have(&self, task: &TaskRecordSpec) -> bool {
        match self {
            Self::Slots { assigned, last } => task.slot.is_some_and(|slot| {
                slot <= *last || assigned.iter().any(|slots| slots.contains(slot))
            }),
            Self::Nodes(cache) => {
                task.node_name.as_ref().is_some_and(|node| cache.node(node).is_some())
            }
            Self::Since(start) => task.created_at.map(Timestamp::as_second) >= *start,
        }
    }
}

/// Deletes the oldest records of each place beyond the limit, and the records of places that the
/// workload does not have any more.
fn delete_old_records(key: &Key, workload: &CachedObject, cache: &Cache, plan: &mut Plan) {
    let limit = records_per_place(workload, cache);
    let places = Places::of(workload, cache);
    let mut records: Vec<&Arc<TaskRecord>> = cache.controlled(&workload.meta().uid).collect();
    records.sort_by(|a, b| order_of(&b.spec).cmp(&order_of(&a.spec)));
    let mut kept: BTreeMap<_, usize> = BTreeMap::new();
    for record in records {
        let count = kept.entry(place_of(&record.spec)).or_default();
        *count += 1;
        if *count <= limit && places.have(&record.spec) {
            continue;
        }
        let name = record.metadata.name.as_deref().unwrap_or_default();
        plan.push(PlanAction::delete(
            Key::new(resource::TASK_RECORDS, key.namespace.as_deref(), name),
            record.metadata.uid.clone().unwrap_or_default(),
        ));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_was_shut_down_if_it_ended_after_the_deletion_of_its_pod() {
        let pod = json!({"metadata": {
            "deletionTimestamp": "2026-01-01T00:00:40Z", "deletionGracePeriodSeconds": 10,
        }});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        for (second, exit_code, reason, expected) in [
            (29, 0, "Completed", TaskEnd::Complete),
            (29, 143, "Error", TaskEnd::Failed),
            (30, 143, "Error", TaskEnd::Shutdown),
            (30, 0, "Completed", TaskEnd::Shutdown),
            (30, 1, "Error", TaskEnd::Failed),
            (30, 137, "Unhealthy", TaskEnd::Failed),
            (31, 1, "Error", TaskEnd::Shutdown),
        ] {
            let finished = format!("2026-01-01T00:00:{second}Z");
            let end = json!({"exitCode": exit_code, "reason": reason, "finishedAt": finished});
            let end = serde_json::from_value(end).unwrap();
            assert_eq!(how_it_ended(&pod, &end).0, expected, "{second} {exit_code} {reason}");
        }
    }
}
