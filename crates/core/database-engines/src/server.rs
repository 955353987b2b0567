//! What stacks store about a server: its logins, and which instance of it runs.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseLogin {
    pub user: String,
    pub password: Password,
}

/// A password that debug output doesn't show.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// After a backend crashes, the same postmaster restarts the server with new shared memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PostgresInstance {
    /// When the postmaster started, in seconds since 1970.
    pub started_at: i64,
    /// The ID of its System V shared memory segment.
    pub memory_id: u64,
}
