//! Why an app is not fine. An app is a workload, or a pod without one, and takes the cause of its
//! worst pod before any of its own.

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::{CronJob, Job, JobCondition};
use k8s_openapi::api::core::v1::ReplicationController;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::conditions::{self, ConditionExt};
use pontoon_model::docker::{UpdateState, UpdateStatus, annotation};
use pontoon_model::names::{ANNOTATION_UPDATE_STATUS, LABEL_DOCKER_SERVICE};
use pontoon_model::resource::{CRON_JOBS, EVENTS, JOBS, PODS};
use serde_json::Value;

use crate::cause::{AppCause, Cause};
use crate::clock::{Clock, LONG_SECONDS};
use crate::finding::{Finding, Show, State};
use crate::pod::Standing;
use crate::warnings::{Topic, Warnings};
use crate::words::{created, cut, quote, seconds};
use crate::workload::Workload;

/// How long an autoscaler may fail, as it does until new pods have samples.
const AUTOSCALER_SECONDS: i64 = 60;
/// The condition of a workload whose pods are refused.
const REPLICA_FAILURE: &str = "ReplicaFailure";

/// A workload with what its causes are read from. It may have thousands of pods, so the caller
/// keeps their findings, and passes only what matters here.
pub struct AppCase<'c> {
    pub cache: &'c Cache,
    pub key: &'c Key,
    pub entry: &'c CachedObject,
    pub workload: &'c Workload<'c>,
    /// The standing and the findings of the pod with the least [`crate::pod::Trouble`].
    pub worst_pod: Option<(Standing, &'c [Finding])>,
    /// How many of its pods have succeeded.
    pub succeeded: usize,
    pub warnings: &'c Warnings,
    pub clock: &'c Clock,
}

/// What a pod's finding means for its app, which has so many ready pods.
pub fn of_pod(finding: &Finding, ready: i32) -> Finding {
    let state = match finding.state {
        state if !finding.is_problem => state,
        State::Pending if finding.evidence.show != Show::Fit => State::Pending,
        State::Warning | State::Unknown if ready > 0 => State::Warning,
        _ => State::Failing,
    };
    Finding { state, ..finding.clone() }.read_from(PODS)
}

