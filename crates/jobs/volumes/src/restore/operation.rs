//! `pontoon volume restore` of a volume that exists, as an operation that the leader runs.

use std::sync::Arc;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_operations::{OperationRun, ReportStep, StoredOperation, perform};
use pontoon_restic::split_snapshot_id;
use serde::{Deserialize, Serialize};

use super::choice::{Moment, short_id};
use super::{RestoreSource, Restores, joined};
use crate::backup_reader::BackupReader;
use crate::coordinator::VolumeCoordinator;
use crate::cutover::Cutover;
use crate::hold::operations::recover;
use crate::replication::ReplicatedVolumes;
use crate::snapshots::Snapshots;
use crate::snapshots::choice::newest_former;

/// Replaces the data of a volume and of the others in its set.
#[derive(Debug, Serialize, Deserialize)]
pub struct VolumeRestore {
    claim: ClaimName,
    source: PinnedSource,
    node: Option<String>,
    /// When the source was taken. An archive doesn't say.
    taken: Option<Timestamp>,
}

/// A source that is the same in every attempt. "The newest" could by then be a snapshot of the very
/// data that the user wants to replace.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum PinnedSource {
    Copy { name: String, only: bool },
    Backup { id: String, only: bool, skips_damaged: bool },
    Archive { node: String, operation: String },
}

impl VolumeRestore {
    #[must_use]
    pub fn of_copy(claim: ClaimName, name: String, taken: Timestamp) -> Self {
        Self {
            claim,
            source: PinnedSource::Copy { name, only: false },
            node: None,
            taken: Some(taken),
        }
    }

    /// Submits a restore and waits for it.
    ///
    /// # Errors
    /// If the volumes keep their data, or the result is unknown.
    pub async fn perform(
        volumes: &VolumeCoordinator,
        claim: ClaimName,
        from: RestoreSource,
        node: Option<String>,
        report: Arc<ReportStep>,
    ) -> Result<RestoredVolume, RpcError> {
        Cutover::new(volumes).check_application(&volumes.find(&claim).await?).await?;
        let (source, taken, warning) = pin(volumes, &claim, from).await?;
        let restore = Self { claim, source, node, taken };
        let mut result = perform(volumes.objects.store(), volumes, restore, report).await?;
        result.warning = joined([warning, result.warning.get().cloned()]).into();
        Ok(result)
    }

    async fn open_source(&self, volumes: &VolumeCoordinator) -> Result<RestoreSource, RpcError> {
        Ok(match self.source.clone() {
            PinnedSource::Copy { name, only } => RestoreSource::Copy { name: Some(name), only },
            PinnedSource::Archive { node, operation } => RestoreSource::Archive { node, operation },
            PinnedSource::Backup { id, only, skips_damaged } => {
                let mut backup = BackupReader::new(volumes)
                    .find_backup(&self.claim, &Moment::Snapshot(id))
                    .await?;
                backup.skips_damaged = skips_damaged;
                RestoreSource::Backup { backup: Box::new(backup), only }
            }
        })
    }

    /// Does what is left after an earlier attempt has replaced the data of these claims.
    async fn finish(
        &self,
        volumes: &VolumeCoordinator,
        claims: &[ClaimName],
        report: &ReportStep,
    ) -> Result<RestoredVolume, RpcError> {
        let mut unreplicated = Vec::new();
        for claim in claims {
            let volume = volumes.find(claim).await?;
            let is_wanted = volumes.replication_of(&volume).is_some_and(|state| !state.is_unwanted);
            if is_wanted && !volume.data.is_replicated() {
                unreplicated.push(claim);
            }
        }
        let mut warnings =
            vec![ReplicatedVolumes::new(volumes).replicate_claims(unreplicated, report).await];

        let mut result = RestoredVolume {
            node: volumes.find(&self.claim).await?.node,
            copied: self.taken.into(),
            claims: Some(claims.iter().map(|claim| claim.name.clone()).collect()),
            names: Some(claims.iter().map(|claim| volumes.shown(claim)).collect()),
            ..RestoredVolume::default()
        };
        match &self.source {
            PinnedSource::Copy { name, .. } => result.copy = Some(name.clone()).into(),
            PinnedSource::Backup { id, skips_damaged, .. } => {
                result.backup = Some(short_id(id).to_owned());
                let unknown = "damaged files may have been skipped; the list of those files was \
                               lost when the restore was interrupted";
                warnings.push(skips_damaged.then(|| unknown.to_owned()));
            }
            PinnedSource::Archive { .. } => {}
        }
        result.warning = joined(warnings).into();
        Ok(result)
    }
}

/// Returns the source, its time, and a warning if the user may have meant a newer one.
async fn pin(
    volumes: &VolumeCoordinator,
    claim: &ClaimName,
    from: RestoreSource,
) -> Result<(PinnedSource, Option<Timestamp>, Option<String>), RpcError> {
    Ok(match from {
        RestoreSource::Archive { node, operation } => {
            (PinnedSource::Archive { node, operation }, None, None)
        }
        RestoreSource::Backup { backup, only } => {
            let id = split_snapshot_id(&backup.snapshot.snapshot.id).0.to_owned();
            (
                PinnedSource::Backup { id, only, skips_damaged: backup.skips_damaged },
                Some(backup.snapshot.snapshot.time),
                backup.warning,
            )
        }
        RestoreSource::Copy { name, only } => {
            let (_, copy) =
                Snapshots::new(volumes).choose_copy(claim, name.as_deref(), only).await?;
            let stored = volumes.stored_volumes().await;
            let newer = newest_former(&stored, claim)
                .filter(|former| name.is_none() && former.created > copy.created);
            let warning = newer.map(|former| {
                format!(
                    "there is a newer copy, kept when a move or restore replaced the volume's \
                     data; to restore that copy, use --copy {}",
                    former.name
                )
            });
            (PinnedSource::Copy { name: copy.name, only }, Some(copy.created), warning)
        }
    })
}

impl StoredOperation for VolumeRestore {
    const KIND: &'static str = "volume-restore";
    type Host = VolumeCoordinator;
    type Output = RestoredVolume;

    fn title(&self, volumes: &VolumeCoordinator) -> String {
        let source = match &self.source {
            PinnedSource::Copy { name, .. } => format!("snapshot {name}"),
            PinnedSource::Backup { id, .. } => format!("backup {}", short_id(id)),
            PinnedSource::Archive { .. } => "an archive".to_owned(),
        };
        format!("restore {}/{} from {source}", self.claim.namespace, volumes.shown(&self.claim))
    }

    fn run<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<RestoredVolume, RpcError>> {
        Box::pin(async move {
            let volumes = VolumeCoordinator { operation: Some(run.id.clone()), ..volumes.clone() };
            if run.is_resumed {
                let restored = recover(&volumes.objects, &run.id).await?;
                if !restored.is_empty() {
                    return self.finish(&volumes, &restored, &*run.report).await;
                }
            }
            let from = self.open_source(&volumes).await?;
            Restores::new(&volumes)
                .restore(&self.claim, from, self.node.as_deref(), &*run.report)
                .await
        })
    }
}
