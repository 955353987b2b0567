//! Maps the modes of services to kinds of workloads, with the number of tasks.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job, JobSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use pontoon_cache::CachedObject;
use pontoon_model::names::ANNOTATION_RUN_TO_COMPLETION;
use pontoon_model::pod_state::PodConditionType;
use pontoon_model::resource::{CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, Resource, STATEFUL_SETS};
use pontoon_model::sleep::awake_replicas;
use serde_json::{Value, json};

use super::service::{GlobalMode, ReplicatedJobMode, ServiceMode};
use crate::app::ServiceOptions;
use crate::error::{DockerError, DockerResult, invalid};
use crate::names::Labels;

/// The kinds of workloads that are services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadKind {
    /// A replicated service.
    Deployment,
    /// A replicated service that was created with `kubectl`.
    StatefulSet,
    /// A global service, or a global job.
    DaemonSet,
    /// A replicated job.
    Job,
    /// A replicated job with a schedule.
    CronJob,
}

impl WorkloadKind {
    pub const ALL: [Self; 5] =
        [Self::Deployment, Self::StatefulSet, Self::DaemonSet, Self::Job, Self::CronJob];

    /// The resource of the workloads.
    pub fn resource(self) -> &'static Resource {
        match self {
            Self::Deployment => DEPLOYMENTS,
            Self::StatefulSet => STATEFUL_SETS,
            Self::DaemonSet => DAEMON_SETS,
            Self::Job => JOBS,
            Self::CronJob => CRON_JOBS,
        }
    }

    /// The JSON pointer to the specification of its pods.
    pub fn pod_spec(self) -> &'static str {
        match self {
            Self::CronJob => "/spec/jobTemplate/spec/template/spec",
            _ => "/spec/template/spec",
        }
    }

    /// The kind of workloads of a resource, if they are services.
    pub fn of(resource: &Resource) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.resource() == resource)
    }
}

/// The parts of a workload from which a service is read.
pub(super) struct WorkloadParts<'w> {
    pub(super) template: &'w PodTemplateSpec,
    /// The labels by which the workload finds its pods. The API server chooses those of Jobs.
    pub(super) selector: Option<&'w Labels>,
    pub(super) mode: ServiceMode,
    pub(super) schedule: Option<&'w str>,
    pub(super) time_zone: Option<&'w str>,
}

/// The kind of workload for a mode. An existing StatefulSet is kept.
pub(super) fn kind_for(
    mode: &ServiceMode,
    options: &ServiceOptions,
    present: Option<WorkloadKind>,
) -> DockerResult<WorkloadKind> {
    let modes = [
        mode.replicated.is_some(),
        mode.global.is_some(),
        mode.replicated_job.is_some(),
        mode.global_job.is_some(),
    ];
    if modes.iter().filter(|is_set| **is_set).count() > 1 {
        return Err(DockerError::bad_request("must specify only one service mode"));
    }
    if options.schedule.is_some() && mode.replicated_job.is_none() {
        let why = "a service with the label pontoon.schedule needs the mode replicated-job";
        return Err(invalid(why));
    }
    Ok(match mode.name() {
        "global" | "global-job" => WorkloadKind::DaemonSet,
        "replicated-job" if options.schedule.is_some() => WorkloadKind::CronJob,
        "replicated-job" => WorkloadKind::Job,
        _ if present == Some(WorkloadKind::StatefulSet) => WorkloadKind::StatefulSet,
        _ => WorkloadKind::Deployment,
    })
}

/// The `spec` of a workload with this pod template.
pub(super) fn write(
    kind: WorkloadKind,
    mode: &ServiceMode,
    options: &ServiceOptions,
    selector: &Labels,
    template: Value,
) -> DockerResult<Value> {
    let selector = json!({"matchLabels": selector});
    let replicas = || {
        let replicas = mode.replicated.as_ref().and_then(|mode| mode.replicas);
        count("Replicas", replicas.unwrap_or(1))
    };
    Ok(match kind {
        WorkloadKind::Deployment => json!({
            "replicas": replicas()?,
            "selector": selector,
            "template": template,
            // Swarm's updates have no deadline.
            "progressDeadlineSeconds": i32::MAX,
        }),
        WorkloadKind::StatefulSet => {
            json!({"replicas": replicas()?, "selector": selector, "template": template})
        }
        WorkloadKind::DaemonSet => json!({"selector": selector, "template": template}),
        WorkloadKind::Job => job(mode, template)?,
        WorkloadKind::CronJob => {
            let mut spec = json!({
                "schedule": options.schedule,
                "jobTemplate": {"spec": job(mode, template)?},
            });
            if let Some(time_zone) = &options.time_zone {
                spec["timeZone"] = json!(time_zone);
            }
            spec
        }
    })
}

