//! Follows the runs of containers in the statuses of their pods. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, PodStatus};
use pontoon_agent_state::NodeEvent;
use pontoon_docker_types::error::DockerError;
use pontoon_model::task_runs::{REASON_NOT_STARTED, REASON_REJECTED};

use super::record::{DockerRun, RunPhase};

/// The exit codes of a shell for programs that cannot be executed, and Docker's for other failures.
const NOT_FOUND: i64 = 127;
const NOT_EXECUTABLE: i64 = 126;
const START_FAILED: i64 = 128;
/// The exit code of a container whose exit was missed: that of SIGKILL.
pub(super) const LOST: i64 = 137;

/// Why a pod's container waits, if it will not start without a change.
const FAILURES: [&str; 6] = [
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImagePullBackOff",
    "InvalidImageName",
];
/// The exit reasons of runs whose program never started.
const FAILED_STARTS: [&str; 2] = [REASON_REJECTED, REASON_NOT_STARTED];

impl DockerRun {
    /// Notes the newest status of the run's pod.
    pub(super) fn observe(&mut self, status: &PodStatus) {
        let container = status.container_statuses.iter().flatten().next();
        let Some(container) = container.filter(|_| self.is_active()) else { return };
        let has_ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        self.restarts = u32::try_from(container.restart_count).unwrap_or(0);
        let state = container.state.clone().unwrap_or_default();
        if let Some(running) = state.running {
            self.phase = RunPhase::Running;
            self.started_at = running.started_at.map(|time| time.0);
            return;
        }
        let waiting = state.waiting.as_ref();
        let reason = waiting.and_then(|waiting| waiting.reason.as_deref()).unwrap_or_default();
        if FAILURES.contains(&reason) {
            let message = waiting.and_then(|waiting| waiting.message.clone());
            return self.fail(message.unwrap_or_else(|| reason.to_owned()));
        }
        if !self.observe_exit(container, has_ended) && has_ended {
            // The pod has failed before its container ran.
            self.fail(status.message.clone().unwrap_or_default());
        }
    }

    /// Notes an exit of the container, if there is one. It may run again.
    fn observe_exit(&mut self, container: &ContainerStatus, has_ended: bool) -> bool {
        let terminated = |state: &Option<ContainerState>| state.as_ref()?.terminated.clone();
        let exit = terminated(&container.state);
        let Some(exit) = exit.or_else(|| terminated(&container.last_state)) else { return false };
        let is_failed_start =
            exit.reason.as_deref().is_some_and(|reason| FAILED_STARTS.contains(&reason));
        if is_failed_start {
            self.fail(exit.message.unwrap_or_default());
            return true;
        }
        let time = |time: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>| {
            time.map(|time| time.0)
        };
        self.started_at = time(exit.started_at).or(self.started_at).or(Some(Timestamp::now()));
        self.oom_killed = exit.reason.as_deref() == Some("OOMKilled");
        self.exit_code = exit.exit_code.into();
        self.finished_at = time(exit.finished_at);
        if has_ended {
            self.end(self.exit_code, self.finished_at);
        } else {
            self.phase = RunPhase::Restarting;
        }
        true
    }

    /// The current run of a container that `docker run` has not created.
    pub fn of_status(status: Option<&ContainerStatus>) -> Self {
        let mut run = Self { phase: RunPhase::Starting, ..Self::default() };
        if let Some(status) = status {
            let has_ended = status.state.as_ref().is_some_and(|state| state.terminated.is_some());
            let phase = if has_ended { "Succeeded" } else { "Running" }.to_owned();
            run.observe(&PodStatus {
                phase: Some(phase),
                container_statuses: Some(vec![status.clone()]),
                ..PodStatus::default()
            });
        }
        run
    }

    /// Notes a warning about the run's pod, which may say why it does not start.
    pub(super) fn observe_event(&mut self, event: &NodeEvent) {
        let is_failure = matches!(
            &*event.reason,
            "FailedCreatePodSandBox" | "FailedMount" | "SysctlForbidden" | "Failed"
        );
        if self.phase == RunPhase::Starting && event.warning && is_failure {
            self.fail(event.message.clone());
        }
    }

    /// Notes that the run could not begin.
    pub(super) fn fail(&mut self, why: String) {
        let code = match failed_program(&why) {
            Some((_, reason)) if reason.contains("denied") => NOT_EXECUTABLE,
            Some(_) => NOT_FOUND,
            None => START_FAILED,
        };
        let unknown = || "the container could not be started".to_owned();
        self.error = Some(why).filter(|why| !why.is_empty()).unwrap_or_else(unknown);
        self.end(code, None);
    }
}

/// Extracts the program that could not be executed, and the reason, from the runtime's error.
fn failed_program(error: &str) -> Option<(&str, &str)> {
    let (_, program) = error.split_once("cannot run \"")?;
    program.split_once("\": ")
}

