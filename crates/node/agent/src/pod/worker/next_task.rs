//! The step from one task of a Docker service to the next. Both are runs of a container in the same
//! pod, but as in Swarm the next one inherits only named volumes: it gets a new sandbox, with new
//! namespaces and tmpfs mounts, and new anonymous volumes.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

use pontoon_agent_state::pod_spec::{all_containers, containers, docker_settings, is_task};
use tracing::warn;

use super::PodWorker;
use crate::ended_tasks::{EndedTasks, history_length};
use crate::pod::state::TrackedContainer;

impl PodWorker {
    /// The state of the pod's container, if that is a task which has ended. The containers of a pod
    /// with a sidecar share their files by the rules of Kubernetes.
    fn ended_task(&self) -> Option<TrackedContainer> {
        let mut all = all_containers(&self.pod);
        let only = all.next().filter(|_| all.next().is_none())?;
        let state = self.state.container(&only.name);
        let has_ended = state.exit().is_some();
        (has_ended && is_task(&self.pod) && docker_settings(&self.pod).is_some()).then_some(state)
    }

    /// Whether the container must not start before [`Self::renew_sandbox`]. The sandbox stays while
    /// `kubectl debug` uses it. It also stays if no manager has responded since the daemon started,
    /// because no other one could be set up.
    pub(super) fn needs_new_sandbox(&self, name: &str) -> bool {
        containers(&self.pod).iter().any(|container| container.name == name)
            && self.ended_task().is_some_and(|task| !task.lost)
            && !self.state.containers.values().any(TrackedContainer::is_running)
            && self.shared.assignments.borrow().complete
    }

    /// Replaces the sandbox of the last task. The pod keeps its addresses.
    pub(super) async fn renew_sandbox(&mut self) {
        // Otherwise, only the sandbox may know the exit.
        self.save_record();
        self.drop_sandbox().await;
        self.state.sandbox_lost(self.shared.now());
        self.prepare_sandbox().await;
    }

    /// The number of the run that the pod's container is in, or begins next.
    pub(super) fn present_run(&self) -> u32 {
        let Some(container) = containers(&self.pod).first() else { return 0 };
        let state = self.state.container(&container.name);
        state.restarts.saturating_add(state.exit().is_some().into())
    }

    /// Moves the anonymous volumes of the last task out of the way of a new sandbox.
    pub(super) async fn set_volumes_aside(&self) -> io::Result<()> {
        if is_task(&self.pod) {
            self.volumes.begin_history(&self.resolve_volumes(&self.pod))?;
        }

        let Some(task) = self.ended_task() else { return Ok(()) };
        let history = history_length(&self.pod, &self.shared.assignments.borrow());
        self.volumes.set_aside(self.resolve_volumes(&self.pod), task.restarts, history).await
    }

    /// Removes the logs of a container's runs before `first_kept` from the pod's directory. Those
    /// of tasks stay on the node. Their names, such as `3.log` and `3.log.1`, begin with the run.
    pub(super) fn retire_logs(&self, name: &str, first_kept: u32) -> io::Result<()> {
        let log = self.dirs.log(name, 0);
        let mut runs: BTreeMap<u32, Vec<PathBuf>> = BTreeMap::new();
        for entry in fs::read_dir(log.parent().unwrap_or(&log))? {
            let entry = entry?;
            let file = entry.file_name();
            let run = file.to_str().and_then(|file| file.split('.').next()?.parse::<u32>().ok());
            if let Some(run) = run.filter(|run| *run < first_kept) {
                runs.entry(run).or_default().push(entry.path());
            }
        }

        let is_first = containers(&self.pod).first().is_some_and(|first| first.name == name);
        for (run, files) in runs {
            if !is_first || !is_task(&self.pod) {
                files.iter().try_for_each(fs::remove_file)?;
                continue;
            }
            let history = history_length(&self.pod, &self.shared.assignments.borrow());
            let ended = EndedTasks::new(&self.shared.config.data_dir);
            // As on a full disk, which must not keep the next task from starting.
            if let Err(error) = ended.keep(&self.pod, run, &files, history) {
                warn!(%error, run, "cannot keep the log of a task");
                files.iter().for_each(|file| drop(fs::remove_file(file)));
            }
        }
        Ok(())
    }

    /// Keeps the logs of the last tasks of a pod that is removed.
    pub(super) fn keep_last_logs(&self) {
        if let Some(container) = containers(&self.pod).first().filter(|_| is_task(&self.pod)) {
            // A pod that never ran has no logs.
            drop(self.retire_logs(&container.name, u32::MAX));
        }
    }
}