/// The specification of a Job. Its pods are numbered, and each runs until it completes or its
/// restart policy ends it.
fn job(mode: &ServiceMode, mut template: Value) -> DockerResult<Value> {
    let mode = mode.replicated_job.clone().unwrap_or_default();
    let concurrent = mode.max_concurrent.unwrap_or(1);
    let completions = count("TotalCompletions", mode.total_completions.unwrap_or(concurrent))?;
    // 0 means all.
    let parallelism =
        if concurrent == 0 { completions } else { count("MaxConcurrent", concurrent)? };
    template["spec"]["restartPolicy"] = json!("Never");
    let disruption = json!({"type": PodConditionType::DisruptionTarget});
    Ok(json!({
        "completionMode": "Indexed",
        "completions": completions,
        "parallelism": parallelism,
        "backoffLimitPerIndex": 0,
        "podFailurePolicy": {"rules": [{"action": "Ignore", "onPodConditions": [disruption]}]},
        "template": template,
    }))
}

fn count(name: &str, number: u64) -> DockerResult<i32> {
    i32::try_from(number).map_err(|_| invalid(format!("{name}: {number} is too large")))
}

/// Reads a workload; `None` if it is of another kind.
pub(super) fn read(workload: &CachedObject) -> Option<WorkloadParts<'_>> {
    if let Some(deployment) = workload.get::<Deployment>() {
        // Sleep changes no specification.
        let (spec, replicas) = (&deployment.spec, Some(awake_replicas(deployment)));
        return Some(parts(&spec.template, Some(&spec.selector), replicated(replicas)));
    }
    if let Some(set) = workload.get::<StatefulSet>() {
        let spec = &set.spec;
        return Some(parts(&spec.template, Some(&spec.selector), replicated(spec.replicas)));
    }
    if let Some(set) = workload.get::<DaemonSet>() {
        let runs_once = workload.meta().annotations.get(ANNOTATION_RUN_TO_COMPLETION);
        let global = Some(GlobalMode {});
        let mode = if runs_once.is_some_and(|value| value == "true") {
            ServiceMode { global_job: global, ..ServiceMode::default() }
        } else {
            ServiceMode { global, ..ServiceMode::default() }
        };
        return Some(parts(&set.spec.template, Some(&set.spec.selector), mode));
    }
    if let Some(job) = workload.get::<Job>() {
        let spec = job.spec.as_ref()?;
        return Some(parts(&spec.template, None, job_mode(spec)));
    }
    let spec = &workload.get::<CronJob>()?.spec;
    let job = spec.job_template.spec.as_ref()?;
    Some(WorkloadParts {
        schedule: Some(&spec.schedule),
        time_zone: spec.time_zone.as_deref(),
        ..parts(&job.template, None, job_mode(job))
    })
}

fn parts<'w>(
    template: &'w PodTemplateSpec,
    selector: Option<&'w LabelSelector>,
    mode: ServiceMode,
) -> WorkloadParts<'w> {
    let selector = selector.and_then(|selector| selector.match_labels.as_ref());
    WorkloadParts { template, selector, mode, schedule: None, time_zone: None }
}

fn replicated(replicas: Option<i32>) -> ServiceMode {
    ServiceMode::replicated(u64::from(unsigned(replicas.unwrap_or(1))))
}

fn job_mode(spec: &JobSpec) -> ServiceMode {
    let number = |count: Option<i32>| u64::from(unsigned(count.unwrap_or(1)));
    let max_concurrent = number(spec.parallelism);
    let total_completions = spec.completions.map_or(max_concurrent, |count| number(Some(count)));
    let replicated_job = Some(ReplicatedJobMode {
        max_concurrent: Some(max_concurrent),
        total_completions: Some(total_completions),
    });
    ServiceMode { replicated_job, ..ServiceMode::default() }
}

/// A count, which is never negative in a valid object.
fn unsigned(count: i32) -> u32 {
    u32::try_from(count).unwrap_or(0)
}
