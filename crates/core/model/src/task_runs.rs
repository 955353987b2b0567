//! The runs of the container of a Docker service. It is restarted in its pod, but Docker shows each
//! run as a task of its own.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};

use crate::task_record::TaskEnd;

/// Why a container has ended, in its status: it could not be created, and only the user can change
/// that; or it was stopped, since its health check had failed.
pub const REASON_REJECTED: &str = "Rejected";
pub const REASON_UNHEALTHY: &str = "Unhealthy";
/// Why it has ended if its program could not be executed. Pods of Kubernetes have this reason, too.
pub const REASON_NOT_STARTED: &str = "StartError";
/// How Docker ends the error of a task whose health check has failed. No field of a task says so.
pub const UNHEALTHY_SUFFIX: &str = ": dockerexec: unhealthy container";

/// A run that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct EndedRun {
    /// How often the container had been restarted before: 0 for the first run.
    pub number: u32,
    pub end: ContainerStateTerminated,
}

/// The last runs that have ended, oldest first: two at most, because the pod's status has no more.
#[must_use]
pub fn ended(pod: &Pod) -> Vec<EndedRun> {
    let Some(container) = first_container(pod) else { return Vec::new() };
    let states = [&container.last_state, &container.state].into_iter().flatten();
    let ends = states.filter_map(|state| state.terminated.as_ref());
    let runs = ends.map(|end| EndedRun { number: number_of(end, container), end: end.clone() });
    runs.collect()
}

/// The number of the run that the pod is in, or waits for.
#[must_use]
pub fn present(pod: &Pod) -> u32 {
    let Some(container) = first_container(pod) else { return 0 };
    let restarts = restarts(container);
    // While the container waits for its restart, the restart is not counted yet.
    let last = ended(pod).pop().filter(|_| is_waiting(container));
    last.map_or(restarts, |last| restarts.max(last.number.saturating_add(1)))
}

/// How the message of a run begins that was stopped for its Compose hook.
pub const HOOK_FAILED: &str = "post_start failed";

/// How a run has ended by itself, and Docker's words if it has failed.
#[must_use]
pub fn outcome(end: &ContainerStateTerminated) -> (TaskEnd, Option<String>) {
    let failure = |why: &str| {
        let text = format!("task: non-zero exit ({}){why}", end.exit_code);
        (TaskEnd::Failed, Some(text))
    };
    if let Some(why) = end.message.as_ref().filter(|why| why.starts_with(HOOK_FAILED)) {
        return failure(&format!(": {why}"));
    }
    match end.reason.as_deref() {
        Some(REASON_REJECTED) => (TaskEnd::Rejected, end.message.clone()),
        Some(REASON_UNHEALTHY) => failure(UNHEALTHY_SUFFIX),
        Some(REASON_NOT_STARTED) => {
            let why = end.message.as_deref().unwrap_or_default();
            (TaskEnd::Failed, Some(format!("starting container failed: {why}")))
        }
        _ if end.exit_code == 0 => (TaskEnd::Complete, None),
        Some("OOMKilled") => failure(": out of memory"),
        _ => failure(""),
    }
}

fn first_container(pod: &Pod) -> Option<&ContainerStatus> {
    pod.status.as_ref()?.container_statuses.as_ref()?.first()
}

fn restarts(container: &ContainerStatus) -> u32 {
    u32::try_from(container.restart_count).unwrap_or(0)
}

fn is_waiting(container: &ContainerStatus) -> bool {
    container.state.as_ref().is_some_and(|state| state.waiting.is_some())
}

/// The number of an ended run, with which nodes end the container's id: `pontoon://UID.NAME.2`.
fn number_of(end: &ContainerStateTerminated, container: &ContainerStatus) -> u32 {
    let id = end.container_id.as_deref().unwrap_or_default();
    let number = id.rsplit_once('.').and_then(|(_, number)| number.parse().ok());
    number.unwrap_or_else(|| {
        let state = container.state.as_ref();
        let is_present = state.is_some_and(|state| state.terminated.as_ref() == Some(end));
        restarts(container).saturating_sub(u32::from(!is_present && !is_waiting(container)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The numbers of the ended runs, and that of the present one.
    fn runs(restarts: u32, state: Value, last_state: Value) -> (Vec<u32>, u32) {
        let container = json!({"name": "c", "restartCount": restarts, "state": state,
                               "lastState": last_state});
        let pod = json!({"metadata": {}, "status": {"containerStatuses": [container]}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        (ended(&pod).iter().map(|run| run.number).collect(), present(&pod))
    }

    #[test]
    fn each_restart_begins_another_run() {
        let ended = |number: u32| {
            let id = format!("pontoon://uid.c.{number}");
            json!({"terminated": {"exitCode": 1, "containerID": id}})
        };
        let waiting = || json!({"waiting": {"reason": "CrashLoopBackOff"}});
        assert_eq!(runs(0, json!({"running": {}}), json!({})), (vec![], 0));
        assert_eq!(runs(0, waiting(), ended(0)), (vec![0], 1));
        assert_eq!(runs(1, json!({"running": {}}), ended(0)), (vec![0], 1));
        assert_eq!(runs(1, ended(1), ended(0)), (vec![0, 1], 1));
        // The image is pulled for the next run, which is counted already.
        assert_eq!(runs(2, waiting(), ended(1)), (vec![1], 2));
    }

    #[test]
    fn a_program_that_cannot_be_executed_is_named() {
        let end = json!({"exitCode": 128, "reason": REASON_NOT_STARTED,
                         "message": "cannot run \"/x\": No such file or directory"});
        let (end, error) = outcome(&serde_json::from_value(end).unwrap());
        assert_eq!(end, TaskEnd::Failed);
        assert!(error.unwrap().starts_with("starting container failed: cannot run \"/x\""));
    }

    #[test]
    fn runs_without_an_id_follow_the_restarts() {
        let ended = json!({"terminated": {"exitCode": 1}});
        assert_eq!(runs(2, json!({"running": {}}), ended.clone()), (vec![1], 2));
        assert_eq!(runs(2, ended, json!({})), (vec![2], 2));
    }
}
