//! The Job controller: runs pods until enough of them have succeeded.
//!
//! A pod has a finalizer until its Job has counted it. The new count and the removal of the
//! finalizer are one transaction, so that each pod counts exactly once, whatever happens to its
//! node or to the leader meanwhile.

mod back_off;
mod counting;
mod ending;
mod failure_policy;
mod index;
mod iteration;
mod pods;
mod scaling;
mod status;
mod template;

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use pontoon_cache::{Cache, CacheChange, CachedObject, Key, time};
use pontoon_model::completion_indexes::CompletionIndexes;
use pontoon_model::pod_state::PodExt;
use pontoon_model::{names, resource};
use pontoon_scheduler::requirement::LabelMatcher;

use crate::claim::{ControllerRefManager, new_orphan};
use crate::cron_job;
use crate::edit;
use crate::plan::{Absent, Plan, PlanAction};
use crate::replica_set::delete_pod;
use pods::{JobPods, is_tracked, key_of};
pub(crate) use status::{COMPLETE, final_condition};

/// The pause between two checks whether the CronJob of an expired Job has recorded its end.
const RECORD_PAUSE: Duration = Duration::from_secs(1);

/// The Jobs that a change affects, and pods whose Job is gone.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let mut keys = Vec::new();
    if change.key.is(resource::JOBS) {
        keys.push(change.key.clone());
        if let Some(old) = &change.old
            && change.new.as_ref().is_none_or(|new| new.meta().uid != old.meta().uid)
        {
            let dependents = cache.dependents(&old.meta().uid).map(|(key, _)| key.clone());
            keys.extend(dependents.filter(|key| key.is(resource::PODS)));
        }
        return keys;
    }
    keys.extend(change.controllers(resource::JOBS, cache));
    if let Some(pod) = change.new.as_ref().filter(|pod| has_finalizer(pod))
        && pod.controller().is_none_or(|uid| cache.by_uid(uid).is_none())
    {
        keys.push(change.key.clone());
    }
    if let Some(orphan) = new_orphan(change) {
        keys.extend(adopters(&change.key, orphan, cache));
    }
    keys.sort();
    keys.dedup();
    keys
}

/// The Jobs whose selector matches a pod without a controller.
fn adopters(key: &Key, pod: &CachedObject, cache: &Cache) -> impl Iterator<Item = Key> {
    let matches = move |job: &&Arc<Job>| {
        let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        selector.is_some_and(|selector| LabelMatcher::from(selector).matches(&pod.meta().labels))
    };
    let namespace = key.namespace.as_deref();
    cache.list::<Job>(namespace).filter(matches).map(move |job| {
        let name = job.metadata.name.as_deref().unwrap_or_default();
        Key::new(resource::JOBS, namespace, name)
    })
}

fn has_finalizer(entry: &CachedObject) -> bool {
    entry.meta().finalizers.iter().any(|finalizer| finalizer == names::FINALIZER_JOB_TRACKING)
}

/// Counts the pods that have ended, creates and deletes pods, and updates the status. Deletes a
/// finished Job when its time has come.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    if key.is(resource::PODS) {
        release_orphan(key, cache, &mut plan);
        return plan;
    }
    let Some(job) = cache.get::<Job>(key.namespace.as_deref(), &key.name) else { return plan };
    let Some(spec) = &job.spec else { return plan };
    // Other controllers may run the Job, but it expires all the same.
    let is_managed_here =
        spec.managed_by.as_deref().is_none_or(|manager| manager == names::JOB_CONTROLLER);
    if job.metadata.deletion_timestamp.is_some() {
        if is_managed_here {
            release_pods(job, cache, &mut plan);
        }
        return plan;
    }
    if is_managed_here && iteration::is_new(job) {
        iteration::begin(key, job, cache, &mut plan);
        return plan;
    }
    let has_ended = final_condition(job).is_some();
    if is_managed_here {
        let Some(selector) = &spec.selector else { return plan };
        let finalizer = Some(names::FINALIZER_JOB_TRACKING);
        let adopts = !has_ended;
        let claim = ControllerRefManager {
            finalizer,
            adopts,
            ..ControllerRefManager::new(key, &job.metadata, selector)
        };
        let pods = claim.claim::<Pod>(cache, &mut plan);
        if !plan.is_empty() {
            // The next plan sees the adopted pods with their finalizers.
            return plan;
        }
        if !has_ended {
            return JobRun::new(now, key, cache, job, spec, pods).plan();
        }
        clean_up(&pods, cache, &mut plan);
    }
    expire(now, key, job, cache, &mut plan);
    plan
}

/// Removes the finalizer of a pod without a Job. While the Job exists, it decides.
fn release_orphan(key: &Key, cache: &Cache, plan: &mut Plan) {
    let Some(entry) = cache.entry(key).filter(|entry| has_finalizer(entry)) else { return };
    if let Some(owner) = entry.meta().controller() {
        let is_job =
            owner.kind == resource::JOBS.kind && owner.api_version == resource::JOBS.api_version();
        if !is_job || cache.by_uid(&owner.uid).is_some() {
            return;
        }
        let job = Key::new(resource::JOBS, key.namespace.as_deref(), &owner.name);
        plan.push(PlanAction::CheckAbsent(Absent { key: job, uid: Some(owner.uid.clone()) }));
    }
    plan.push(edit::remove_finalizer(entry, key, names::FINALIZER_JOB_TRACKING));
}

