//! Compares a project with the files in its volume, and discards uploads that aren't needed.

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::uploads::{COMPARE_TIMEOUT, CompareRequest, VolumeState, read_large};
use pontoon_http::full;
use pontoon_mounts::uploads::UploadName;
use pontoon_uploads::Manifest;

use crate::coordinator::VolumeCoordinator;

/// Compares and discards project uploads.
#[derive(Clone, Copy)]
pub struct Uploads<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Uploads<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Asks a volume's node which upload it has, and compares a project with it.
    ///
    /// # Errors
    /// If the volume is not on a node's disk, or its node does not respond.
    pub async fn compare_upload(
        self,
        claim: &ClaimName,
        top: &str,
        project: Option<Manifest>,
        overwrite: Vec<String>,
        is_read_only: bool,
    ) -> Result<VolumeState, RpcError> {
        let volume = self.coordinator.find(claim).await?;
        let request = CompareRequest {
            data: volume.data,
            top: top.to_owned(),
            project,
            overwrite,
            is_read_only,
        };
        let body = serde_json::to_vec(&request).map_err(|error| RpcError::internal(&error))?;
        let sent = tokio::time::timeout(
            COMPARE_TIMEOUT,
            self.coordinator.send(&volume.node, "compare-upload", full(body)),
        )
        .await;
        let response =
            sent.map_err(|_| RpcError::unavailable(format!("node {} timed out", volume.node)))??;
        read_large(response.into_body()).await
    }

    /// Deletes an upload that no volume will need. If that fails, the upload expires.
    pub async fn discard_upload(self, node: &str, name: &UploadName) {
        if self.coordinator.live_nodes().iter().any(|live| live == node) {
            drop(self.coordinator.call::<_, ()>(node, "tree/release-upload", name).await);
        }
    }
}
