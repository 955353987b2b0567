//! Keeps the directories of the node's PersistentVolumes as the assignments say, and reports their
//! state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_agent_state::{Assignments, Report, ReportQueue};
use pontoon_model::names::{ANNOTATION_REPLICATION_SUPPORT, ANNOTATION_VOLUMES_DIRECTORY};
use pontoon_model::replicated::is_replicated;
use pontoon_model::volumes::{VolumeState, is_provisioned_here, only_node};
use pontoon_mounts::{VolumeStore, volumes_dir};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::AgentConfig;

/// The pause before the next attempt for a volume that has a problem or is still in use.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The annotations by which a node says which volumes it can have.
pub(crate) fn annotations(config: &AgentConfig) -> BTreeMap<String, String> {
    let directory = volumes_dir(&config.data_dir).into_os_string().into_string().ok();
    let support = pontoon_drbd::check_host().err().unwrap_or_else(|| "true".to_owned());

    let directory = directory.map(|path| (ANNOTATION_VOLUMES_DIRECTORY.to_owned(), path));
    directory.into_iter().chain([(ANNOTATION_REPLICATION_SUPPORT.to_owned(), support)]).collect()
}

/// Keeps the node's volumes as the assignments say.
pub(crate) struct VolumeDirectories {
    pub config: AgentConfig,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    pub report_queue: Arc<ReportQueue>,
}

impl VolumeDirectories {
    /// Runs until `shutdown`.
    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        let store = VolumeStore::new(&self.config.data_dir, &self.config.run_dir);
        let finish_removals = store.clone();
        drop(pontoon_blocking::spawn(move || finish_removals.finish_removals()).await);
        // The versions of the volumes that need nothing more.
        let mut settled: BTreeMap<String, Arc<PersistentVolume>> = BTreeMap::new();
        loop {
            let assignments = self.assignments.borrow_and_update().clone();
            let mut has_waiting = false;
            let mine = self.volumes_of_node(&assignments);
            settled.retain(|name, _| mine.contains_key(name));
            for (name, volume) in &mine {
                if settled.get(name).is_some_and(|known| Arc::ptr_eq(known, volume)) {
                    continue;
                }
                let (worker, checked) = (store.clone(), volume.clone());
                let state = pontoon_blocking::spawn(move || worker.sync(&checked)).await;
                let Ok(Some(state)) = state else {
                    has_waiting = true;
                    continue;
                };
                has_waiting |= state.problem.is_some();
                if state.problem.is_none() {
                    settled.insert(name.clone(), volume.clone());
                }
                if state != VolumeState::of(volume) {
                    let uid = volume.metadata.uid.clone().unwrap_or_default();
                    self.report_queue.put(Report::Volume { name: name.clone(), uid, state });
                }
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = self.assignments.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_INTERVAL), if has_waiting => {}
            }
        }
    }

    /// The volumes that this node keeps, by name.
    fn volumes_of_node(
        &self,
        assignments: &Assignments,
    ) -> BTreeMap<String, Arc<PersistentVolume>> {
        let node = Some(self.config.node_name.as_str());
        let is_here = |volume: &PersistentVolume| {
            assignments.complete
                && is_provisioned_here(volume)
                && only_node(volume) == node
                && !is_replicated(volume)
        };
        let mine = assignments.volumes.iter().filter(|(_, volume)| is_here(volume));
        mine.map(|((_, name), volume)| (name.clone(), volume.clone())).collect()
    }
}
