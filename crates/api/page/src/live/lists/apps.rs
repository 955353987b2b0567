//! The list `apps`: workloads and pods that have no controller. An app takes the cause of its
//! worst pod.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::{CronJob, Job, JobCondition};
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use pontoon_cache::{CachedObject, Key};
use pontoon_model::docker::{
    ContainerSettings, UpdateState, UpdateStatus, annotation, docker_name,
};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_UPDATE_STATUS, LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE,
    LABEL_DOCKER_STACK,
};
use pontoon_model::resource::{CRON_JOBS, EVENTS, JOBS, PODS};

use super::changes;
use super::context::{Context, LONG_SECONDS, Rows, created, printed};
use super::workload::{self, Workload, images};
use crate::live::fields::{AppFields, Autoscale, Fields, Standing, Swarm, Undo};
use crate::live::row::{Finding, List, Row, Show, State, id_of};
use crate::live::warnings::Topic;
use crate::live::words::{ITEMS_MAX, clause, cut, items, seconds, sentence, text};

/// How long an autoscaler may fail, as it does until new pods have samples.
const AUTOSCALER_SECONDS: i64 = 60;

/// The app that a HorizontalPodAutoscaler scales.
pub(in crate::live) fn autoscaled(autoscaler: &CachedObject) -> Option<(Key, Autoscale)> {
    let (object, _) = autoscaler.object.value_and_managed_fields().ok()?;
    let (spec, target) = (&object["spec"], &object["spec"]["scaleTargetRef"]);
    let (version, kind) =
        (target["apiVersion"].as_str().unwrap_or_default(), target["kind"].as_str()?);
    let resource = workload::KINDS.into_iter().find(|one| one.is_meant_by(version, kind))?;
    let app = Key::new(resource, autoscaler.meta().namespace.as_deref(), target["name"].as_str()?);
    let (min, max) = (spec["minReplicas"].as_i64().unwrap_or(1), spec["maxReplicas"].as_i64()?);
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let failed = conditions.find(|one| {
        let is_needed = one["type"] == "AbleToScale" || one["type"] == "ScalingActive";
        is_needed && one["status"] == "False" && one["reason"] != "ScalingDisabled"
    });
    let failure = failed.map(|one| {
        let since = one["lastTransitionTime"].as_str().and_then(|time| time.parse().ok());
        (cut(one["message"].as_str().unwrap_or_default()), since.map(jiff::Timestamp::as_second))
    });
    Some((app, Autoscale { min, max, autoscaler: Key::of(&autoscaler.object), failure }))
}

/// Why an app's autoscaler does not work. Without a ready pod, the app has a better cause.
fn of_autoscaler(context: &Context, app: &AppFields) -> Option<Finding> {
    let autoscale = app.autoscale.as_ref().filter(|_| app.ready > 0)?;
    let (why, since) = autoscale.failure.as_ref()?;
    let cause = format!("The autoscaler does not scale: {}", clause(why));
    let finding = Finding::new(State::Warning, Show::Yaml, cause).remark("not scaling");
    let has_lasted = context.clock.has_passed(*since, AUTOSCALER_SECONDS);
    has_lasted.then(|| finding.since(*since).read_from(autoscale.autoscaler.resource))
}

pub(super) fn rows(context: &Context, key: &Key, entry: &CachedObject) -> Option<Rows> {
    if workload::parent(key, entry.meta()).is_some() {
        return None;
    }
    let (status, mut fields, mut findings, pod) = match entry.get::<Pod>() {
        Some(pod) => of_pod(context, key, entry, pod)?,
        None => App { context, key, entry, workload: Workload::of(entry)? }.describe(),
    };
    let relations = context.relations;
    fields.hosts = relations.hosts_of_app.get(key).take(ITEMS_MAX).cloned().collect();
    fields.autoscale = relations.autoscalers.get(key).next().cloned();
    fields.volume_nodes = items(relations.volume_nodes.get(key));
    findings.extend(of_autoscaler(context, &fields));
    let title = fields.title().cloned();
    let row = Row::new(List::Apps, key, &status, Fields::App(Box::new(fields))).titled(title);
    let row = row.created(entry.meta()).finish(findings);
    let first_failure = match pod.map(|pod| &pod.fields) {
        Some(Fields::Pod(pod)) => pod.facts.first_failure,
        _ => None,
    };
    let changes = changes::of_app(context, key, entry, &row, first_failure);
    Some(Rows { own: vec![row], changes })
}

