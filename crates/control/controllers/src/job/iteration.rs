//! Jobs that run again after an update, as Docker's job services do. An annotation has the number
//! of the requested run, and a condition in the status has the number of the run that the status
//! describes.

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, Key};
use pontoon_model::conditions::{self, ConditionStatus};
use pontoon_model::docker::job_iteration;
use pontoon_model::names::FINALIZER_JOB_TRACKING;
use pontoon_model::pod_state::PodExt;

use super::pods::{is_tracked, key_of};
use crate::edit;
use crate::plan::Plan;
use crate::replica_set::delete_pod;

/// The condition whose message is the number of the run.
const ITERATION: &str = "Iteration";

/// Whether the Job was changed to run again, and its status is still that of the last run.
pub(super) fn is_new(job: &Job) -> bool {
    let all = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let recorded = conditions::find(all, ITERATION);
    let recorded = recorded.and_then(|condition| condition.message.as_ref()?.parse().ok());
    job_iteration(&job.metadata) > recorded.unwrap_or(0)
}

/// Removes the pods of the last run, and then its results.
pub(super) fn begin(key: &Key, job: &Job, cache: &Cache, plan: &mut Plan) {
    let uid = job.metadata.uid.as_deref().unwrap_or_default();
    let mut has_pods = false;
    for pod in cache.controlled::<Pod>(uid) {
        has_pods = true;
        let pod_key = key_of(pod);
        // The pods are not counted any more.
        if let Some(entry) = cache.entry(&pod_key).filter(|_| is_tracked(pod)) {
            plan.push(edit::remove_finalizer(entry, &pod_key, FINALIZER_JOB_TRACKING));
        }
        if !pod.is_terminating() {
            plan.push(delete_pod(pod));
        }
    }
    if has_pods {
        return;
    }
    let condition = JobCondition {
        type_: ITERATION.to_owned(),
        status: ConditionStatus::True.to_string(),
        message: Some(job_iteration(&job.metadata).to_string()),
        ..JobCondition::default()
    };
    let status = JobStatus { conditions: Some(vec![condition]), ..JobStatus::default() };
    plan.actions.extend(edit::status_patch(key, &job.metadata, job.status.as_ref(), &status));
}
