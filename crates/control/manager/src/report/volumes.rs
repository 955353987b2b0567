//! Handles the reports of nodes about the volumes on their disks.

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_model::names::{
    ANNOTATION_REPLICATION_SUPPORT, ANNOTATION_VOLUMES_DIRECTORY, MANAGER_NODE,
};
use pontoon_model::replicated::{CopyReport, Replication, is_replicated};
use pontoon_model::status::Status;
use pontoon_model::volumes::{VolumeState, is_provisioned_here, only_node};
use pontoon_model::{quantity, resource};
use serde_json::{Value, json};

use super::{OwnAnnotation, ReportHandler};

/// The longest path of a node's directory for volumes.
const PATH_BYTES_MAX: usize = 1024;
/// The largest report about a copy, as JSON.
const COPY_REPORT_BYTES_MAX: usize = 8192;

/// Where the node keeps volumes.
pub(super) const DIRECTORY: OwnAnnotation = OwnAnnotation {
    key: ANNOTATION_VOLUMES_DIRECTORY,
    accept: |path| {
        let is_valid = path.starts_with('/')
            && path.len() <= PATH_BYTES_MAX
            && !path.split('/').any(|part| part == "..");
        is_valid.then(|| path.to_owned())
    },
};

/// Whether the node can keep copies of replicated volumes.
pub(super) const REPLICATION_SUPPORT: OwnAnnotation = OwnAnnotation {
    key: ANNOTATION_REPLICATION_SUPPORT,
    accept: |text| (text.len() <= PATH_BYTES_MAX).then(|| text.to_owned()),
};

impl ReportHandler {
    /// Records what a node says about its copy of a replicated volume. Drops reports about others.
    pub(super) async fn apply_copy_report(
        &self,
        node: &str,
        name: &str,
        uid: &str,
        report: &CopyReport,
    ) -> Result<(), Status> {
        if json!(report).to_string().len() > COPY_REPORT_BYTES_MAX {
            return Ok(());
        }

        let record = |volume: &mut Value| {
            let replication = Replication::of_value(volume).filter(|it| it.nodes().contains(node));
            if let Some(mut replication) = replication.filter(|_| volume["metadata"]["uid"] == uid)
            {
                replication.reports.insert(node.to_owned(), report.clone());
                replication.write_to(volume);
            }
            Ok(())
        };
        match self.objects.relocate_volume(name, record).await {
            Ok(volume) => self.view.apply_written(volume),
            Err(status) if status.is_not_found() => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Records the state of a volume that the node has to keep. Drops reports about others.
    pub(super) async fn apply_volume_state(
        &self,
        node: &str,
        name: &str,
        uid: &str,
        state: &VolumeState,
    ) -> Result<(), Status> {
        let object = match self.objects.get(resource::PERSISTENT_VOLUMES, None, name).await {
            Err(status) if status.is_not_found() => return Ok(()),
            object => object?,
        };
        let Ok(volume) = object.typed::<PersistentVolume>() else { return Ok(()) };
        let is_on_node = is_provisioned_here(&volume)
            && only_node(&volume) == Some(node)
            && !is_replicated(&volume);
        let is_valid = state.size.as_ref().is_none_or(|size| quantity::bytes(size).is_ok());
        if object.meta.uid != uid || !is_on_node || !is_valid || VolumeState::of(&volume) == *state
        {
            return Ok(());
        }
        let patch = json!({ "metadata": { "uid": uid, "annotations": state.annotations() } });
        let (patch, options) = (Patch::Merge(patch), WriteOptions::by(MANAGER_NODE));
        let volumes = resource::PERSISTENT_VOLUMES;
        let patched =
            self.objects.patch(volumes, None, name, &patch, WrittenPart::None, &options).await;
        match patched {
            Ok(volume) => self.view.apply_written(volume),
            Err(status) if status.is_not_found() => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }
}