/// The status, the fields, the findings, and the pod that these are from.
type Described<'c> = (String, AppFields, Vec<Finding>, Option<&'c Arc<Row>>);

fn of_pod<'c>(
    context: &'c Context,
    key: &Key,
    entry: &CachedObject,
    pod: &Pod,
) -> Option<Described<'c>> {
    let (row, meta) = (context.tables.row(List::Pods, &id_of(key))?, entry.meta());
    let Fields::Pod(own) = &row.fields else { return None };
    let ready = i32::from(own.facts.is_ready);
    let is_container = meta.labels.contains_key(LABEL_DOCKER_CONTAINER);
    let fields = AppFields {
        ready,
        desired: i32::from(!own.facts.is_finished),
        updated: i32::from(!own.facts.is_finished),
        images: images(pod.spec.as_ref()),
        container: is_container.then(|| cut(docker_name(&meta.name, Some(&meta.annotations)))),
        labels: meta.labels.clone(),
        may_be_off: own.facts.is_finished,
        ..AppFields::default()
    };
    let findings = row.findings.iter().map(|finding| for_app(finding, ready)).collect();
    Some((row.status.clone(), fields, findings, Some(row)))
}

/// What a pod's finding means for its app, which has so many ready pods.
fn for_app(finding: &Finding, ready: i32) -> Finding {
    let state = match finding.state {
        state if !finding.is_problem => state,
        State::Pending if finding.evidence.show != Show::Fit => State::Pending,
        State::Warning | State::Unknown if ready > 0 => State::Warning,
        _ => State::Failing,
    };
    Finding { state, ..finding.clone() }.read_from(PODS)
}

fn job_condition<'j>(job: &'j Job, kind: &str) -> Option<&'j JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.as_ref()?.iter();
    conditions.find(|condition| condition.type_ == kind && condition.status == "True")
}

struct App<'c> {
    context: &'c Context<'c>,
    key: &'c Key,
    entry: &'c CachedObject,
    workload: Workload<'c>,
}

