//! Runs a [one-off task](pontoon_model::one_off) for the client that attaches to it.

use std::time::Duration;

use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated};
use pontoon_agent_state::StartFailure;
use pontoon_container::{AttachStdin, AttachedStreams};
use pontoon_model::one_off::{REASON_AWAITS_CLIENT, is_one_off};
use pontoon_model::pod_state::PodExt;

use super::Agent;
use crate::pod::worker::{PodEvent, PodSnapshot};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Shorter than the time that a manager waits for the response.
const START_TIMEOUT: Duration = Duration::from_secs(50);
const REMOVED: &str = "the task was removed before the command ended";

/// A task with its client. Dropping this stops the command.
pub(crate) struct OneOffRun {
    agent: Agent,
    uid: String,
}

/// Why a command has no exit code of its own.
pub(crate) struct OneOffFailure {
    pub message: String,
    /// What a shell would return, if the program cannot be executed.
    pub code: Option<u8>,
}

impl From<&str> for OneOffFailure {
    fn from(message: &str) -> Self {
        Self { message: message.to_owned(), code: None }
    }
}

impl Agent {
    /// The uid of this pod, if it is a one-off task.
    pub(crate) fn one_off_task(&self, namespace: &str, name: &str) -> Option<String> {
        let pod = self.pod_snapshot(namespace, name)?.pod;
        pod.metadata.uid.clone().filter(|_| is_one_off(&pod))
    }

    /// Starts the command of the task with this uid, and returns its streams.
    pub(crate) async fn start_one_off(
        &self,
        uid: String,
        stdin: bool,
    ) -> Result<(OneOffRun, AttachedStreams), OneOffFailure> {
        let waiting = self.snapshot_by_uid(&uid).and_then(|task| state_of(&task)?.waiting.clone());
        if waiting.and_then(|waiting| waiting.reason).as_deref() != Some(REASON_AWAITS_CLIENT) {
            return Err("the task does not wait for a client".into());
        }

        let stdin = if stdin { AttachStdin::Once } else { AttachStdin::No };
        let streams = self.inner.waiting_clients.add(&uid, stdin).ok_or("too many clients wait")?;
        self.send_pod_event(&uid, PodEvent::ClientAttached);

        let run = OneOffRun { agent: self.clone(), uid };
        let streams = tokio::select! {
            biased;
            Ok(streams) = streams => streams,
            end = run.exit_code() => {
                return Err(end.err().unwrap_or_else(|| "the command's output is lost".into()));
            }
            () = tokio::time::sleep(START_TIMEOUT) => return Err("the task has not started".into()),
        };
        Ok((run, streams))
    }

    fn snapshot_by_uid(&self, uid: &str) -> Option<PodSnapshot> {
        self.lock().get(uid)?.snapshot()
    }
}

impl OneOffRun {
    /// Waits for the end of the command.
    pub(crate) async fn exit_code(&self) -> Result<i32, OneOffFailure> {
        loop {
            let task = self.agent.snapshot_by_uid(&self.uid).ok_or(REMOVED)?;
            if let Some(end) = end_of(&task) {
                return end;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for OneOffRun {
    fn drop(&mut self) {
        let Some(task) = self.agent.snapshot_by_uid(&self.uid) else { return };
        if state_of(&task).is_none_or(|state| state.terminated.is_none()) {
            self.agent.send_pod_event(&self.uid, PodEvent::ClientLeft);
        }
    }
}

fn state_of(task: &PodSnapshot) -> Option<&ContainerState> {
    task.status.container_statuses.as_ref()?.first()?.state.as_ref()
}

/// `None` while the command runs, or is about to. One that was stopped has not succeeded, even if
/// it has exited with 0.
fn end_of(task: &PodSnapshot) -> Option<Result<i32, OneOffFailure>> {
    let state = state_of(task)?;
    let Some(end) = &state.terminated else {
        return Some(Err(state.waiting.as_ref()?.message.as_deref()?.into()));
    };

    Some(match &task.status.message {
        _ if task.pod.is_terminating() => Err(REMOVED.into()),
        Some(message) => Err(message.as_str().into()),
        None => own_end(task, end),
    })
}

fn own_end(task: &PodSnapshot, end: &ContainerStateTerminated) -> Result<i32, OneOffFailure> {
    let failure = task.containers.values().find_map(|container| container.start_failure.as_ref());
    let (message, code) = match (end.reason.as_deref(), failure) {
        (Some("Completed" | "Error"), _) => return Ok(end.exit_code),
        (Some("OOMKilled"), _) => (Some("the task has run out of memory"), Some(137)),
        (_, Some(StartFailure::ProgramNotExecutable(_))) => (end.message.as_deref(), Some(126)),
        (_, Some(StartFailure::ProgramNotFound(_))) => (end.message.as_deref(), Some(127)),
        (reason, _) => (end.message.as_deref().or(reason), None),
    };
    Err(OneOffFailure { message: message.unwrap_or("the task has failed").to_owned(), code })
}