/// Docker's message for a program that could not be executed.
fn program_error(program: &str, reason: &str) -> String {
    let reason = match reason {
        _ if reason.contains("denied") => "permission denied".to_owned(),
        _ if program.contains('/') => format!("stat {program}: no such file or directory"),
        _ => "executable file not found in $PATH".to_owned(),
    };
    format!("unable to start container process: exec: \"{program}\": {reason}: unknown")
}

/// The exit code and the message for an exec that could not start, from the runtime's error.
pub fn exec_failure(error: &str) -> (i64, String) {
    let (code, why) = match failed_program(error) {
        Some((program, reason)) => {
            let code = if reason.contains("denied") { NOT_EXECUTABLE } else { NOT_FOUND };
            (code, program_error(program, reason))
        }
        None => (NOT_EXECUTABLE, error.to_owned()),
    };
    (code, format!("OCI runtime exec failed: exec failed: {why}"))
}

/// The error for the client that has started the container. `docker run` derives its exit code from
/// Docker's messages.
pub(super) fn start_error(id: &str, name: &str, why: &str) -> DockerError {
    if let Some((program, reason)) = failed_program(why) {
        let why = program_error(program, reason);
        return DockerError::bad_request(format!(
            "failed to create shim task: OCI runtime create failed: runc create failed: {why}"
        ));
    }
    let port = why.split_once("host port ").and_then(|(_, rest)| rest.split_once('/'));
    if let Some((port, rest)) = port {
        if port.starts_with('[') {
            let why = rest.split_once(": ").map_or(rest, |(_, why)| why);
            return DockerError::internal(format!(
                "driver failed programming external connectivity on endpoint {name} ({id}): Bind for {port} failed: {why}"
            ));
        }
        let by = rest.split_once("in use by ").map_or("another program", |(_, program)| program);
        return DockerError::internal(format!(
            "driver failed programming external connectivity on endpoint {name} ({id}): Bind for 0.0.0.0:{port} failed: port is already allocated by {by}"
        ));
    }
    if let Some((_, user)) = why.split_once("no user or group ") {
        let user = user.split('"').nth(1).unwrap_or_default();
        return DockerError::internal(format!(
            "unable to find user {user}: no matching entries in passwd file"
        ));
    }
    DockerError::internal(why)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A starting run after the pod has reported these phases and states of its container.
    fn run(statuses: &[(&str, Value)]) -> DockerRun {
        let mut run = DockerRun { phase: RunPhase::Starting, ..DockerRun::default() };
        for (phase, state) in statuses {
            let container = json!({
                "name": "main", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "state": state,
            });
            let status = json!({"phase": phase, "containerStatuses": [container]});
            run.observe(&serde_json::from_value(status).unwrap());
        }
        run
    }

    fn exited(code: i32, reason: &str, message: &str) -> Value {
        json!({"terminated": {
            "exitCode": code, "reason": reason, "message": message,
            "startedAt": "2024-01-01T00:00:00Z", "finishedAt": "2024-01-01T00:00:05Z",
        }})
    }

    #[test]
    fn runs_begin_and_end_with_their_pods() {
        let waiting = || ("Pending", json!({"waiting": {"reason": "ContainerCreating"}}));
        let running = || ("Running", json!({"running": {"startedAt": "2024-01-01T00:00:00Z"}}));
        assert_eq!(run(&[waiting()]).phase, RunPhase::Starting);
        assert_eq!(run(&[waiting(), running()]).phase, RunPhase::Running);
        let restarting = run(&[running(), ("Running", exited(1, "Error", ""))]);
        assert_eq!((restarting.phase, restarting.exit_count), (RunPhase::Restarting, 0));
        // A short program may have ended before the first report.
        let ended = run(&[waiting(), ("Failed", exited(3, "OOMKilled", ""))]);
        assert_eq!((ended.phase, ended.exit_code, ended.exit_count), (RunPhase::Exited, 3, 1));
        assert!(ended.oom_killed && ended.finished_at > ended.started_at);
        let again = run(&[("Succeeded", exited(0, "Completed", "")), running()]);
        assert_eq!(again.phase, RunPhase::Exited, "a late report");
    }

    #[test]
    fn programs_that_cannot_run_have_the_exit_codes_of_a_shell() {
        for (message, code, text) in [
            (r#"cannot run "nosuch": No such file"#, 127, "\"nosuch\": executable file not found"),
            (r#"cannot run "/x": No such file"#, 127, "exec: \"/x\": stat /x: no such file"),
            (r#"cannot run "/etc": Permission denied"#, 126, "exec: \"/etc\": permission denied"),
            (r#"no user or group "me" in the image"#, 128, "unable to find user me:"),
            ("host port 80/tcp is in use by nginx (process 7)", 128, "port is already allocated"),
            ("something else", 128, "something else"),
        ] {
            let failed = run(&[("Failed", exited(128, "StartError", message))]);
            assert_eq!((failed.phase, failed.exit_code), (RunPhase::Created, code), "{message}");
            let error = start_error("id", "web", &failed.error);
            assert!(error.message.contains(text), "{}", error.message);
        }
    }
}
