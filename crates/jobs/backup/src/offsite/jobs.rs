//! Runs one job, for the schedule or for a command.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_backup_types::FailureKind;
use pontoon_data_wire::backup::requests::{JobError, NodeRequest, Outcome, SnapshotJob};
use pontoon_data_wire::backup_layout::{BackupKind, BackupTags};
use pontoon_distribution::records::{ImageRecords, SharedImages};
use pontoon_store::Read;
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::backup_sets::{BackupSet, BackupVolumes};

use super::coordinator::BackupCoordinator;
use super::plan::Job;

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
            Job::Node { name, has_snapshot } => self.save_node(name, *has_snapshot, occasion).await,
            Job::Volumes(set) => self.save_set(set, occasion).await,
            Job::Verify => self.test_cluster(occasion).await,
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

        if set.dump.is_none() {
            return self.save_one_moment(set, occasion).await;
        }
        let mut refusal = match self.save_dump(set, occasion).await {
            Ok(Some(outcome)) => {
                return require_image(Outcome { is_dump: true, ..outcome }, &set.node);
            }
            Ok(None) => return self.save_without_dump(set, occasion).await,
            Err(error) if error.kind == FailureKind::Pause => error,
            Err(error) => return Err(error),
        };

        // The failure stays, because the user has asked for a backup without a pause.
        let result = self.save_without_dump(set, occasion).await;
        refusal.message += &format!(". Its files are {}", fate(&result));
        match &result {
            Ok(_) => {
                let name = set.volumes[0].0.saved.title();
                refusal.message += &format!(
                    "; the dump will be retried with the next scheduled backup, or you can run \
                     `pontoon backup now {name}`"
                );
            }
            // The volume has no backup of this round, so this cause decides about the retry.
            Err(error) => refusal.kind = error.kind,
        }
        Err(JobError { fallback: result.ok().map(Box::new), ..refusal })
    }

    /// Saves the volume of a dump as files, together with the other volumes of its pods.
    async fn save_without_dump(
        &self,
        set: &BackupSet,
        occasion: &Occasion,
    ) -> Result<Outcome, JobError> {
        let volume = &set.volumes[0].0.saved;
        let whole = BackupVolumes::set_without_dump(&self.volumes.view.read(), volume);
        let whole = whole.filter(|whole| !whole.is_held).ok_or_else(|| {
            JobError::new(
                FailureKind::Other,
                "a volume used by the same pod is being moved or restored",
            )
        })?;

        let outcome = Box::pin(self.save_one_moment(&whole, occasion)).await?;
        let sizes = whole.volumes.iter().zip(&outcome.volume_bytes);
        let own = sizes.filter(|((member, _), _)| member.saved == *volume);
        let bytes = own.map(|(_, bytes)| *bytes).sum();
        Ok(Outcome { bytes, volume_bytes: vec![bytes], ..outcome })
    }

    async fn save_one_moment(
        &self,
        set: &BackupSet,
        occasion: &Occasion,
    ) -> Result<Outcome, JobError> {
        if let Some(outcome) = self.save_clones(set, occasion).await? {
            return Ok(outcome);
        }

        let result = self.save_files(set, false, occasion).await;
        if self.note_pause(set, &result).await
            && result.is_err()
            && let Some(outcome) = self.save_clones(set, occasion).await?
        {
            return Ok(outcome);
        }
        match result {
            Ok(outcome) => Ok(outcome),
            Err(error) if error.kind == FailureKind::Node => {
                Err(self.save_without_binds(set, error, occasion).await)
            }
            Err(error) if error.kind == FailureKind::Pause => {
                let error = self.save_without_binds(set, error, occasion).await;
                Err(self.save_hook_output(set, error, occasion).await)
            }
            Err(error) => Err(error),
        }
    }

    /// `None` if the set is to be saved as files.
    async fn save_dump(
        &self,
        set: &BackupSet,
        occasion: &Occasion,
    ) -> Result<Option<Outcome>, JobError> {
        let source = set.dump.clone();
        let (Some(source), [(volume, files)]) = (source, &set.volumes[..]) else { return Ok(None) };

        let mut job = self.snapshot_job(BackupKind::Volumes, &set.node, occasion).await?;
        job.tags.volumes = vec![volume.saved.clone()];
        job.tags.is_dump = true;
        job.tags.started = Some(Timestamp::now());

        let volume = (volume.saved.claim.clone(), files.clone());
        let request = NodeRequest::Dump { job, volume, source };
        let outcome = self.run_on(&set.node, &request, &*occasion.report).await?;
        Ok(outcome.snapshot.is_some().then_some(outcome))
    }

    /// A bind that is missing, empty or busy must not leave the volumes of its pods without a backup.
    async fn save_without_binds(
        &self,
        set: &BackupSet,
        mut error: JobError,
        occasion: &Occasion,
    ) -> JobError {
        let mut rest = BackupSet { is_partial: true, ..set.clone() };
        rest.volumes.retain(|(volume, _)| volume.saved.bind_path().is_none());
        if (1..set.volumes.len()).contains(&rest.volumes.len()) {
            let result = self.save_files(&rest, false, occasion).await;
            error.message += &format!(
                ". The backup was retried without the bind mounts, and the volumes were {}",
                fate(&result)
            );
        }
        error
    }

    /// Saves what the hooks of a set have written before its pause failed, and says so in `error`.
    async fn save_hook_output(
        &self,
        set: &BackupSet,
        mut error: JobError,
        occasion: &Occasion,
    ) -> JobError {
        let mut output = BackupSet { pause_seconds: 0, is_partial: true, ..set.clone() };
        output.volumes.retain(|(volume, _)| error.hook_output.contains(&volume.saved.claim));
        if output.volumes.is_empty() {
            return error;
        }

        let result = self.save_files(&output, true, occasion).await;
        let names = Vec::from_iter(output.volumes.iter().map(|(volume, _)| volume.saved.title()));
        error.message +=
            &format!(". The backup hook's output in {} was {}", names.join(", "), fate(&result));
        error
    }

    pub(super) async fn save_files(
        &self,
        set: &BackupSet,
        skips_hooks: bool,
        occasion: &Occasion,
    ) -> Result<Outcome, JobError> {
        let mut job = self.snapshot_job(BackupKind::Volumes, &set.node, occasion).await?;
        job.tags.volumes = set.volumes.iter().map(|(volume, _)| volume.saved.clone()).collect();
        job.tags.is_partial = set.is_partial;
        job.tags.is_consistent = set.pause_seconds > 0;
        let volumes = set.volumes.iter().map(|(it, files)| (it.saved.claim.clone(), files.clone()));
        let pause_seconds = set.pause_seconds.unsigned_abs();

        let (volumes, filled) = (volumes.collect(), set.filled_directories());
        let request = NodeRequest::Volumes { job, volumes, filled, pause_seconds, skips_hooks };
        self.run_on(&set.node, &request, &*occasion.report).await
    }
}

/// Reports a dump that was saved without its image.
fn require_image(dump: Outcome, node: &str) -> Result<Outcome, JobError> {
    let Some(image) = &dump.damaged_image else { return Ok(dump) };
    let message = format!(
        "the dump was backed up without its image {image:.300}, which is damaged on node {node}; \
         build or load the image again, then run `pontoon backup now`"
    );
    // This kind waits for the next round. A dump is expensive, and a retry can't fix the image.
    Err(JobError { fallback: Some(Box::new(dump)), ..JobError::new(FailureKind::Pause, message) })
}

/// What has become of a backup that was made in place of a failed one.
fn fate(result: &Result<Outcome, JobError>) -> String {
    match result {
        Ok(outcome) => format!("saved as {:.8}", outcome.snapshot.as_deref().unwrap_or_default()),
        Err(error) => format!("not saved either: {}", error.message),
    }
}

/// The outcome of a job that has measured the repository.
pub(super) fn sized(bytes: u64) -> Outcome {
    Outcome { bytes, ..Outcome::default() }
}
