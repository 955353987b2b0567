//! Recovers a PostgreSQL database from its WAL archive, into a volume that no pod has used yet.

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::why_pods_avoid;
use pontoon_distribution::records::ImageRecords;
use pontoon_local_volumes::ClaimName;
use pontoon_local_volumes::download::{BackupFiles, DownloadRequest};
use pontoon_local_volumes::wal_archive::{
    ArchiveSnapshot, DatabaseName, RecoveryPoint, WalArchive,
};
use pontoon_restic::Client;

use crate::backup_access::read_repository;
use crate::backup_reader::{BackupReader, PATIENCE};
use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::duplicate::Duplicates;
use crate::hold::VolumeHold;

/// Recovers a PostgreSQL database to a point in time, into a new volume.
#[derive(Clone, Copy)]
pub struct Recoveries<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Recoveries<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Lists a database's archive on the backup target.
    ///
    /// # Errors
    /// When backups are not set up, or the target cannot be read.
    pub async fn archive(self, database: &DatabaseName) -> Result<WalArchive, RpcError> {
        let repository = read_repository(&self.coordinator.objects).await?;
        let listed = Client::new(repository).patience(PATIENCE).snapshots().await;
        let listed = listed.map_err(|error| RpcError::unavailable(error.message))?;

        let host = self.coordinator.records.cluster().await?.id;
        let writer = ImageRecords(self.coordinator.objects.store().clone()).restored().await?;
        Ok(WalArchive::of(&ArchiveSnapshot::history(&listed, &host, &writer), database))
    }

    /// Plans a recovery to exactly this time, or else to the latest one. Changes nothing.
    ///
    /// # Errors
    /// When the archive cannot be read, or the time is outside of its windows.
    pub async fn plan(
        self,
        database: &DatabaseName,
        time: Option<Timestamp>,
    ) -> Result<RecoveryPoint, RpcError> {
        self.archive(database).await?.point_at(time).map_err(|outside| {
            RpcError::conflict(format!("can't restore {}: {outside}", database.service))
        })
    }

    /// Gives an existing claim the recovered data, and erases what it had. An unbound claim gets
    /// its volume on the node `preferred`, if that suits. Only the leader may call this, and a
    /// repeated call starts over.
    ///
    /// # Errors
    /// When the archive cannot be replayed, or the node lacks disk space. The claim's data is
    /// unchanged then.
    pub async fn recover(
        self,
        point: &RecoveryPoint,
        claim: &ClaimName,
        preferred: Option<&str>,
        report: &ReportStep,
    ) -> Result<(), RpcError> {
        if claim.namespace != point.claim.namespace {
            return Err(RpcError::bad_request("a database can only be restored in its namespace"));
        }
        let repository = Box::new(read_repository(&self.coordinator.objects).await?);
        let volume = self.provision(claim, preferred, point.bytes).await?;
        let node = volume.node.clone();

        let operation = new_operation();
        let request = DownloadRequest {
            claim: claim.clone(),
            operation: operation.clone(),
            files: BackupFiles::Recovered { repository, point: Box::new(point.clone()) },
            host: None,
        };
        let report = |size: String| {
            report(format!("recovering to {:.0} on node {node}, {size}", point.time));
        };
        Box::pin(BackupReader::new(self.coordinator).download(&node, &request, &report)).await?;

        // An earlier leader may have died with a hold.
        let holds = [VolumeHold::take_over(&self.coordinator.objects, &volume.data).await?];
        let volumes = [volume];
        let duplicates = Duplicates::new(self.coordinator);
        Box::pin(duplicates.replace_and_erase(&volumes, &holds, &node, &operation)).await
    }

    async fn provision(
        self,
        claim: &ClaimName,
        preferred: Option<&str>,
        bytes: u64,
    ) -> Result<ClaimedVolume, RpcError> {
        if self.coordinator.has_volume(claim).await? {
            return self.coordinator.find(claim).await;
        }

        let stored = self.coordinator.stored_volumes().await;
        let best = stored.into_iter().max_by_key(|(node, stored)| {
            let cache = self.coordinator.view.read();
            let suits = why_pods_avoid(&cache, node, &claim.namespace, &claim.name).is_none();
            let is_preferred = preferred == Some(node.as_str());
            (suits, stored.free_bytes > bytes, is_preferred, stored.free_bytes)
        });
        let (node, _) =
            best.ok_or_else(|| RpcError::unavailable("no node responds; see `pontoon node ls`"))?;
        Duplicates::new(self.coordinator).provision_on(claim, &node).await
    }
}
