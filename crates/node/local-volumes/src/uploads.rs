//! Brings uploads from the manager that received them to the node of their volume.
//!
//! The node is often unknown during the upload, so the manager keeps it in its
//! [spool](UploadSpool).
//! The task that needs it downloads it from there, and then the manager deletes it.

mod spool;

use std::io::{self, BufRead, BufReader};
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use hyper::body::Incoming;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_distribution::Peers;
use pontoon_http::Body;
use pontoon_http::client::read_body_within;
use pontoon_mounts::uploads::{ProjectDirectory, UploadSource};
pub use pontoon_mounts::uploads::{UploadName, UploadStatus};
use pontoon_uploads::{Comparison, Manifest};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

pub use self::spool::{PartialUpload, UploadSpool};
use crate::local::LocalVolumes;
use crate::remote::RemoteSource;
use crate::requests::{StoredTree, VolumeData};
use crate::stream::write_response;

/// A node may have to hash large files for a comparison.
pub const COMPARE_TIMEOUT: Duration = Duration::from_mins(15);

/// `POST compare-upload`. The response is a [`VolumeState`].
#[derive(Serialize, Deserialize)]
pub struct CompareRequest {
    pub data: VolumeData,
    pub top: String,
    pub project: Option<Manifest>,
    pub overwrite: Vec<String>,
    #[serde(default)]
    pub is_read_only: bool,
}

/// What a volume has, and how a project differs from it.
#[derive(Default, Serialize, Deserialize)]
pub struct VolumeState {
    pub status: UploadStatus,
    pub baseline: Manifest,
    pub comparison: Comparison,
    /// The disk space that an upload may use on the volume's node.
    pub free_bytes: Option<u64>,
}

/// Reads a JSON body that contains manifests.
///
/// # Errors
/// If the body is too large, too slow or invalid.
pub async fn read_large<T: serde::de::DeserializeOwned + Send + 'static>(
    body: Incoming,
) -> Result<T, RpcError> {
    let bytes = read_body_within(body, 3 * Manifest::BYTES_MAX, COMPARE_TIMEOUT).await;
    let bytes = bytes.map_err(|error| RpcError::internal(&error))?;
    let parsed = tokio::task::spawn_blocking(move || serde_json::from_slice(&bytes)).await;
    parsed.map_err(|error| RpcError::internal(&error))?.map_err(|error| RpcError::internal(&error))
}

impl LocalVolumes {
    pub(crate) async fn serve_comparison(
        self: &Arc<Self>,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let request: CompareRequest = read_large(body).await?;
        self.block(move |volumes| {
            let path = volumes.directories.path(&StoredTree::Volume(request.data))?;
            let directory = ProjectDirectory::open(&path, &request.top)?;
            let mut state = VolumeState {
                status: directory.status(),
                free_bytes: volumes.directories.free_bytes().ok(),
                ..VolumeState::default()
            };
            if let Some(project) = &request.project {
                (state.baseline, state.comparison) =
                    directory.compare(project, &request.overwrite, !request.is_read_only)?;
            }
            Ok(json(&state))
        })
        .await
    }

    /// Serves any node. The ID of an upload is its ticket: only the volume's tasks have that.
    pub(crate) async fn serve_upload(
        &self,
        path: &str,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let name: UploadName = read_json(body).await?;
        let spool = self.spool.clone();
        if path == "release-upload" {
            tokio::task::spawn_blocking(move || spool.remove(&name));
            return Ok(json(&()));
        }
        let mut file = spool.open(&name).map_err(|error| RpcError::not_found(error.to_string()))?;
        Ok(write_response(move |writer| io::copy(&mut file, writer).map(drop)))
    }
}

/// Where this node's tasks get their uploads.
pub(crate) struct Downloads {
    pub node: String,
    pub spool: UploadSpool,
    pub peers: Peers,
}

impl Downloads {
    fn request(
        &self,
        node: &str,
        request: &str,
        name: &UploadName,
    ) -> io::Result<Box<dyn BufRead>> {
        let manager = RemoteSource {
            peers: self.peers.clone(),
            node: node.to_owned(),
            ticket: String::new(),
            runtime: Handle::current(),
        };
        Ok(Box::new(BufReader::new(manager.stream(request, serde_json::to_vec(name)?)?)))
    }
}

impl UploadSource for Downloads {
    fn open(&self, node: &str, name: &UploadName) -> io::Result<Box<dyn BufRead>> {
        match node == self.node {
            true => Ok(Box::new(BufReader::new(self.spool.open(name)?))),
            false => self.request(node, "upload", name),
        }
    }

    fn release(&self, node: &str, name: &UploadName) {
        if node == self.node {
            self.spool.remove(name);
        } else if !node.is_empty()
            && let Err(error) = self.request(node, "release-upload", name)
        {
            tracing::debug!(%error, "cannot release an upload, which expires instead");
        }
    }
}
