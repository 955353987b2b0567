//! Fills new directories on a node from a source. No pod can use them yet.

use http::StatusCode;
use pontoon_admin_types::data::restores::SkippedFile;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::download::{BackupFiles, DownloadRequest};
use pontoon_data_wire::migration::Measurement;
use pontoon_data_wire::requests::{IncomingTree, StoredTree, VolumeData};
use pontoon_data_wire::wal_archive::{OtherFiles, RecoveryPoint};
use pontoon_data_wire::{ClaimName, VolumeCopy};
use pontoon_model::docker_volumes::is_record_name;
use pontoon_mounts::deleted::DeletedKind;
use pontoon_tree::SourceUser;
use pontoon_units::format_size;

use super::{DataReplacement, DataSource};
use crate::backup_access::read_repository;
use crate::backup_reader::download::describe_left_out;
use crate::backup_reader::{BackupReader, VolumeBackup};
use crate::coordinator::{ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::NewData;
use crate::deleted::{DeletedVolumes, Found};
use crate::restore::choice::Moment;
use crate::snapshots::Snapshots;
use crate::transfer::TreeTransfer;

/// A [`DataSource`] that was found.
pub(crate) enum OpenedSource {
    Copy { node: String, copy: VolumeCopy },
    Backup(Box<VolumeBackup>),
    Archive { node: String, operation: String },
    Recovery(Box<RecoveryPoint>),
    Deleted(Box<Found>),
}

impl OpenedSource {
    pub(super) async fn open(
        volumes: &VolumeCoordinator,
        request: &DataReplacement,
    ) -> Result<Self, RpcError> {
        let claim = &request.claim;
        Ok(match request.source.clone() {
            DataSource::Copy { name, only } => {
                let (node, copy) =
                    Snapshots::new(volumes).choose_copy(claim, Some(&name), only).await?;
                Self::Copy { node, copy }
            }
            DataSource::Backup { id, skips_damaged, .. } => {
                let moment = Moment::Snapshot(id);
                let backup = BackupReader::new(volumes).find_backup(claim, &moment).await?;
                Self::Backup(Box::new(VolumeBackup { skips_damaged, ..backup }))
            }
            DataSource::Archive { node, operation } => Self::Archive { node, operation },
            DataSource::Recovery(point) => Self::Recovery(point),
            DataSource::Deleted { name, id, node, .. } => {
                let deleted = DeletedVolumes::new(volumes);
                Self::Deleted(Box::new(deleted.get(&claim.namespace, &name, &id, node).await?))
            }
            DataSource::Present { .. } | DataSource::Replication { .. } => {
                return Err(RpcError::bad_request("only an existing volume can be moved"));
            }
        })
    }

    /// The claims whose data is from the same moment as that of `claim`.
    pub(super) fn other_claims(&self, claim: &ClaimName) -> Vec<ClaimName> {
        match self {
            Self::Copy { copy, .. } => {
                let beside = |name: &String| ClaimName { name: name.clone(), ..claim.clone() };
                copy.set.iter().map(beside).collect()
            }
            Self::Backup(backup) => backup.other_claims(),
            Self::Archive { .. } | Self::Recovery(_) | Self::Deleted(_) => Vec::new(),
        }
    }
}

/// The directories that are to be filled.
pub(crate) struct Fill<'a> {
    pub volumes: &'a VolumeCoordinator,
    /// The first is the one that was asked for. The others are of its set.
    pub claims: &'a [ClaimName],
    /// The name of the first claim's PersistentVolume, which may not exist yet.
    pub volume: &'a str,
    pub node: &'a str,
    pub report: &'a ReportStep,
}

