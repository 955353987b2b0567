//! The response to `GET /pontoon/v1/operations`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationList {
    pub operations: Vec<OperationSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationSummary {
    pub id: String,
    pub title: String,
    /// `running`, `finished` or `failed`.
    pub state: String,
    /// The current step, or the error.
    pub detail: String,
    pub submitted: Timestamp,
    /// More than 1 if it was resumed.
    pub attempts: usize,
}
