//! What nodes tell the authority.

use serde::{Deserialize, Serialize};

use crate::record::Point;

/// A read-only server that could become the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Candidate {
    pub run: u64,
    pub copy: Point,
}

/// The state of a node's server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Status {
    /// The server isn't running, or has no data.
    Unavailable,
    /// The server is read-only, and receives no WAL.
    Disconnected(Candidate),
    /// The standby receives WAL.
    Streaming(Candidate),
    /// The primary has flushed this position, and the standby isn't known to have every commit.
    Unconfirmed { position: u64 },
    /// The standby has every acknowledged commit, and has replayed this position. The primary
    /// acknowledges nothing without it, until a record has a newer link.
    Confirmed { position: u64 },
    /// The primary has flushed this position, and can't go on with this link. Usually its commits
    /// wait for a standby that is gone.
    Blocked { position: u64 },
}

/// A status counts only in the epoch that the node knew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    pub epoch: u64,
    pub status: Status,
}
