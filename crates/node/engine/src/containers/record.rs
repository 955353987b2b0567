//! The record of a container of `docker run`, which is stored on its node.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_agent_state::StartFailure;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::names::NAMESPACE_DEFAULT;
use serde::{Deserialize, Serialize};

use super::request::ContainerRequest;
use crate::host::PodIdentity;

/// The configuration and state of a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerRecord {
    pub name: String,
    pub created: Timestamp,
    /// The image reference in the client's request.
    pub image: String,
    /// The digest of the image's configuration.
    pub image_id: String,
    pub request: Arc<ContainerRequest>,
    /// The container's mounts. Anonymous volumes have their generated names.
    #[serde(default)]
    pub mounts: Vec<TaskMount>,
    #[serde(default)]
    pub run: DockerRun,
    /// Whether the container was removed. Requests in progress may still hold this record.
    #[serde(skip)]
    pub is_removed: bool,
    /// Whether a client restarts the container. It is then kept at the end of its run, even with
    /// `--rm`.
    #[serde(skip)]
    pub is_restarting: bool,
}

/// The newest run of a container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DockerRun {
    pub phase: RunPhase,
    /// The pod of the run, until it is deleted.
    pub pod: Option<RunPod>,
    pub started_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
    pub exit_code: i64,
    /// Why the container could not be started.
    pub error: String,
    /// The cause of `error`, for the client that waits for the start.
    #[serde(skip)]
    pub failure: Option<StartFailure>,
    pub oom_killed: bool,
    pub restarts: u32,
    /// Whether a user stopped the container. Its restart policy then does not start it again,
    /// except `always` when the daemon starts.
    pub stopped_by_user: bool,
    /// Whether the container was stopped for the restore of a volume, and starts again after it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_volume: bool,
    /// How many runs have ended since the daemon started. Shows an exit to waiting clients even if
    /// the next run has begun already.
    #[serde(skip)]
    pub exit_count: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunPhase {
    /// The container has not run yet.
    #[default]
    Created,
    /// A client waits for the container's start.
    Starting,
    Running,
    /// The container has exited, and its restart policy starts it again soon.
    Restarting,
    Exited,
}

/// The pod of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPod {
    pub name: String,
    pub uid: String,
}

impl RunPod {
    /// The mirror of the pod with this name, whatever its uid.
    pub(crate) fn mirror(name: &str) -> PodIdentity {
        let (namespace, name) = (NAMESPACE_DEFAULT.to_owned(), name.to_owned());
        PodIdentity { namespace, name, uid: String::new() }
    }
}

impl DockerRun {
    /// Whether the run can be stopped. For Docker's clients, a restarting container is running.
    pub fn is_active(&self) -> bool {
        matches!(self.phase, RunPhase::Starting | RunPhase::Running | RunPhase::Restarting)
    }

    /// Records the end of the run.
    pub(crate) fn end(&mut self, exit_code: i64, at: Option<Timestamp>) {
        // A container whose program could not be executed was never running.
        let has_run = self.started_at.is_some();
        self.phase = if has_run { RunPhase::Exited } else { RunPhase::Created };
        self.exit_code = exit_code;
        self.finished_at = at.or_else(|| has_run.then(Timestamp::now));
        self.exit_count += 1;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_cause_of_a_failed_start_is_not_stored() {
        let stored = json!({"phase": "created", "exitCode": 127, "error": "cannot run"});
        let run: DockerRun = serde_json::from_value(stored).unwrap();
        assert_eq!((run.exit_code, run.error.as_str(), &run.failure), (127, "cannot run", &None));

        let failure = Some(StartFailure::ProgramNotFound("app".to_owned()));
        let with_cause = DockerRun { failure, ..run.clone() };
        assert_eq!(json!(with_cause), json!(run));
    }
}
