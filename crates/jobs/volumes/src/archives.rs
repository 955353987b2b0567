//! Exports a volume as a tar archive, and uploads an archive for a restore.

use std::io;
use std::slice::from_ref;
use std::time::Duration;

use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_admin_types::data::restores::UploadedArchive;
use pontoon_admin_types::data::volumes::VolumeSnapshot;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_data_wire::requests::{ArchiveRequest, VolumeData};
use pontoon_data_wire::{ClaimName, CopyPurpose};
use pontoon_http::{Body, full, percent};
use pontoon_tree::CopyTotals;

use crate::coordinator::{ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::Cutover;
use crate::locks::VolumeLocks;
use crate::lost_nodes::LostNodes;
use crate::placement::Placement;
use crate::sets;
use crate::snapshots::{CopyOptions, Snapshots, describe_copy, describe_totals};

/// How long the application may be paused for a backup by default.
/// Liveness probes tolerate this by default.
const BACKUP_PAUSE: Duration = Duration::from_secs(20);

/// Exports and uploads tar archives.
#[derive(Clone, Copy)]
pub struct Archives<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Archives<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Makes a copy for an archive, on the node that has the volume if there is space.
    pub async fn prepare_backup(
        self,
        claim: &ClaimName,
        pause: Option<Duration>,
        rate: Option<u64>,
        report: &ReportStep,
    ) -> Result<VolumeSnapshot, RpcError> {
        let volume = self.coordinator.find(claim).await?;
        LostNodes::new(self.coordinator).check_alive(&volume.node, &claim.to_string())?;
        let (purpose, pause) = (CopyPurpose::Backup, pause.unwrap_or(BACKUP_PAUSE));
        let options = CopyOptions { purpose, pause, rate, is_automatic: false };
        let copied = Snapshots::new(self.coordinator)
            .copy(from_ref(&volume), &volume.node, options, report)
            .await;
        let (node, copy) = match copied {
            Ok(copy) => (volume.node.clone(), copy),
            Err(error) if error.status == StatusCode::INSUFFICIENT_STORAGE.as_u16() => {
                let Some(node) =
                    Placement::new(self.coordinator).node_with_most_space(&volume).await
                else {
                    return Err(error);
                };
                report(format!("{}; copying it to node {node} instead", error.message));
                let copy = Snapshots::new(self.coordinator)
                    .copy(from_ref(&volume), &node, options, report)
                    .await?;
                (node, copy)
            }
            Err(error) => return Err(error),
        };
        let mut described = describe_copy(copy, node);
        let others = sets::other_claims(&self.coordinator.view.read(), claim);
        let shown = |name: String| self.coordinator.shown(&ClaimName { name, ..claim.clone() });
        let others: Vec<String> = others.into_iter().map(shown).collect();
        if !others.is_empty() {
            described.warning = Some(format!(
                "the pods that use this volume also use {}; to get archives from the same point in \
                 time, stop the pods before you export the volumes",
                others.join(", ")
            ));
        }
        Ok(described)
    }

    /// Streams the archive of a copy.
    pub async fn archive(
        self,
        claim: &ClaimName,
        node: &str,
        copy: &str,
        rate: Option<u64>,
    ) -> Result<Response<Body>, RpcError> {
        let request = ArchiveRequest { claim: claim.clone(), copy: copy.to_owned(), rate };
        let body = serde_json::to_vec(&request).expect("plain data becomes JSON");
        Ok(self.coordinator.send(node, "archive", full(body)).await?.map(forward))
    }

    /// Unpacks an archive on the node that has the volume, or on another one. Returns what
    /// [`crate::DataReplacement`] needs to make it the volume's data.
    pub async fn upload(
        self,
        claim: &ClaimName,
        node: Option<&str>,
        archive: Body,
    ) -> Result<UploadedArchive, RpcError> {
        let volume = self.coordinator.find(claim).await?;
        Cutover::new(self.coordinator).check_application(&volume).await?;
        // The upload would overwrite the directory that another operation is filling.
        for locked in self.coordinator.lockable(from_ref(claim)).await? {
            VolumeLocks::new(&self.coordinator.objects).check_free(&locked).await?;
        }
        let own =
            Some(volume.node.clone()).filter(|node| self.coordinator.live_nodes().contains(node));
        let beside = || Placement::new(self.coordinator).node_of_other_claims(from_ref(&volume));
        let node = match node.map(str::to_owned).or(own).or_else(beside) {
            Some(node) => node,
            None => {
                Placement::new(self.coordinator).node_with_most_space(&volume).await.ok_or_else(
                    || RpcError::unavailable("no other node is responding; see `pontoon node ls`"),
                )?
            }
        };
        Placement::new(self.coordinator).check_target(&volume, &node)?;
        let (namespace, name) = (percent::encode(&claim.namespace), percent::encode(&claim.name));
        let VolumeData { volume, directory } = &volume.data;
        let (volume, directory) = (percent::encode(volume), percent::encode(directory));
        let operation = new_operation();
        let request = format!(
            "unpack?namespace={namespace}&name={name}&volume={volume}&directory={directory}&operation={operation}"
        );
        let response = self.coordinator.send(&node, &request, archive).await?;
        let totals: CopyTotals = read_json(response.into_body()).await?;
        Ok(UploadedArchive { node, operation, totals: describe_totals(totals) })
    }
}

/// Converts a received body to that of another message.
fn forward(body: Incoming) -> Body {
    body.map_err(io::Error::other).boxed_unsync()
}
