//! What a node says about the server in its seat.

use std::net::IpAddr;

use pontoon_failover::{Candidate, Report};
use serde::{Deserialize, Serialize};

use super::Note;

/// Each report replaces the node's last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerReport {
    /// The protocol's report. `None` while the node has no record, or has steps to take first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<Report>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_uid: Option<String>,
    /// The pod's address, to which the other server connects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// A founder sets it together with `prepared_run`, so that its clients notice nothing.
    pub accepts_clients: bool,
    /// The founder's run, once its data has the first term and is set to start read-only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prepared_run: Option<u64>,
    /// The primary's run, while this node sees it make no progress for a long time. Either node
    /// can report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_run: Option<u64>,
    /// The primary's: the bytes of WAL that its connected standby has yet to replay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<ServerProblem>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recalled: Option<Recalled>,
    /// Whether the remaining server of a dissolved pair has lost its replication settings.
    pub is_released: bool,
}

/// A long step that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Progress {
    /// The founder gets its replication role, TLS and settings.
    Preparing,
    /// The standby takes a base backup. `total_bytes` is 0 while it is unknown.
    Copying { copied_bytes: u64, total_bytes: u64 },
    /// The server replays its WAL after a start.
    Replaying,
}

/// Something that stops a server's node, or that weakens what the pair promises.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum ServerProblem {
    /// The server can't have a standby as it is.
    #[error("{message}")]
    Unsuitable { message: String },
    /// A step has failed, and is tried again.
    #[error("{message}")]
    StepFailed { message: String },
    #[error("a copy needs {needed_bytes} bytes, but only {free_bytes} are free")]
    NoSpace { needed_bytes: u64, free_bytes: u64 },
    /// A setting with which acknowledged commits can be lost. `scope` is `the server`,
    /// `database NAME` or `role NAME`.
    #[error("{scope} has {name} = {value}")]
    WeakSetting { name: String, value: String, scope: String },
    /// A setting that has no effect while the database has a standby.
    #[error("{message}")]
    IgnoredSetting { message: String },
    #[error("unlogged tables are emptied by every restart, switchover and failover")]
    UnloggedTables,
    #[error("logical replication slots don't move to the standby")]
    LogicalSlots,
}

/// A node's answer to [a recovery](super::PairStatus::recovery).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recalled {
    pub id: String,
    pub note: Option<Note>,
    /// Its server, if that is running and read-only.
    pub candidate: Option<Candidate>,
    /// Whether its server runs on data without a term, which has been in use since it left the pair.
    #[serde(default, rename = "isOrdinary")]
    pub is_ordinary: bool,
}
