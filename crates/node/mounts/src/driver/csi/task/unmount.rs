//! Unpublishes and unstages a volume. That needs the records and the driver, but no manager.

use pontoon_csi::messages::ReleaseRequest;
use tokio::time::Instant;
use tracing::{info, warn};

use super::super::marks;
use super::super::records::Record;
use super::super::state::{Attempts, Progress, Publication, PublicationKey, Setback, Wish};
use super::{VolumeTask, failed, path_for};
use crate::dirs::PodDirs;

impl VolumeTask {
    pub(super) async fn unpublish(&self, key: &PublicationKey) {
        let found = self.with(|state| {
            let publication = state.publications.get_mut(key)?;
            if publication.progress == Progress::Done {
                // The pod may have been given the volume again since this step was chosen.
                if matches!(publication.wish, Wish::Published(_)) {
                    return None;
                }
                publication.progress = Progress::Uncertain;
            }
            Some(publication.clone())
        });
        let Some(Publication { record, progress, .. }) = found else { return };
        let result = match progress {
            Progress::Absent => Ok(()),
            _ => self.unmark_and_release(&key.0, &record).await,
        };

        let (uid, name) = key;
        if let Err(setback) = result {
            let problem = self.with(|state| {
                state.publications.get_mut(key)?.attempts.note(setback, Instant::now())
            });
            if let Some((problem, pod)) = problem.zip(record.pod()) {
                warn!(volume = %self.key, pod = pod.name, problem, "cannot unpublish a volume");
                let message =
                    format!("UnmountVolume.TearDown failed for volume {name:?} : {problem}");
                self.cluster.record(&pod, true, "FailedUnmount", message);
            }
            return;
        }

        self.with(|state| {
            match state.publications.get_mut(key) {
                // The pod has come back, as after the restore of a backup.
                Some(Publication { wish: Wish::Published(_), progress, .. }) => {
                    *progress = Progress::Absent;
                }
                _ => drop(state.publications.remove(key)),
            }
            if progress != Progress::Absent && state.is_vacant() {
                (state.was_vacated, state.last_pod) = (true, Some(uid.clone()));
            }
            // Another pod may have waited for this one.
            state.hurry(false);
        });
        self.cluster.wake_pod(uid);
    }

    pub(super) async fn unstage(&self) {
        let stage = self.with(|state| {
            (state.is_staged, state.was_vacated, state.size) = (false, false, None);
            (state.usage, state.measuring) = (None, Attempts::default());
            state.stage.clone()
        });
        let Some(record) = stage else { return };
        let result = match record.is_staged() {
            true => self.release(&record).await,
            false => self.remove(&record).await,
        };

        match result {
            Ok(()) => {
                info!(volume = %self.key, "released a volume");
                let last_pod = self.with(|state| {
                    (state.stage, state.unstaging) = (None, Attempts::default());
                    state.hurry(false);
                    state.last_pod.take()
                });
                if let Some(uid) = last_pod {
                    self.cluster.wake_pod(&uid);
                }
            }
            Err(setback) => {
                if let Some(problem) = self.with(|it| it.unstaging.note(setback, Instant::now())) {
                    warn!(volume = %self.key, problem, "cannot unstage a volume");
                }
            }
        }
    }

    /// The marks go first, so that no daemon gives a container the empty directory.
    async fn unmark_and_release(&self, uid: &str, record: &Record) -> Result<(), Setback> {
        let dirs = PodDirs::new(self.node.dir.data_dir(), &self.node.run_dir, uid);
        let marked = record.clone();
        let unmarked = self.node.on_disk(move |root| marks::remove_all(&dirs, &marked.path(root)));
        unmarked.await.map_err(|error| failed("remove the volume's mark", &error))?;
        self.release(record).await
    }

    /// Has the driver undo what a record stands for, and removes the record.
    async fn release(&self, record: &Record) -> Result<(), Setback> {
        let driver = self.driver()?;
        let request =
            ReleaseRequest { volume_id: self.key.handle.clone(), path: path_for(&driver, record) };
        let result = match record.pod() {
            Some(_) => driver.client.unpublish(&request).await,
            None => driver.client.unstage(&request).await,
        };

        match result {
            Ok(()) => self.remove(record).await,
            // An inline volume ends with the first call, whose answer may have been lost.
            Err(error) if error.is_not_found() => {
                self.remove(record).await.map_err(|_| error.into())
            }
            Err(error) => Err(error.into()),
        }
    }
}
