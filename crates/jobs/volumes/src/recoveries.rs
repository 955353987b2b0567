//! Recovers a PostgreSQL database from its WAL archive, into a volume that no pod has used yet.

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::records_named;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::download::{BackupFiles, DownloadRequest};
use pontoon_data_wire::wal_archive::{ArchiveSnapshot, DatabaseName, RecoveryPoint, WalArchive};
use pontoon_distribution::records::ImageRecords;
use pontoon_model::docker_volumes::VolumeLabels;
use pontoon_restic::Client;

use crate::backup_access::{read_damage, read_repository};
use crate::backup_reader::{BackupReader, RETRY_TIMEOUT};
use crate::coordinator::{ReportStep, VolumeCoordinator, new_operation};
use crate::duplicate::Duplicates;
use crate::hold::VolumeHold;
use crate::restore::Restores;

/// The volume that gets the recovered data, in the namespace of the database.
#[derive(Clone, Debug)]
pub enum RecoveryTarget {
    /// The name of an existing claim, which may be unbound.
    Claim(String),
    /// A named volume of Docker. If no node has it yet, it is created with these labels.
    Docker { name: String, labels: VolumeLabels },
}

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
        let listed = Client::new(repository).retry_timeout(RETRY_TIMEOUT).snapshots().await;
        let listed = listed.map_err(|error| RpcError::unavailable(error.message))?;

        let host = self.coordinator.records.cluster().await?.id;
        let writer = ImageRecords(self.coordinator.objects.store().clone()).restored().await?;
        let damaged = read_damage(&self.coordinator.objects).await?;
        let history = ArchiveSnapshot::history(&listed, &host, &writer);
        Ok(WalArchive::of(&history, database).avoiding(damaged))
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

    /// Gives a volume the recovered data, and erases what it had. A volume that doesn't exist yet is
    /// created on the node `preferred`, if that responds. Returns the volume's node. Only the leader
    /// may call this, and a repeated call starts over.
    ///
    /// # Errors
    /// When the archive cannot be replayed, or the node lacks disk space. The volume is unchanged
    /// then.
    pub async fn recover(
        self,
        point: &RecoveryPoint,
        target: &RecoveryTarget,
        preferred: Option<&str>,
        report: &ReportStep,
    ) -> Result<String, RpcError> {
        let namespace = point.claim.namespace.clone();
        let name = match target {
            RecoveryTarget::Claim(name) => name.clone(),
            RecoveryTarget::Docker { name, labels } => match self.claim_of_docker_volume(name) {
                Some(claim) => claim,
                None => {
                    let node = self.choose_node(preferred).await?;
                    let restores = Restores::new(self.coordinator);
                    let new =
                        restores.docker_volume_on(node.clone(), namespace, name, labels.clone())?;
                    let operation = self.download(point, &new.claim, &node, report).await?;
                    Box::pin(restores.create(new, operation)).await?;
                    return Ok(node);
                }
            },
        };

        let claim = ClaimName { namespace, name };
        let duplicates = Duplicates::new(self.coordinator);
        let volume = match self.coordinator.has_volume(&claim).await? {
            true => self.coordinator.find(&claim).await?,
            false => duplicates.provision_on(&claim, &self.choose_node(preferred).await?).await?,
        };
        let node = volume.node.clone();
        let operation = self.download(point, &claim, &node, report).await?;

        // An earlier leader may have died with a hold.
        let holds = [VolumeHold::take_over(&self.coordinator.objects, &volume.data).await?];
        Box::pin(duplicates.replace_and_erase(&[volume], &holds, &node, &operation)).await?;
        Ok(node)
    }

    fn claim_of_docker_volume(self, name: &str) -> Option<String> {
        let cache = self.coordinator.view.read();
        let records = records_named(&cache, name);
        records.first()?.spec.as_ref()?.claim_ref.as_ref()?.name.clone()
    }

    async fn choose_node(self, preferred: Option<&str>) -> Result<String, RpcError> {
        let stored = self.coordinator.stored_volumes().await.into_iter();
        let best = stored
            .max_by_key(|(node, stored)| (preferred == Some(node.as_str()), stored.free_bytes));
        let (node, _) =
            best.ok_or_else(|| RpcError::unavailable("no node responds; see `pontoon node ls`"))?;
        Ok(node)
    }

    /// Has a node recover the data into an incoming tree. Returns the ID of that operation.
    async fn download(
        self,
        point: &RecoveryPoint,
        claim: &ClaimName,
        node: &str,
        report: &ReportStep,
    ) -> Result<String, RpcError> {
        let repository = Box::new(read_repository(&self.coordinator.objects).await?);
        let request = DownloadRequest {
            claim: claim.clone(),
            operation: new_operation(),
            files: BackupFiles::Recovered { repository, point: Box::new(point.clone()) },
            host: None,
        };
        let step = format!("recovering to {:.0} on node {node}", point.time);
        report(step.clone());
        let report = |size: String| report(format!("{step}, {size}"));
        Box::pin(BackupReader::new(self.coordinator).download(node, &request, &report)).await?;
        Ok(request.operation)
    }
}
