//! The CSI volumes of the node, which the pods' workers and the volumes' tasks share.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use pontoon_plugins::KubeletDir;
use tokio::sync::Notify;

use super::drivers::CsiDrivers;
use super::state::VolumeState;
use super::volume::VolumeKey;

#[derive(Default)]
pub(super) struct Entry {
    pub state: VolumeState,
    /// Wakes the volume's task; `None` until it has one.
    pub task: Option<Arc<Notify>>,
}

impl Entry {
    pub(super) fn wake(&self) {
        if let Some(task) = &self.task {
            task.notify_one();
        }
    }
}

pub(super) struct CsiNode {
    pub dir: KubeletDir,
    pub run_dir: PathBuf,
    pub drivers: Arc<CsiDrivers>,
    /// Only a volume's own task removes it, or one of its publications.
    volumes: Mutex<BTreeMap<VolumeKey, Entry>>,
    /// Notified when a volume needs a task.
    pub added: Notify,
}

impl CsiNode {
    pub(super) fn new(dir: KubeletDir, run_dir: PathBuf) -> Self {
        Self {
            dir,
            run_dir,
            drivers: Arc::default(),
            volumes: Mutex::default(),
            added: Notify::new(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<VolumeKey, Entry>> {
        self.volumes.lock()
    }

    /// Calls `work` with the kubelet's directory, on a thread that may block.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let root = self.dir.root().to_owned();
        pontoon_blocking::spawn(move || work(&root)).await?
    }
}
