//! Plans the update of a service from the current objects. It is pure, so that it can be repeated
//! when the status of a workload is written at the same time.

use jiff::Timestamp;
use pontoon_cache::{Cache, CachedObject};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::{set_annotation, set_labels, text};
use pontoon_docker_types::spec::{self, InNamespace, ServiceObjects, ServiceTarget, WorkloadKind};
use pontoon_model::autoscale_label::{LABEL_AUTOSCALE, keep_replicas};
use pontoon_model::docker::{self, ObjectContent, PreviousService, UpdateState, UpdateStatus};
use pontoon_model::names::{
    ANNOTATION_DOCKER_UPDATED, ANNOTATION_JOB_ITERATION, ANNOTATION_RUN_TO_COMPLETION,
    ANNOTATION_UPDATE_STATUS, LABEL_DOCKER_SERVICE,
};
use serde_json::{Value, json};

use crate::create::check_references;
use crate::endpoint::EndpointChange;
use crate::find::FoundService;
use crate::room::check_room;
use crate::{credentials, previous};

/// How an update changes the workload.
pub(crate) enum WorkloadChange {
    /// Applies the difference between the objects for the old and the new specification.
    Difference { old: Box<ServiceObjects>, new: Box<ServiceObjects>, has_credentials: bool },
    /// The specification is the same. It gets a new version, and a job runs again.
    Repeat(WorkloadKind),
    /// Restores the previous content, for a rollback.
    Restore(ObjectContent),
}

/// The changes of an update.
pub(crate) struct PlannedUpdate {
    pub(crate) workload: WorkloadChange,
    pub(crate) endpoint: EndpointChange,
    /// What a later rollback restores.
    pub(crate) previous: Option<PreviousService>,
    /// What the update leaves out of the client's specification.
    pub(crate) warning: Option<String>,
}

impl WorkloadChange {
    /// The new version of the workload.
    pub(crate) fn apply(&self, present: &Value, now: Timestamp) -> Value {
        let mut workload = present.clone();
        let status = match self {
            Self::Difference { old, new, has_credentials } => {
                spec::apply_difference(&old.workload, &new.workload, &mut workload);
                if new.labels != old.labels {
                    set_labels(&mut workload, &new.labels);
                }
                if *has_credentials {
                    credentials::refer(&mut workload, new.kind);
                }
                if runs_once(new.kind, &workload) {
                    run_again(&mut workload);
                }
                // Remove the status of the last update: it would end the client's progress display.
                None
            }
            Self::Repeat(kind) => {
                if runs_once(*kind, &workload) {
                    run_again(&mut workload);
                }
                // An update that is in progress goes on.
                let status = present["metadata"]["annotations"][ANNOTATION_UPDATE_STATUS].as_str();
                status.filter(|status| !has_completed(status)).map(str::to_owned)
            }
            Self::Restore(content) => {
                previous::restore(&mut workload, content.clone());
                keep_replicas(present, &mut workload);
                Some(text(&UpdateStatus {
                    state: UpdateState::RollbackStarted,
                    started_at: Some(now),
                    completed_at: None,
                    message: "manually requested rollback".to_owned(),
                    template: None,
                    no_rollback: false,
                }))
            }
        };
        set_annotation(&mut workload, ANNOTATION_UPDATE_STATUS, status);
        set_annotation(&mut workload, ANNOTATION_DOCKER_UPDATED, Some(now.to_string()));
        workload
    }
}

fn has_completed(status: &str) -> bool {
    serde_json::from_str(status).is_ok_and(|status: UpdateStatus| {
        matches!(status.state, UpdateState::Completed | UpdateState::RollbackCompleted)
    })
}

fn runs_once(kind: WorkloadKind, workload: &Value) -> bool {
    let annotations = &workload["metadata"]["annotations"];
    kind == WorkloadKind::Job || annotations[ANNOTATION_RUN_TO_COMPLETION] == "true"
}

/// Makes a job run again. Its pods have the number of the run, too.
fn run_again(workload: &mut Value) {
    let iteration = &workload["metadata"]["annotations"][ANNOTATION_JOB_ITERATION];
    let iteration = iteration.as_str().and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    let next = iteration.saturating_add(1).to_string();
    set_annotation(workload, ANNOTATION_JOB_ITERATION, Some(next.clone()));
    if let Some(template) = workload.pointer_mut("/spec/template") {
        set_annotation(template, ANNOTATION_JOB_ITERATION, Some(next));
    }
}

/// Plans the update to a new specification.
pub(crate) fn update(
    found: &FoundService,
    new: &AppService,
    has_credentials: bool,
    cache: &Cache,
) -> DockerResult<PlannedUpdate> {
    update_from(&read_spec(found, cache)?, found, new, has_credentials, cache)
}