/// Removes the finalizers of the pods of a terminating Job, which counts no more.
fn release_pods(job: &Job, cache: &Cache, plan: &mut Plan) {
    let uid = job.metadata.uid.as_deref().unwrap_or_default();
    for (key, entry) in cache.dependents(uid) {
        if key.is(resource::PODS) && entry.controller() == Some(uid) && has_finalizer(entry) {
            plan.push(edit::remove_finalizer(entry, key, names::FINALIZER_JOB_TRACKING));
        }
    }
}

/// Removes pods that a finished Job should not have. A former leader may have created them late.
fn clean_up(pods: &[Arc<Pod>], cache: &Cache, plan: &mut Plan) {
    for pod in pods {
        let key = key_of(pod);
        if let Some(entry) = cache.entry(&key).filter(|_| is_tracked(pod)) {
            plan.push(edit::remove_finalizer(entry, &key, names::FINALIZER_JOB_TRACKING));
        }
        if pod.is_active() {
            plan.push(delete_pod(pod));
        }
    }
}

/// When a finished Job expires, if it does.
fn expires_at(job: &Job, cache: &Cache) -> Option<Timestamp> {
    let ttl = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let ended_at = final_condition(job)?.last_transition_time.as_ref()?.0;
    let ended_at = time::without_leap(ended_at, cache.skipped_time.as_ref());
    ended_at.checked_add(SignedDuration::from_secs(i64::from(ttl))).ok()
}

/// Deletes a finished Job when its time has come.
fn expire(now: Timestamp, key: &Key, job: &Job, cache: &Cache, plan: &mut Plan) {
    let Some(expires_at) = expires_at(job, cache) else { return };
    let left = expires_at.duration_since(now);
    if left > SignedDuration::ZERO {
        plan.requeue_in(left.unsigned_abs());
        return;
    }
    if !cron_job::has_recorded(key, job, cache) {
        // Its CronJob would start it again.
        plan.requeue_in(RECORD_PAUSE);
        return;
    }
    // A user may have prolonged its life just now.
    plan.push(edit::check_unchanged(cache, key));
    plan.push(PlanAction::delete(key.clone(), job.metadata.uid.clone().unwrap_or_default()));
}

/// A Job that has not ended, and its new status, which begins as the stored one.
struct JobRun<'a> {
    now: Timestamp,
    key: &'a Key,
    cache: &'a Cache,
    job: &'a Job,
    spec: &'a JobSpec,
    pods: JobPods,
    status: JobStatus,
    /// The indexes of an Indexed Job that have succeeded, and those that have failed for good.
    completed: CompletionIndexes,
    failed: CompletionIndexes,
    /// The reference to the Job in events.
    regarding: ObjectReference,
}

impl<'a> JobRun<'a> {
    fn new(
        now: Timestamp,
        key: &'a Key,
        cache: &'a Cache,
        job: &'a Job,
        spec: &'a JobSpec,
        pods: Vec<Arc<Pod>>,
    ) -> Self {
        // Pods are judged by how they end, or replaced only after their end.
        let must_end = spec.pod_failure_policy.is_some()
            || spec.pod_replacement_policy.as_deref() == Some("Failed");
        let status = job.status.clone().unwrap_or_default();
        let completions = completions(spec);
        // The stored status may have indexes from before the Job was scaled down.
        let indexes = |text: &Option<String>| {
            let parsed = CompletionIndexes::parse(text.as_deref().unwrap_or_default(), u32::MAX);
            parsed.unwrap_or_default().below(completions)
        };
        Self {
            now,
            key,
            cache,
            job,
            spec,
            pods: JobPods::new(pods, must_end),
            completed: indexes(&status.completed_indexes),
            failed: indexes(&status.failed_indexes),
            status,
            regarding: edit::object_reference(cache, key),
        }
    }

    /// Counts at most one pod, because each count depends on the Job's last version. Pods are
    /// created and deleted once all are counted.
    fn plan(mut self) -> Plan {
        let mut plan = Plan::none();
        plan.subject = Some(Box::new(self.regarding.clone()));
        let mut events = Plan::none();
        let counted = self.count_next_pod();
        self.update_numbers();
        self.update_suspension(&mut events);
        self.update_ending(&mut plan, &mut events);
        let old_status = self.job.status.as_ref();
        let status = edit::status_patch(self.key, &self.job.metadata, old_status, &self.status);
        let is_job_written = status.is_some();
        let release = counted.and_then(|pod| self.release(&pod));
        plan.actions.extend(match (status, release) {
            (Some(status), Some(release)) => {
                let patches = [status, release].into_iter().filter_map(PlanAction::into_patch);
                Some(PlanAction::PatchTogether(patches.collect()))
            }
            (status, release) => status.or(release),
        });
        plan.actions.append(&mut events.actions);
        if self.next_to_count().is_some() {
            plan.requeue_in(Duration::ZERO);
            return plan;
        }
        let first_change = plan.actions.len();
        self.change_pods(&mut plan);
        if !is_job_written && plan.actions.len() > first_change {
            // The cache may have the pods as they are after they were counted, but not yet the
            // count. They must not run again.
            let check = edit::check_unchanged(self.cache, self.key);
            plan.actions.insert(first_change, check);
        }
        plan
    }

    /// Removes the finalizer of a pod.
    fn release(&self, pod: &Pod) -> Option<PlanAction> {
        let key = key_of(pod);
        let entry = self.cache.entry(&key)?;
        Some(edit::remove_finalizer(entry, &key, names::FINALIZER_JOB_TRACKING))
    }

    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }
}

/// The number of completion indexes of an Indexed Job.
fn completions(spec: &JobSpec) -> u32 {
    spec.completions.and_then(|completions| u32::try_from(completions).ok()).unwrap_or(0)
}
