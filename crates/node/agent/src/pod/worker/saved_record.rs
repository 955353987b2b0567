//! Keeps the pod's record on disk up to date, for the next daemon.

use pontoon_agent_state::pod_spec::is_docker_container;
use tracing::warn;

use super::PodWorker;
use crate::pod::record::PodRecord;

impl PodWorker {
    /// Whether a container of `docker run` has another name, network or limit than in its record.
    pub(super) fn has_unsaved_docker_settings(&self) -> bool {
        let differs = |saved: &PodRecord| {
            saved.pod.metadata.annotations != self.pod.metadata.annotations
                || saved.pod.spec != self.pod.spec
        };
        is_docker_container(&self.pod) && self.saved_record.as_ref().is_some_and(differs)
    }

    /// Writes the pod record if it changed.
    pub(super) fn save_record(&mut self) {
        // The record keeps the state before a shutdown, so that the pod resumes after the reboot.
        if self.state.shutdown.is_some() {
            return;
        }
        // A pod that only waits for its images needs no record yet.
        if self.saved_record.is_none() && self.state.is_starting() {
            return;
        }
        let status = self.reported_status.clone();
        let record = PodRecord { pod: self.pod.clone(), state: self.state.clone() };
        if self.saved_record.as_ref().is_some_and(|saved| !record.differs_from(saved)) {
            return;
        }
        match record.write(&self.dirs.data, status) {
            Ok(()) => self.saved_record = Some(record),
            Err(error) => warn!(%error, "cannot write a pod record"),
        }
    }
}