impl Fill<'_> {
    /// Returns the complete data, and the damaged files that it lacks.
    pub(crate) async fn run(
        &self,
        source: &OpenedSource,
    ) -> Result<(NewData<'static>, Vec<SkippedFile>), RpcError> {
        let mut operation = new_operation();
        let mut left_out = Vec::new();
        match source {
            OpenedSource::Archive { operation: unpacked, .. } => operation.clone_from(unpacked),
            OpenedSource::Copy { node, copy } => {
                for claim in self.claims {
                    let tree = StoredTree::Copy(claim.clone(), copy.name.clone());
                    self.copy(claim, tree, node, &operation).await?;
                }
            }
            OpenedSource::Backup(backup) => left_out = self.download(backup, &operation).await?,
            OpenedSource::Recovery(point) => self.replay(point, &operation).await?,
            OpenedSource::Deleted(found) => {
                let deleted = DeletedVolumes::new(self.volumes);
                deleted.put_back(found, self.volume).await?;
                if self.can_rename(found) {
                    return Ok((NewData::Deleted(found.id()), left_out));
                }
                let tree = StoredTree::Deleted(found.id());
                let copy = self.copy(&self.claims[0], tree, &found.node, &operation);
                deleted.while_open(found, copy).await?;
            }
        }
        Ok((NewData::Filled(operation), left_out))
    }

    fn can_rename(&self, found: &Found) -> bool {
        let kind =
            if is_record_name(self.volume) { DeletedKind::Docker } else { DeletedKind::Local };
        found.volume.kind == kind && found.node == self.node
    }

    async fn copy(
        &self,
        claim: &ClaimName,
        tree: StoredTree,
        source: &str,
        operation: &str,
    ) -> Result<(), RpcError> {
        let transfer = TreeTransfer {
            coordinator: self.volumes,
            claim,
            tree,
            source,
            target: self.node,
            incoming: IncomingTree::Volume,
            operation,
            rate: None,
            report: self.report,
        };
        // The first pass checks the free space, and the second one that nothing is missing.
        transfer.run(SourceUser::Running).await?;
        transfer.run(SourceUser::Stopped).await.map(drop)
    }

    async fn download(
        &self,
        backup: &VolumeBackup,
        operation: &str,
    ) -> Result<Vec<SkippedFile>, RpcError> {
        // The node checks the space for files itself, because it knows their sizes.
        let tags = &backup.snapshot.tags;
        if tags.is_dump && tags.volumes.len() == self.claims.len() {
            self.check_space(backup.snapshot.snapshot.bytes).await?;
        }

        let reader = BackupReader::new(self.volumes);
        let mut left_out = Vec::new();
        for (index, claim) in self.claims.iter().enumerate() {
            let saved = if index == 0 { &backup.volume.claim } else { claim };
            let request = backup.request(saved, claim, operation);
            let name = self.volumes.shown(claim);
            let step = format!("restoring {name} on node {}", self.node);
            let report = |size: String| (self.report)(format!("{step}, {size}"));

            let downloaded = Box::pin(reader.download(self.node, &request, &report)).await;
            if downloaded.is_err() {
                Box::pin(reader.discard_downloads(self.node, &self.claims[..index])).await;
            }
            left_out.extend(describe_left_out(&name, &downloaded?));
        }
        Ok(left_out)
    }

    async fn replay(&self, point: &RecoveryPoint, operation: &str) -> Result<(), RpcError> {
        self.check_space(point.bytes).await?;
        let claim = &self.claims[0];
        if let Some(OtherFiles::Snapshot { node, name, .. }) = &point.other_files {
            let tree = StoredTree::Copy(claim.clone(), name.clone());
            Box::pin(self.copy(claim, tree, node, operation)).await?;
        }
        let repository = read_repository(&self.volumes.objects).await?;
        let request = DownloadRequest {
            claim: claim.clone(),
            operation: operation.to_owned(),
            files: BackupFiles::of_recovery(&repository, point),
            host: None,
        };

        let step = format!("recovering to {:.0} on node {}", point.time, self.node);
        (self.report)(step.clone());
        let report = |size: String| (self.report)(format!("{step}, {size}"));
        let reader = BackupReader::new(self.volumes);
        Box::pin(reader.download(self.node, &request, &report)).await.map(drop)
    }

    /// Refuses a database that can't fit. Its final size is only known afterward, so the node also
    /// watches its disk.
    async fn check_space(&self, least: u64) -> Result<(), RpcError> {
        let disk: Measurement =
            self.volumes.call(self.node, "measure", &Vec::<VolumeData>::new()).await?;
        if disk.free_bytes > least {
            return Ok(());
        }
        let message = format!(
            "the database needs at least {} on node {}, which has {} available; free up disk \
             space, or restore to another node",
            format_size(least),
            self.node,
            format_size(disk.free_bytes)
        );
        Err(RpcError::new(StatusCode::INSUFFICIENT_STORAGE, message))
    }
}
