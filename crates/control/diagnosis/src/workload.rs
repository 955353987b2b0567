//! What the kinds of workloads have in common, and which app an object belongs to.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{PodTemplateSpec, ReplicationController};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::names::ANNOTATION_RUN_TO_COMPLETION;
use pontoon_model::object::Meta;
use pontoon_model::resource::{
    CONTROLLER_REVISIONS, CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, REPLICA_SETS,
    REPLICATION_CONTROLLERS, Resource, STATEFUL_SETS,
};
use serde::Serialize;

use crate::words::cut;

pub const KINDS: [&Resource; 7] = [
    DEPLOYMENTS,
    STATEFUL_SETS,
    DAEMON_SETS,
    CRON_JOBS,
    JOBS,
    REPLICA_SETS,
    REPLICATION_CONTROLLERS,
];

/// The workload that controls an object.
pub fn parent(key: &Key, meta: &Meta) -> Option<Key> {
    let kinds: &[&'static Resource] = if key.is(PODS) {
        &[REPLICA_SETS, STATEFUL_SETS, DAEMON_SETS, JOBS, REPLICATION_CONTROLLERS]
    } else if key.is(REPLICA_SETS) {
        &[DEPLOYMENTS]
    } else if key.is(JOBS) {
        &[CRON_JOBS]
    } else if key.is(CONTROLLER_REVISIONS) {
        &[STATEFUL_SETS, DAEMON_SETS]
    } else {
        &[]
    };
    let controller = meta.controller()?;
    let resource = *kinds
        .iter()
        .find(|resource| resource.is_meant_by(&controller.api_version, &controller.kind))?;
    Some(Key::new(resource, key.namespace.as_deref(), &cut(&controller.name)))
}

/// The app of a pod: its outermost controller, or the pod itself.
pub fn app_of(cache: &Cache, pod: &Key, meta: &Meta) -> Key {
    let Some(controller) = parent(pod, meta) else { return pod.clone() };
    let found = meta.controller().and_then(|reference| cache.by_uid(&reference.uid));
    let found = found.filter(|(key, _)| **key == controller);
    found.and_then(|(key, entry)| parent(key, entry.meta())).unwrap_or(controller)
}

/// A workload's template and numbers of pods.
#[derive(Default)]
pub struct Workload<'w> {
    pub template: Option<&'w PodTemplateSpec>,
    pub desired: i32,
    /// Those that exist.
    pub current: i32,
    /// Of a Job, those that have succeeded.
    pub ready: i32,
    pub updated: i32,
    pub mode: Mode,
}

/// How a workload runs its pods, as Swarm calls it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    #[default]
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

impl Mode {
    /// Whether the pods are meant to end.
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob | Self::GlobalJob)
    }
}

impl<'w> Workload<'w> {
    pub fn of(entry: &'w CachedObject) -> Option<Self> {
        Self::replicated(entry).or_else(|| Self::other(entry))
    }

    fn replicated(entry: &'w CachedObject) -> Option<Self> {
        let (template, desired, counts) = if let Some(workload) = entry.get::<Deployment>() {
            let counts = workload
                .status
                .as_ref()
                .map(|s| [s.replicas, s.ready_replicas, s.updated_replicas]);
            (Some(&workload.spec.template), workload.spec.replicas, counts)
        } else if let Some(workload) = entry.get::<StatefulSet>() {
            let status = workload.status.as_ref();
            let counts = status.map(|s| [Some(s.replicas), s.ready_replicas, s.updated_replicas]);
            (Some(&workload.spec.template), workload.spec.replicas, counts)
        } else if let Some(workload) = entry.get::<ReplicaSet>() {
            let status = workload.status.as_ref();
            let counts = status.map(|s| [Some(s.replicas), s.ready_replicas, Some(s.replicas)]);
            (workload.spec.template.as_ref(), workload.spec.replicas, counts)
        } else {
            let workload = entry.get::<ReplicationController>()?;
            let (spec, status) = (workload.spec.as_ref()?, workload.status.as_ref());
            let counts = status.map(|s| [Some(s.replicas), s.ready_replicas, Some(s.replicas)]);
            (spec.template.as_ref(), spec.replicas, counts)
        };
        let [current, ready, updated] = counts.unwrap_or_default().map(Option::unwrap_or_default);
        let desired = desired.unwrap_or(1);
        Some(Self { template, desired, current, ready, updated, mode: Mode::Replicated })
    }

    fn other(entry: &'w CachedObject) -> Option<Self> {
        if let Some(set) = entry.get::<DaemonSet>() {
            let status = set.status.clone().unwrap_or_default();
            let runs_once = entry.meta().annotations.get(ANNOTATION_RUN_TO_COMPLETION);
            return Some(Self {
                template: Some(&set.spec.template),
                desired: status.desired_number_scheduled,
                current: status.current_number_scheduled,
                ready: status.number_ready,
                updated: status.updated_number_scheduled.unwrap_or(0),
                mode: if runs_once.is_some_and(|v| v == "true") {
                    Mode::GlobalJob
                } else {
                    Mode::Global
                },
            });
        }
        let mode = Mode::ReplicatedJob;
        if let Some(job) = entry.get::<Job>() {
            let (spec, status) = (job.spec.as_ref()?, job.status.as_ref());
            let desired = spec.completions.unwrap_or(1);
            let current = status.and_then(|status| status.active).unwrap_or(0);
            let ready = status.and_then(|status| status.succeeded).unwrap_or(0);
            let template = Some(&spec.template);
            return Some(Self { template, desired, current, ready, updated: desired, mode });
        }
        let spec = entry.get::<CronJob>()?.spec.job_template.spec.as_ref();
        Some(Self { template: spec.map(|spec| &spec.template), mode, ..Self::default() })
    }
}
