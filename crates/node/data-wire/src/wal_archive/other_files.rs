//! The files that a database's volume has outside its data directory. The WAL archive lacks them.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::requests::ClaimName;

/// Where a recovery gets those files. It restores that source first, and then replaces the data
/// directory in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum OtherFiles {
    Snapshot {
        node: String,
        name: String,
        time: Timestamp,
    },
    Backup {
        id: String,
        claim: ClaimName,
        is_dump: bool,
        time: Timestamp,
    },
    /// No intact snapshot or backup has them.
    Missing,
}

impl fmt::Display for OtherFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the files outside the database's data directory ")?;
        match self {
            Self::Snapshot { time, .. } => write!(f, "are from the snapshot of {time:.0}"),
            Self::Backup { time, .. } => write!(f, "are from the backup of {time:.0}"),
            Self::Missing => f.write_str("have no backup"),
        }
    }
}
