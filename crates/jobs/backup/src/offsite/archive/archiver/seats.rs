//! What a round does for a database with a standby: it keeps a slot on both servers, so that
//! either can continue the archive after a promotion.

use futures::FutureExt;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_backup_types::{ArchiveRecord, FailureKind};
use pontoon_data_wire::backup::archive::{History, Inspection, ServerState};
use pontoon_data_wire::backup::requests::JobError;
use pontoon_data_wire::wal_archive::{DatabaseName, Fork, Lsn};
use tokio_util::task::AbortOnDropHandle;

use super::Archiver;
use crate::offsite::archive::databases::Server;
use crate::offsite::archive::rules::possible_forks;

/// How a new chain is related to the earlier ones.
pub(super) enum Origin {
    Unrelated,
    Forked(Fork, History),
    /// The server no longer has the WAL that follows the archive's end.
    Lost,
}

impl Archiver {
    /// Gives the peer's volume a record, so that its slot is dropped when archiving ends. The
    /// status is always on the home seat's. Returns whether the store has what it needs.
    pub(super) async fn mark_peer(&self, server: &Server) -> bool {
        let Some(volume) = server.peer_volume() else { return true };
        let stored = {
            let cache = self.coordinator.volumes.view.read();
            cache.get::<PersistentVolume>(None, volume).and_then(|volume| ArchiveRecord::of(volume))
        };
        let DatabaseName { namespace, stack, service } = self.name.clone();
        let record = ArchiveRecord { namespace, stack, service, ..ArchiveRecord::default() };
        stored.as_ref() == Some(&record)
            || self.coordinator.write_archive_record(volume, Some(&record)).await
    }

    /// Runs beside the round, because the standby's node may be down.
    pub(super) fn keep_standby_slot(&mut self, server: &Server, archived: Option<Lsn>) {
        let standby = server.pair.as_ref().and_then(|pair| pair.standby.clone());
        let Some((node, location)) = standby else { return };
        if self.standby_slot.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }

        let coordinator = self.coordinator.clone();
        let keeping = async move {
            let request = Inspection {
                keeps_slot: true,
                archived,
                is_standby: true,
                ..Inspection::of(location)
            };
            if let Err(error) = coordinator.inspect_server(&node, &request).await {
                tracing::debug!(node, error = error.message, "cannot keep a standby's slot");
            }
        };
        self.standby_slot = Some(AbortOnDropHandle::new(tokio::spawn(keeping.boxed())));
    }

    /// Asks the server where its WAL continues an earlier chain. That updates `state`.
    pub(super) async fn find_origin(
        &self,
        server: &Server,
        state: &mut ServerState,
    ) -> Result<Origin, JobError> {
        let Some(listing) = self.listing.as_ref().filter(|_| !self.is_chain_broken) else {
            return Ok(Origin::Unrelated);
        };
        let writer = &listing.destination.writer;
        let volume = &server.volume.saved.uid;
        let (forks, marks): (Vec<_>, Vec<_>) =
            possible_forks(&listing.snapshots, writer, volume, server.restored_at)
                .into_iter()
                .unzip();
        if marks.is_empty() {
            return Ok(Origin::Unrelated);
        }

        let request =
            Inspection { keeps_slot: true, marks, ..Inspection::of(server.location.clone()) };
        let answer = self.coordinator.inspect_server(&server.node, &request).await?;
        *state =
            answer.ok_or_else(|| JobError::new(FailureKind::Hook, "the primary has restarted"))?;
        let forked = state.continuation.take().and_then(|found| {
            Some(Origin::Forked(forks.into_iter().nth(found.mark)?, found.history))
        });
        Ok(forked.unwrap_or(Origin::Lost))
    }
}
