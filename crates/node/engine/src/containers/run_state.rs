//! Follows the runs of containers in the statuses of their pods. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, PodStatus};
use pontoon_agent_state::{EventCause, NodeEvent, StartFailure};
use pontoon_model::pod_state::PodPhase;
use pontoon_model::task_runs::{REASON_NOT_STARTED, REASON_REJECTED};
use pontoon_model::waiting_reason::WaitingReason;

use super::failures::exit_code;
use super::record::{DockerRun, RunPhase};

/// The exit code of a container whose exit was missed: that of SIGKILL.
pub(super) const LOST: i64 = 137;

/// The exit reasons of runs whose program never started.
const FAILED_STARTS: [&str; 2] = [REASON_REJECTED, REASON_NOT_STARTED];

impl DockerRun {
    /// Notes the newest status of the run's pod. `failure` is the cause of its container's last
    /// failed start.
    pub(super) fn observe(&mut self, status: &PodStatus, failure: Option<StartFailure>) {
        let container = status.container_statuses.iter().flatten().next();
        let Some(container) = container.filter(|_| self.is_active()) else { return };
        let has_ended = PodPhase::of(status).is_finished();
        self.restarts = u32::try_from(container.restart_count).unwrap_or(0);
        let state = container.state.clone().unwrap_or_default();
        if let Some(running) = state.running {
            self.phase = RunPhase::Running;
            self.started_at = running.started_at.map(|time| time.0);
            return;
        }
        if let Some(waiting) = state.waiting {
            let reason = WaitingReason::of(&waiting);
            let why = waiting.message.unwrap_or_else(|| reason.to_string());
            // The container will not start without a change.
            if reason.is_about_image() || matches!(reason, WaitingReason::Other(_)) {
                return self.fail(why, None);
            }
        }
        if !self.observe_exit(container, has_ended, failure) && has_ended {
            // The pod has failed before its container ran.
            self.fail(status.message.clone().unwrap_or_default(), None);
        }
    }

    /// Notes an exit of the container, if there is one. It may run again.
    fn observe_exit(
        &mut self,
        container: &ContainerStatus,
        has_ended: bool,
        failure: Option<StartFailure>,
    ) -> bool {
        let terminated = |state: &Option<ContainerState>| state.as_ref()?.terminated.clone();
        let exit = terminated(&container.state);
        let Some(exit) = exit.or_else(|| terminated(&container.last_state)) else { return false };
        let is_failed_start =
            exit.reason.as_deref().is_some_and(|reason| FAILED_STARTS.contains(&reason));
        if is_failed_start {
            self.fail(exit.message.unwrap_or_default(), failure);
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
    pub fn of_status(status: Option<&ContainerStatus>, failure: Option<StartFailure>) -> Self {
        let mut run = Self { phase: RunPhase::Starting, ..Self::default() };
        if let Some(status) = status {
            let has_ended = status.state.as_ref().is_some_and(|state| state.terminated.is_some());
            let phase = if has_ended { PodPhase::Succeeded } else { PodPhase::Running };
            let status = PodStatus {
                phase: Some(phase.as_str().to_owned()),
                container_statuses: Some(vec![status.clone()]),
                ..PodStatus::default()
            };
            run.observe(&status, failure);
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
            let failure = match &event.cause {
                Some(EventCause::StartFailed(failure)) => Some(failure.clone()),
                _ => None,
            };
            self.fail(event.message.clone(), failure);
        }
    }

    /// Notes that the run could not begin.
    pub(super) fn fail(&mut self, why: String, failure: Option<StartFailure>) {
        let unknown = || "the container could not be started".to_owned();
        self.error = Some(why).filter(|why| !why.is_empty()).unwrap_or_else(unknown);
        self.end(exit_code(failure.as_ref()), None);
        self.failure = failure;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::containers::failures::start_error;

    /// A starting run after the pod has reported these phases and states of its container.
    fn run(statuses: &[(&str, Value)]) -> DockerRun {
        run_with(statuses, None)
    }

    fn run_with(statuses: &[(&str, Value)], failure: Option<&StartFailure>) -> DockerRun {
        let mut run = DockerRun { phase: RunPhase::Starting, ..DockerRun::default() };
        for (phase, state) in statuses {
            let container = json!({
                "name": "main", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "state": state,
            });
            let status = json!({"phase": phase, "containerStatuses": [container]});
            run.observe(&serde_json::from_value(status).unwrap(), failure.cloned());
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
    fn a_run_fails_when_its_container_waits_for_a_change() {
        for (reason, expected) in [
            ("ContainerCreating", ""),
            ("PodInitializing", ""),
            ("CrashLoopBackOff", ""),
            ("ErrImageNeverPull", "ErrImageNeverPull"),
            ("InvalidImageName", "InvalidImageName"),
            ("CreateContainerConfigError", "CreateContainerConfigError"),
        ] {
            let waiting = run(&[("Pending", json!({"waiting": {"reason": reason}}))]);
            assert_eq!(waiting.error, expected);
            assert_eq!(waiting.is_active(), expected.is_empty(), "{reason}");
        }
    }

    #[test]
    fn programs_that_cannot_run_have_the_exit_codes_of_a_shell() {
        use StartFailure::{NoSuchUser, PortInUse, PortNotOpened, ProgramNotFound};

        let foreign = StartFailure::ProgramNotExecutable(pontoon_agent_state::NotExecutable {
            program: "/app".to_owned(),
            reason: "exec format error".to_owned(),
        });
        let in_use = PortInUse { port: 80, holder: "nginx (process 7)".to_owned() };
        let on_ipv6 = PortNotOpened { address: "[::1]:80".parse().unwrap(), reason: "no".into() };
        for (failure, code, text) in [
            (Some(ProgramNotFound("nosuch".into())), 127, "\"nosuch\": executable file not found"),
            (Some(ProgramNotFound("/x".into())), 127, "exec: \"/x\": stat /x: no such file"),
            (Some(foreign), 126, "exec: \"/app\": exec format error"),
            (Some(NoSuchUser("me".into())), 128, "unable to find user me:"),
            (Some(in_use), 128, "0.0.0.0:80 failed: port is already allocated by nginx"),
            (Some(on_ipv6), 128, "Bind for [::1]:80 failed: no"),
            (None, 128, "Permission denied"),
        ] {
            // The message decides nothing.
            let message = r#"cannot run "other": Permission denied"#;
            let status = ("Failed", exited(128, "StartError", message));
            let by_status = run_with(&[status], failure.as_ref());

            let mut by_event = run(&[]);
            by_event.observe_event(&NodeEvent {
                regarding: Default::default(),
                warning: true,
                reason: "Failed".into(),
                message: message.to_owned(),
                cause: failure.map(EventCause::StartFailed),
                at: Timestamp::UNIX_EPOCH,
            });

            for failed in [by_status, by_event] {
                assert_eq!((failed.phase, failed.exit_code), (RunPhase::Created, code), "{text}");
                let error = start_error("id", "web", &failed);
                assert!(error.message.contains(text), "{}", error.message);
            }
        }
    }
}
