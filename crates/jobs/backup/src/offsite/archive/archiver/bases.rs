//! Takes a database's base backups. They run beside the rounds, so the WAL keeps flowing.

use std::sync::Arc;

use futures::FutureExt;
use jiff::Timestamp;
use pontoon_backup_types::{ArchiveRecord, FailureKind, JOB_CLUSTER, JOB_NODE_PREFIX};
use pontoon_data_wire::backup::requests::{JobError, NodeRequest};
use pontoon_data_wire::wal_archive::{ArchiveContent, BaseBackup};
use pontoon_diagnosis::backup::{jobs, settings};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::Archiver;
use crate::offsite::archive::databases::Server;
use crate::offsite::archive::rules::{is_base_due, is_state_due, newest_base};
use crate::offsite::coordinator::BackupCoordinator;
use crate::offsite::jobs::Occasion;
use crate::offsite::plan::Job;
use crate::offsite::records::next_failure;

/// Dropping this cancels the backup.
pub(super) struct RunningBase {
    task: AbortOnDropHandle<Result<(), JobError>>,
    is_first_of_chain: bool,
}

/// Never returns if no base backup is running. Cancel safe.
pub(super) async fn until_finished(base: &mut Option<RunningBase>) -> Result<(), JobError> {
    let Some(base) = base else { return std::future::pending().await };
    (&mut base.task).await.map_err(|error| JobError::new(FailureKind::Other, error.to_string()))?
}

impl Archiver {
    pub(super) fn start_base_if_due(&mut self, server: &Server, record: &ArchiveRecord) {
        let (Some(head), Some(listing)) = (self.head(server), &self.listing) else { return };
        let failure = record.base_failure.as_ref();
        if self.base.is_some() || !is_base_due(&listing.snapshots, &head, failure, Timestamp::now())
        {
            return;
        }

        let is_first_of_chain = newest_base(&listing.snapshots, &head).is_none();
        let content = ArchiveContent::Base(BaseBackup {
            lsn: head.range.to,
            image: server.image.clone(),
            mount: server.location.container.mount_path.clone(),
        });
        let destination = listing.destination.clone();
        let tags = self.tags(&destination, server, head.chain, content).to_strings();
        let coordinator = self.coordinator.clone();
        let server = server.clone();

        tracing::info!(database = %self.name, "starting a base backup");
        let saving = async move {
            let request = |job| NodeRequest::BaseBackup { job };
            let saved = coordinator.add_to_archive(&destination, &server, tags, request).await?;
            let nested = destination.nested_name();
            coordinator.record_snapshot(&destination.root, &saved.id, nested).await;
            Ok::<(), JobError>(())
        };
        let task = AbortOnDropHandle::new(tokio::spawn(saving.boxed()));
        self.base = Some(RunningBase { task, is_first_of_chain });
    }

    /// Catches up on the state backup of [`Self::finish_base`], if an earlier leader has died before
    /// its end. A task tries once, and the schedule repeats a backup that fails.
    pub(super) fn save_state_if_missed(&mut self, server: &Server) {
        let (Some(head), None) = (self.head(server), &self.state_backup) else { return };
        let records = jobs(&self.coordinator.volumes.view.read());
        let succeeded = |job: &str| records.get(job).and_then(|record| record.succeeded);
        let of_node = succeeded(&format!("{JOB_NODE_PREFIX}{}", server.node));

        if is_state_due(self.snapshots(), &head, succeeded(JOB_CLUSTER).min(of_node)) {
            let saving = save_state(self.coordinator.clone(), server.node.clone());
            self.state_backup = Some(AbortOnDropHandle::new(tokio::spawn(saving.boxed())));
        }
    }

    /// A round has to follow, to archive the WAL up to the end of the backup.
    pub(super) async fn finish_base(
        &mut self,
        server: &Server,
        result: Result<(), JobError>,
        waiters: &[mpsc::Sender<()>],
    ) {
        let is_first_of_chain = self.base.take().is_some_and(|base| base.is_first_of_chain);
        match &result {
            Ok(()) => {
                tracing::info!(database = %self.name, "finished a base backup");
                Box::pin(self.list_again()).await;
            }
            Err(error) => {
                self.listing = None;
                tracing::warn!(database = %self.name, error = error.message, "a base backup failed");
            }
        }

        if result.is_ok() && is_first_of_chain {
            let saving = save_state(self.coordinator.clone(), server.node.clone());
            let waiters = waiters.to_vec();
            let task = tokio::spawn(saving.map(move |()| drop(waiters)).boxed());
            self.state_backup.replace(AbortOnDropHandle::new(task));
        }
        if let Some(mut record) = self.stored_record(server) {
            let earlier = record.base_failure.take();
            record.base_failure =
                result.err().map(|error| next_failure(earlier.as_ref(), &error, Timestamp::now()));
            self.store(server, &record).await;
        }
    }
}

/// A new chain can be that of a new database, or of a volume that it has switched to. A restore of
/// the cluster only finds the chain if the saved state knows about that.
async fn save_state(coordinator: BackupCoordinator, node: String) {
    let (settings, mut records) = {
        let cache = coordinator.volumes.view.read();
        (settings(&cache), jobs(&cache))
    };
    let Some(settings) = settings else { return };
    let round = settings.round(Timestamp::now());
    let occasion = Occasion { round, is_awaited: false, report: Arc::new(drop::<String>) };

    let record = records.remove(&format!("{JOB_NODE_PREFIX}{node}"));
    let has_snapshot = record.is_some_and(|record| record.snapshot.is_some());
    for job in [Job::Cluster, Job::Node { name: node, has_snapshot }] {
        let result = coordinator.run(&job, &occasion).await;
        coordinator.record_quietly(&job, &result).await;
    }
}
