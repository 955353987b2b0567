//! What the requests of cluster administrators have in common.

use serde::{Deserialize, Serialize};

/// `GET` succeeds if the caller is a cluster administrator and the managers have a quorum. A manager
/// that doesn't know this path is too old to be administered remotely.
pub const ADMINISTRATOR_PATH: &str = "/pontoon/v1/administrator";

/// The response to `POST PATH/check`, which runs the checks of a request and changes nothing. It
/// has its own path, because an older manager would ignore a query parameter and make the change.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CheckedChange {
    /// What the request would do, in whole sentences.
    pub effect: String,
}
