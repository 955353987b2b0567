//! What a stack remembers about its database servers, to report their problems.

use jiff::Timestamp;
use pontoon_database_engines::PostgresInstance;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerStatus {
    /// Only PostgreSQL has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance: Option<PostgresInstance>,
    /// The last restart that nobody has asked for, while it is recent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart: Option<ServerRestart>,
    /// The databases on a PostgreSQL server whose indexes have another sort order than its image.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stale_indexes: Vec<String>,
    /// Whether PostgreSQL has started read-only, because it couldn't rebuild its indexes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerRestart {
    pub at: Timestamp,
    /// `None` if the container has kept running.
    #[serde(default)]
    pub exit_code: Option<i32>,
}
