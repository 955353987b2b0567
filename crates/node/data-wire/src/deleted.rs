//! The requests about a node's deleted volumes.

use pontoon_mounts::deleted::TakenData;
use serde::{Deserialize, Serialize};

/// The most deleted volumes that a node lists: the newest.
pub const LISTED_MAX: usize = 2_000;

/// `POST deleted`. Most requests name the ID of a deleted volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DeletedRequest {
    /// The volumes come without their claims, which can be large.
    List {
        namespace: Option<String>,
        name: Option<String>,
    },
    Get(String),
    Erase(String),
    /// Makes one of Docker's volumes of it, with this name.
    Revive(String, String),
    /// The response is the new path of the files.
    Take(String, TakenData),
    PutBack(String, TakenData),
    /// Prepares for a copy of the files, and mounts an image.
    Open(String),
    Close(String),
}