impl AppCase<'_> {
    pub fn diagnose(&self) -> Vec<Finding> {
        if let Some(job) = self.entry.get::<Job>() {
            self.of_job(job)
        } else if self.entry.get::<CronJob>().is_some() {
            self.of_cron_job()
        } else {
            crate::pairs::of_app(self.cache, self.key, self.of_replicas())
        }
    }

    /// The findings of the worst pod, if it has at least this standing.
    fn of_worst_pod(&self, least: Standing) -> Vec<Finding> {
        let Some((_, findings)) = self.worst_pod.filter(|(standing, _)| *standing <= least) else {
            return Vec::new();
        };
        let is_job = self.key.is(JOBS) || self.key.is(CRON_JOBS);
        let ready = if is_job { 1 } else { self.workload.ready };
        findings.iter().map(|finding| of_pod(finding, ready)).collect()
    }

    fn of_job(&self, job: &Job) -> Vec<Finding> {
        if job_condition(job, "Complete").or(job_condition(job, "Suspended")).is_some() {
            return Vec::new();
        }

        let mut all = self.of_worst_pod(Standing::Finished);
        if let Some(failed) = job_condition(job, "Failed") {
            all.push(job_failure(AppCause::JobFailed, failed));
            return all;
        }
        if self.workload.current == 0 {
            all.extend(self.cannot_create());
        }
        if matches!(self.worst_pod, Some((Standing::Finished, _))) {
            // The Job tries again.
            all.iter_mut().for_each(|finding| finding.state = State::Warning);
        }
        all
    }

    fn of_cron_job(&self) -> Vec<Finding> {
        let jobs = self.cache.controlled::<Job>(&self.entry.meta().uid);
        let ended = jobs.filter(|job| {
            job_condition(job, "Complete").or(job_condition(job, "Failed")).is_some()
        });
        let last = ended.max_by_key(|job| seconds(&job.metadata.creation_timestamp));
        let Some(failed) = last.and_then(|job| job_condition(job, "Failed")) else {
            return self.of_worst_pod(Standing::Stranded);
        };

        let mut all = self.of_worst_pod(Standing::Finished);
        all.push(job_failure(AppCause::LastJobFailed, failed).read_from(JOBS));
        all
    }

    fn of_replicas(&self) -> Vec<Finding> {
        let Workload { desired, current, ready, updated, .. } = *self.workload;
        let is_of_swarm = self.entry.meta().labels.contains_key(LABEL_DOCKER_SERVICE);
        // Swarm's restart policies leave ended tasks in their place.
        let ends = is_of_swarm || self.workload.mode.is_job();
        let done = if ends { i64::try_from(self.succeeded).unwrap_or(0) } else { 0 };
        let is_short = i64::from(ready) + done < i64::from(desired);

        let mut findings = self.of_worst_pod(match (is_short, ends) {
            (false, _) => Standing::Active,
            (true, false) => Standing::Stranded,
            (true, true) => Standing::Finished,
        });
        if !is_short && current > desired {
            // A rollout has added the pod, and the former ones still serve.
            for finding in &mut findings {
                finding.state = finding.state.max(State::Warning);
                finding.remark = Some("updating");
            }
        }
        findings.extend(self.cannot_create());
        findings.extend(self.stalled_update().map(|finding| finding.remark("update stalled")));

        let deployment = self.entry.get::<Deployment>();
        let may_roll = deployment.is_some_and(|deployment| deployment.spec.paused != Some(true));
        if is_short {
            let cause = AppCause::Short { ready, desired, is_of_swarm };
            findings.push(finding(State::Pending, Show::Pods, cause));
        } else if updated < desired && may_roll {
            let cause = AppCause::RollingOut { updated, desired, is_of_swarm };
            findings.push(finding(State::Pending, Show::Pods, cause));
            for finding in &mut findings {
                finding.remark.get_or_insert("updating");
            }
        }
        findings
    }

    /// Why pods are refused, as by a quota.
    fn cannot_create(&self) -> Option<Finding> {
        let refused = |message: String, since: Option<i64>| {
            finding(State::Failing, Show::Events, AppCause::PodsRefused(message)).since(since)
        };
        if let Some(deployment) = self.entry.get::<Deployment>() {
            let all = deployment.status.as_ref()?.conditions.iter().flatten();
            let found = conditions::find(all, REPLICA_FAILURE)?;
            return Some(refused(quote(&found.message), seconds(&found.last_transition_time)));
        }
        if let Some(set) = self.entry.get::<ReplicaSet>() {
            let all = set.status.as_ref()?.conditions.iter().flatten();
            let found = conditions::find(all, REPLICA_FAILURE)?;
            return Some(refused(quote(&found.message), seconds(&found.last_transition_time)));
        }
        if let Some(controller) = self.entry.get::<ReplicationController>() {
            let mut all = controller.status.as_ref()?.conditions.iter().flatten();
            let found = all.find(|condition| condition.type_ == REPLICA_FAILURE)?;
            return Some(refused(quote(&found.message), seconds(&found.last_transition_time)));
        }

        // The other kinds have only events. Their controllers try again with pauses of up to a
        // quarter of an hour.
        let warning = self.warnings.get(self.key, &self.entry.meta().uid, Topic::Creation, "")?;
        let is_recent = || !self.clock.has_passed(Some(warning.last), 4 * LONG_SECONDS);
        (self.workload.current < self.workload.desired && is_recent())
            .then(|| refused(warning.message.clone(), Some(warning.first)).read_from(EVENTS))
    }

    fn stalled_update(&self) -> Option<Finding> {
        let meta = self.entry.meta();
        let update = annotation::<UpdateStatus>(Some(&meta.annotations), ANNOTATION_UPDATE_STATUS);
        if let Some(update) = update {
            let is_paused =
                matches!(update.state, UpdateState::Paused | UpdateState::RollbackPaused);
            let since = update.started_at.map(jiff::Timestamp::as_second).or(created(meta));
            let cause = AppCause::UpdatePaused(cut(&update.message));
            return is_paused.then(|| finding(State::Warning, Show::Pods, cause).since(since));
        }

        let mut all = self.entry.get::<Deployment>()?.status.as_ref()?.conditions.iter().flatten();
        let late = all.find(|condition| condition.reason() == "ProgressDeadlineExceeded")?;
        let since = seconds(&late.last_transition_time);
        Some(finding(State::Warning, Show::Pods, AppCause::DeadlineExceeded).since(since))
    }
}

fn finding(state: State, show: Show, cause: AppCause) -> Finding {
    Finding::new(state, show, Cause::App(cause))
}

fn job_condition<'j>(job: &'j Job, kind: &str) -> Option<&'j JobCondition> {
    let all = job.status.as_ref()?.conditions.as_ref()?;
    all.iter().find(|condition| condition.is(kind) && condition.is_true())
}

fn job_failure(cause: fn(String) -> AppCause, failed: &JobCondition) -> Finding {
    let why = quote(if failed.message.is_some() { &failed.message } else { &failed.reason });
    finding(State::Failing, Show::Pods, cause(why)).since(seconds(&failed.last_transition_time))
}

/// Why a HorizontalPodAutoscaler does not scale, and since when.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AutoscalerFailure {
    message: String,
    since: Option<i64>,
}

impl AutoscalerFailure {
    /// Reads the JSON of an autoscaler.
    pub fn of(autoscaler: &Value) -> Option<Self> {
        let failed = conditions::of_json(autoscaler).iter().find(|condition| {
            let is_needed = condition.is("AbleToScale") || condition.is("ScalingActive");
            is_needed && condition.is_false() && condition.reason() != "ScalingDisabled"
        })?;
        let message = cut(failed["message"].as_str().unwrap_or_default());
        Some(Self { message, since: failed.since().map(jiff::Timestamp::as_second) })
    }

    /// The finding of the scaled app. Without a ready pod, the app has a better cause.
    pub fn finding(&self, autoscaler: &Key, ready: i32, clock: &Clock) -> Option<Finding> {
        (ready > 0 && clock.has_passed(self.since, AUTOSCALER_SECONDS)).then(|| {
            let cause = AppCause::AutoscalerFailed(self.message.clone());
            let finding = finding(State::Warning, Show::Yaml, cause).remark("not scaling");
            finding.since(self.since).read_from(autoscaler.resource)
        })
    }
}