impl<'c> App<'c> {
    fn describe(&self) -> Described<'c> {
        let Workload { template, desired, ready, updated, .. } = self.workload;
        let cron_job = self.entry.get::<CronJob>();
        let fields = AppFields {
            ready,
            desired,
            updated,
            images: images(template.and_then(|template| template.spec.as_ref())),
            undo: self.undo(),
            swarm: self.swarm(),
            volumes: self.named_volumes().unwrap_or_default(),
            schedule: cron_job.map(|job| cut(&job.spec.schedule)),
            labels: template.and_then(|t| t.metadata.as_ref()?.labels.clone()).unwrap_or_default(),
            may_be_off: desired == 0 || self.workload.mode.ends_with("job"),
            ..AppFields::default()
        };
        let (status, (findings, pod)) = if let Some(job) = self.entry.get::<Job>() {
            (printed(self.entry, "Status").unwrap_or_default(), self.of_job(job))
        } else if let Some(job) = cron_job {
            let active = job.status.as_ref().and_then(|status| status.active.as_ref());
            let status = match (job.spec.suspend, active.is_some_and(|jobs| !jobs.is_empty())) {
                (_, true) => "Active",
                (Some(true), false) => "Suspended",
                (_, false) => "Scheduled",
            };
            (status.to_owned(), self.of_cron_job())
        } else {
            let word = if self.is_of_swarm() { "running" } else { "ready" };
            (format!("{ready}/{desired} {word}"), self.of_replicas())
        };
        (status, fields, findings, pod)
    }

    fn is_of_swarm(&self) -> bool {
        self.entry.meta().labels.contains_key(LABEL_DOCKER_SERVICE)
    }

    fn swarm(&self) -> Option<Swarm> {
        let meta = self.entry.meta();
        self.is_of_swarm().then(|| Swarm {
            service: cut(docker_name(&meta.name, Some(&meta.annotations))),
            stack: meta.labels.get(LABEL_DOCKER_STACK).cloned(),
            mode: self.workload.mode,
        })
    }

    fn named_volumes(&self) -> Option<Vec<String>> {
        let annotations = self.workload.template?.metadata.as_ref()?.annotations.as_ref();
        let settings: ContainerSettings = annotation(annotations, ANNOTATION_CONTAINER)?;
        let names = settings.volumes.into_values().map(|volume| volume.name);
        Some(items(names.filter(|name| !name.is_empty())))
    }

    fn undo(&self) -> Option<Undo> {
        self.entry.get::<Deployment>()?;
        let sets = self.context.cache.controlled::<ReplicaSet>(&self.entry.meta().uid);
        let mut sets = Vec::from_iter(sets.map(|set| (changes::revision_of(set), set)));
        sets.sort_by_key(|(revision, _)| *revision);
        let (revision, set) = *sets.iter().rev().nth(1)?;
        let spec = set.spec.template.as_ref().and_then(|template| template.spec.as_ref());
        Some(Undo { replica_set: set.metadata.name.clone()?, revision, images: images(spec) })
    }

    /// The findings of the worst pod that has at least this standing.
    fn of_worst_pod(&self, standing: Standing) -> (Vec<Finding>, Option<&'c Arc<Row>>) {
        let worst = self.context.relations.troubled.get(self.key).next();
        let worst = worst.filter(|(trouble, _)| trouble.standing <= standing);
        let pod = worst.and_then(|(_, id)| self.context.tables.row(List::Pods, id));
        let findings = pod.into_iter().flat_map(|pod| &pod.findings);
        let ready =
            if self.key.is(JOBS) || self.key.is(CRON_JOBS) { 1 } else { self.workload.ready };
        (findings.map(|finding| for_app(finding, ready)).collect(), pod)
    }

    fn of_job(&self, job: &Job) -> (Vec<Finding>, Option<&'c Arc<Row>>) {
        if job_condition(job, "Complete").or(job_condition(job, "Suspended")).is_some() {
            return (Vec::new(), None);
        }
        let (mut findings, pod) = self.of_worst_pod(Standing::Finished);
        match job_condition(job, "Failed") {
            Some(failed) => findings.push(failure("The job", failed)),
            None if self.workload.current == 0 => findings.extend(self.cannot_create()),
            None => {}
        }
        let has_ended =
            |pod: &Arc<Row>| matches!(&pod.fields, Fields::Pod(p) if p.facts.is_finished);
        if pod.is_some_and(has_ended) && job_condition(job, "Failed").is_none() {
            // It will be tried again.
            findings.iter_mut().for_each(|finding| finding.state = State::Warning);
        }
        (findings, pod)
    }

    fn of_cron_job(&self) -> (Vec<Finding>, Option<&'c Arc<Row>>) {
        let jobs = self.context.cache.controlled::<Job>(&self.entry.meta().uid);
        let ended = jobs.filter(|job| {
            job_condition(job, "Complete").or(job_condition(job, "Failed")).is_some()
        });
        let last = ended.max_by_key(|job| seconds(&job.metadata.creation_timestamp));
        let failed = last.and_then(|job| job_condition(job, "Failed"));
        let standing = if failed.is_some() { Standing::Finished } else { Standing::Stranded };
        let (mut findings, pod) = self.of_worst_pod(standing);
        findings.extend(failed.map(|failed| failure("The last job", failed).read_from(JOBS)));
        (findings, pod)
    }

    fn of_replicas(&self) -> (Vec<Finding>, Option<&'c Arc<Row>>) {
        let Workload { desired, ready, updated, .. } = self.workload;
        // Swarm's restart policies leave ended tasks in their place.
        let ends = self.is_of_swarm() || self.workload.mode.ends_with("job");
        let done = if ends { self.context.relations.succeeded.len_of(self.key) } else { 0 };
        let is_short = i64::from(ready) + i64::try_from(done).unwrap_or(0) < i64::from(desired);
        let (mut findings, pod) = self.of_worst_pod(match (is_short, ends) {
            (false, _) => Standing::Active,
            (true, false) => Standing::Stranded,
            (true, true) => Standing::Finished,
        });
        if !is_short && self.workload.current > desired {
            // A rollout has added the pod, and the former ones still serve.
            for finding in &mut findings {
                finding.state = finding.state.max(State::Warning);
                finding.remark = Some("updating");
            }
        }
        findings.extend(self.cannot_create());
        findings.extend(self.stalled_update().map(|finding| finding.remark("update stalled")));
        let noun = if self.is_of_swarm() { "tasks" } else { "pods" };
        let is_paused = self.entry.get::<Deployment>().is_some_and(|d| d.spec.paused == Some(true));
        if is_short {
            let cause = format!("{ready} of {desired} {noun} are ready");
            findings.push(Finding::new(State::Pending, Show::Pods, cause));
        } else if updated < desired && self.entry.get::<Deployment>().is_some() && !is_paused {
            let cause = format!("A rollout is in progress: {updated} of {desired} {noun} are new");
            findings.push(Finding::new(State::Pending, Show::Pods, cause));
            for finding in &mut findings {
                finding.remark.get_or_insert("updating");
            }
        }
        (findings, pod)
    }

    /// Why pods are refused, as by a quota.
    fn cannot_create(&self) -> Option<Finding> {
        const FAILURE: Option<&str> = Some("ReplicaFailure");
        let finding = |message: &str, since: Option<i64>| {
            let why = message.split_once(" is forbidden: ").map_or(message, |(_, why)| why);
            let cause = match why.strip_prefix("exceeded quota: ").and_then(|q| q.split_once(", "))
            {
                Some((quota, amounts)) => {
                    format!("The quota {quota} allows no more pods: {amounts}")
                }
                None => format!("Pods cannot be created: {}", clause(why)),
            };
            Finding::new(State::Failing, Show::Events, cause).since(since)
        };
        if let Some(deployment) = self.entry.get::<Deployment>() {
            let mut conditions = deployment.status.as_ref()?.conditions.iter().flatten();
            let found = conditions.find(|one| one.type_.as_deref() == FAILURE)?;
            return Some(finding(text(&found.message), seconds(&found.last_transition_time)));
        }
        if let Some(set) = self.entry.get::<ReplicaSet>() {
            let mut conditions = set.status.as_ref()?.conditions.iter().flatten();
            let found = conditions.find(|one| one.type_.as_deref() == FAILURE)?;
            return Some(finding(text(&found.message), seconds(&found.last_transition_time)));
        }
        if let Some(controller) = self.entry.get::<ReplicationController>() {
            let mut conditions = controller.status.as_ref()?.conditions.iter().flatten();
            let found = conditions.find(|one| Some(one.type_.as_str()) == FAILURE)?;
            return Some(finding(text(&found.message), seconds(&found.last_transition_time)));
        }
        let warning =
            self.context.warnings.get(self.key, &self.entry.meta().uid, Topic::Creation, "")?;
        // Controllers try again with pauses of up to a quarter of an hour.
        let is_recent = || !self.context.clock.has_passed(Some(warning.last), 4 * LONG_SECONDS);
        (self.workload.current < self.workload.desired && is_recent())
            .then(|| finding(&warning.message, Some(warning.first)).read_from(EVENTS))
    }

    fn stalled_update(&self) -> Option<Finding> {
        let annotations = Some(&self.entry.meta().annotations);
        if let Some(update) = annotation::<UpdateStatus>(annotations, ANNOTATION_UPDATE_STATUS) {
            let is_paused =
                matches!(update.state, UpdateState::Paused | UpdateState::RollbackPaused);
            let since = update.started_at.map(jiff::Timestamp::as_second).or(created(self.entry));
            let finding = Finding::new(State::Warning, Show::Pods, sentence(&update.message));
            return is_paused.then(|| finding.since(since));
        }
        let mut conditions =
            self.entry.get::<Deployment>()?.status.as_ref()?.conditions.iter().flatten();
        let late = conditions.find(|one| text(&one.reason) == "ProgressDeadlineExceeded")?;
        let cause = "The rollout has made no progress within its deadline";
        Some(
            Finding::new(State::Warning, Show::Pods, cause)
                .since(seconds(&late.last_transition_time)),
        )
    }
}

fn failure(subject: &str, failed: &JobCondition) -> Finding {
    let why = failed.message.as_deref().unwrap_or(text(&failed.reason));
    let finding =
        Finding::new(State::Failing, Show::Pods, format!("{subject} has failed: {}", clause(why)));
    finding.since(seconds(&failed.last_transition_time))
}
