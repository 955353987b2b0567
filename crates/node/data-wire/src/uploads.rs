//! The requests that compare an upload with its volume, and the spool in which a manager keeps it.

mod spool;

use std::time::Duration;

use hyper::body::Incoming;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::client::read_body_within;
use pontoon_mounts::uploads::UploadStatus;
use pontoon_uploads::{Comparison, Manifest};
use serde::{Deserialize, Serialize};

use crate::requests::VolumeData;

pub use self::spool::{PartialUpload, SpooledUpload, UploadSpool};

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
    /// The digest of the baseline, if the request has no project. Nodes of 0.6.0 leave it out.
    pub baseline_digest: Option<String>,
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
    let parsed = pontoon_blocking::spawn(move || serde_json::from_slice(&bytes)).await;
    parsed.map_err(|error| RpcError::internal(&error))?.map_err(|error| RpcError::internal(&error))
}