/// Like [`update`], for a service whose present specification is `old`.
fn update_from(
    old: &AppService,
    found: &FoundService,
    new: &AppService,
    has_credentials: bool,
    cache: &Cache,
) -> DockerResult<PlannedUpdate> {
    let refused = |why: &str| {
        Err(DockerError::unsupported(format!("rpc error: code = Unimplemented desc = {why}")))
    };
    if new.name != old.name {
        return refused("renaming services is not supported");
    }
    if new.mode.name() != old.mode.name() {
        return refused("service mode change is not allowed");
    }
    let namespace = found.workload.meta().namespace.as_deref().unwrap_or_default();
    let references = InNamespace { cache, namespace };
    check_references(new, Some(old), &references)?;
    let mut new = new.clone();
    spec::forget_returned_defaults(&mut new, old);
    let target = ServiceTarget::existing(&found.workload).ok_or_else(no_containers)?;
    let old = Box::new(spec::render(old, &target, &references)?);
    let mut new = Box::new(spec::render(&new, &target, &references)?);
    let warning = keep_replicas(&old.workload, &mut new.workload).map(|replicas| {
        let name = pontoon_docker_types::names::shown_name(found.workload.meta());
        format!(
            "{name} keeps its {replicas} replicas: the label {LABEL_AUTOSCALE} controls the \
             replica count"
        )
    });
    check_room(&new, cache)?;
    if new.kind != old.kind {
        return refused("a schedule cannot be added or removed; recreate the service");
    }
    let has_credentials = has_credentials && !credentials::is_referred(&found.workload, new.kind)?;
    // The Service may have been deleted by a user, or a manager has stopped while it replaced it.
    let is_complete = found.endpoint.is_some()
        || new.service.is_none()
        || !found.workload.meta().labels.contains_key(LABEL_DOCKER_SERVICE);
    if old == new && is_complete && !has_credentials && !is_paused(&found.workload) {
        let (workload, endpoint) = (WorkloadChange::Repeat(new.kind), EndpointChange::Keep);
        return Ok(PlannedUpdate { workload, endpoint, previous: None, warning });
    }
    let old_service = old.service.as_ref().filter(|_| is_complete);
    let new_service = new.service.as_ref();
    let endpoint = EndpointChange::between(old_service, new_service, found.endpoint.as_deref())?;
    // The controllers cannot roll back other kinds of workloads.
    let can_roll_back = matches!(new.kind, WorkloadKind::Deployment | WorkloadKind::DaemonSet);
    let previous = (can_roll_back && old != new).then(|| content(found)).transpose()?;
    let workload = WorkloadChange::Difference { old, new, has_credentials };
    Ok(PlannedUpdate { workload, endpoint, previous, warning })
}

/// Plans the update to a specification that knows nothing of the service; `None` if the service has
/// it already, and is not a job.
pub(crate) fn apply(
    found: &FoundService,
    wanted: &AppService,
    cache: &Cache,
) -> DockerResult<Option<PlannedUpdate>> {
    let present = read_spec(found, cache)?;
    let mut new = wanted.clone();
    new.name.clone_from(&present.name);
    new.spellings.clone_from(&present.spellings);
    // A change of the counter would restart the tasks.
    new.force_update = present.force_update;

    let plan = update_from(&present, found, &new, false, cache)?;
    let is_job = new.is_job();
    let is_done = matches!(plan.workload, WorkloadChange::Repeat(kind) if !is_job || kind == WorkloadKind::CronJob);
    Ok((!is_done).then_some(plan))
}

/// What [`ServiceChange::Apply`](crate::ServiceChange::Apply) would change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateEffect {
    Nothing,
    /// The tasks keep running.
    Settings,
    Tasks,
}

#[must_use]
pub fn effect(found: &FoundService, wanted: &AppService, cache: &Cache) -> UpdateEffect {
    match apply(found, wanted, cache).map(|plan| plan.map(|plan| plan.workload)) {
        Ok(None) => UpdateEffect::Nothing,
        Ok(Some(WorkloadChange::Difference { old, new, .. }))
            if old.workload["spec"]["template"] == new.workload["spec"]["template"] =>
        {
            UpdateEffect::Settings
        }
        // The usual error is a secret or a network that is yet to be created.
        Ok(Some(_)) | Err(_) => UpdateEffect::Tasks,
    }
}

/// Plans the rollback to the state before the last update. Another rollback reverts this one.
pub(crate) fn rollback(found: &FoundService, cache: &Cache) -> DockerResult<PlannedUpdate> {
    let Some(PreviousService { workload, service }) = previous::find(&found.workload, cache) else {
        return Err(DockerError::bad_request(format!(
            "rpc error: code = FailedPrecondition desc = service {} does not have a previous spec",
            found.id()
        )));
    };
    let present = found.endpoint.as_deref();
    let endpoint = match service {
        None => EndpointChange::between(Some(&json!({})), None, present)?,
        Some(content) => EndpointChange::restoring(content, &found.workload, present)?,
    };
    Ok(PlannedUpdate {
        workload: WorkloadChange::Restore(workload),
        endpoint,
        previous: Some(content(found)?),
        warning: None,
    })
}

/// The current specification of a service.
pub(crate) fn read_spec(found: &FoundService, cache: &Cache) -> DockerResult<AppService> {
    AppService::read(&found.workload, found.service(), cache).ok_or_else(no_containers)
}

fn no_containers() -> DockerError {
    DockerError::internal("the workload has no containers")
}

/// Whether an update has stopped after a failure. The same specification continues it.
fn is_paused(workload: &CachedObject) -> bool {
    let annotations = Some(&workload.meta().annotations);
    let status: Option<UpdateStatus> = docker::annotation(annotations, ANNOTATION_UPDATE_STATUS);
    status.is_some_and(|status| {
        matches!(status.state, UpdateState::Paused | UpdateState::RollbackPaused)
    })
}

/// The fields of the service's objects that users write.
fn content(found: &FoundService) -> DockerResult<PreviousService> {
    let content = |entry: &CachedObject| {
        let (value, _) = entry.object.value_and_managed_fields().map_err(DockerError::internal)?;
        DockerResult::Ok(previous::content(&value))
    };
    let service = found.endpoint.as_deref().map(content).transpose()?;
    Ok(PreviousService { workload: content(&found.workload)?, service })
}
