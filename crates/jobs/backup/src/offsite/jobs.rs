//! Runs one job, for the schedule or for a command.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_distribution::records::{ImageRecords, SharedImages};
use pontoon_model::backups::FailureKind;
use pontoon_store::Read;
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::backup_layout::{BackupKind, BackupTags};
use pontoon_volumes::backup_sets::BackupSet;

use super::coordinator::BackupCoordinator;
use super::plan::Job;
use super::requests::{JobError, NodeRequest, Outcome, SnapshotJob};

/// Why a job runs, and who hears of its progress.
#[derive(Clone)]
pub(super) struct Occasion {
    pub round: Timestamp,
    /// Whether a person waits for it.
    pub is_awaited: bool,
    pub report: Arc<ReportStep>,
}

impl BackupCoordinator {
    /// Runs a job, without recording its result.
    pub(super) async fn run(&self, job: &Job, occasion: &Occasion) -> Result<Outcome, JobError> {
        match job {
            Job::Cluster => self.save_state(occasion).await,
            Job::Images => self.save_images(occasion).await,
            Job::Node { name, has_snapshot } => self.save_node(name, *has_snapshot, occasion).await,
            Job::Volumes(set) => self.save_set(set, occasion).await,
            Job::Prune => self.prune_now(occasion).await.map(|pruned| sized(pruned.size)),
            Job::Check { reads_all } => {
                self.check_now(*reads_all, occasion).await.map(|checked| sized(checked.size))
            }
        }
    }

    pub(super) async fn loaded_images(&self) -> Result<SharedImages, JobError> {
        let records = ImageRecords(self.volumes.objects.store().clone());
        Ok(records.shared_images(Read::Linearizable).await?)
    }

    /// What tells this cluster from others that have its ID.
    pub(super) async fn writer(&self) -> Result<String, JobError> {
        Ok(ImageRecords(self.volumes.objects.store().clone()).restored().await?)
    }

    pub(super) async fn snapshot_job(
        &self,
        kind: BackupKind,
        node: &str,
        occasion: &Occasion,
    ) -> Result<SnapshotJob, JobError> {
        Ok(SnapshotJob {
            repository: read_repository(&self.volumes.objects).await?,
            host: self.cluster.clone(),
            tags: BackupTags::new(kind, occasion.round, &self.writer().await?, node),
            is_awaited: occasion.is_awaited,
        })
    }

    async fn save_node(
        &self,
        node: &str,
        has_snapshot: bool,
        occasion: &Occasion,
    ) -> Result<Outcome, JobError> {
        // A dead node that has never had containers has its own problem, and none with backups.
        // A node of an older version fails: nothing saves its containers and named volumes.
        let is_alive = self.live_nodes().iter().any(|name| name == node);
        if !has_snapshot && (!is_alive || !self.has_containers(node).await?) {
            return Ok(Outcome::default());
        }

        let job = self.snapshot_job(BackupKind::Node, node, occasion).await?;
        self.run_on(node, &NodeRequest::Engine { job }, &*occasion.report).await
    }

    async fn save_set(&self, set: &BackupSet, occasion: &Occasion) -> Result<Outcome, JobError> {
        if set.is_held {
            let message = "its data is being moved or restored";
            return Err(JobError::new(FailureKind::Other, message));
        }

        let mut job = self.snapshot_job(BackupKind::Volumes, &set.node, occasion).await?;
        job.tags.volumes = set.volumes.iter().map(|(volume, _)| volume.saved.clone()).collect();
        job.tags.is_consistent = set.pause_seconds > 0;
        let volumes = set.volumes.iter().map(|(it, files)| (it.saved.claim.clone(), files.clone()));
        let pause_seconds = set.pause_seconds.unsigned_abs();

        let (volumes, filled) = (volumes.collect(), set.filled_directories());
        let request = NodeRequest::Volumes { job, volumes, filled, pause_seconds };
        self.run_on(&set.node, &request, &*occasion.report).await
    }
}

/// The outcome of a job that has measured the repository.
pub(super) fn sized(bytes: u64) -> Outcome {
    Outcome { bytes, ..Outcome::default() }
}
