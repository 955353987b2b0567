//! The requests and responses of `pontoon db`.
//!
//! | Request | Body | Response |
//! |---|---|---|
//! | `GET databases?namespace=&stack=` | | [`DatabaseList`]; both filters are optional |
//! | `POST databases/change?namespace=&stack=` | [`DatabaseRequest`] | Lines of [`DatabaseReport`] |
//! | `POST databases/command?namespace=&stack=` | [`CommandRequest`] | [`DatabaseCommand`] |

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The Kubernetes API port and the dashboard serve the requests below this path.
pub const DATABASES_PATH: &str = "/pontoon/v1/databases";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseList {
    pub databases: Vec<DatabaseSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseSummary {
    pub namespace: String,
    pub stack: String,
    /// The name of its service.
    pub name: String,
    /// `postgres`, `mariadb`, `mysql`, `redis` or `valkey`.
    pub engine: String,
    pub image: String,
    /// Whether `db add` has created it.
    pub is_added: bool,
    /// The environment variable with its URL, if Pontoon sets one.
    pub variable: Option<String>,
    /// The stack that runs it, if it is only attached to this one.
    pub owner: Option<String>,
    pub is_ready: bool,
    /// Whether an upgrade has made it read-only.
    pub is_read_only: bool,
    /// `None` if the server didn't respond.
    pub bytes: Option<u64>,
    /// `None` if point-in-time recovery is off.
    pub recovery: Option<RecoveryStatus>,
    pub copy: Option<CopySummary>,
    /// What `db undo` would return to, such as `postgres:17, before the upgrade at 14:02`.
    pub undo: Option<String>,
    pub problems: Vec<String>,
    /// The memory limit of an added database.
    pub memory_bytes: Option<u64>,
    /// The server settings of an added database, including the defaults for its limit.
    pub settings: BTreeMap<String, String>,
    /// `None` for a database without a standby.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbySummary>,
}

/// The two servers of a database that has a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StandbySummary {
    pub state: StandbyState,
    /// The hostnames of the nodes. Empty if unknown.
    pub primary_node: String,
    pub standby_node: String,
    /// The services that have these roles now.
    pub primary_service: String,
    pub standby_service: String,
    /// How much WAL the standby has yet to replay. `None` if it isn't connected.
    pub lag_bytes: Option<u64>,
    /// What the standby is doing, such as how far its base backup has come.
    pub progress: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StandbyState {
    /// The standby may lack commits, so it can't take over yet.
    #[default]
    Syncing,
    /// The standby has every acknowledged commit, and takes over if the primary fails.
    Ready,
    /// The servers are finding out which one is the primary, and accept no writes.
    Switching,
    /// The standby doesn't run, or its node doesn't respond. The primary goes on alone.
    StandbyDown,
    /// The primary doesn't accept clients.
    PrimaryDown,
}

impl StandbyState {
    /// As `db ls` prints it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Syncing => "syncing",
            Self::Ready => "ready",
            Self::Switching => "switching",
            Self::StandbyDown => "standby down",
            Self::PrimaryDown => "primary down",
        }
    }
}

/// The times to which a database can be restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecoveryStatus {
    /// Oldest first. Empty until the first base backup has finished.
    pub windows: Vec<RecoveryWindow>,
    /// Why the archive is behind or incomplete.
    pub problem: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecoveryWindow {
    pub from: Timestamp,
    pub until: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CopySummary {
    /// The name of its service.
    pub name: String,
    /// Such as `restored to 2027-01-03T14:02:00Z`.
    pub origin: String,
    pub is_complete: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DatabaseRequest {
    /// The service. `None` picks the only database that the action fits, or a new one's default name.
    #[serde(default)]
    pub database: Option<String>,
    pub action: DatabaseAction,
    /// Without this, a destructive action only reports [`DatabaseReport::Confirm`].
    #[serde(default)]
    pub is_confirmed: bool,
    /// Lets a switch or an undo go ahead although the database's node doesn't respond.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_is_off: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum DatabaseAction {
    /// `image` is an engine with an optional tag, or any image if `engine` is given.
    Add {
        image: String,
        engine: Option<String>,
        variable: Option<String>,
    },
    /// Removes an added database or a copy, and keeps the volume like any deleted one.
    Remove,
    /// Gives this stack a login to the database of `stack`.
    Attach {
        stack: String,
        variable: Option<String>,
    },
    Detach,
    Rotate,
    /// Sets the passwords in the data to those that the stack has.
    ResetPassword,
    Pitr {
        is_enabled: bool,
    },
    /// Changes an added database. `memory` is a size such as `2g`, or `0` for no limit.
    Set {
        memory: Option<String>,
        settings: BTreeMap<String, String>,
        unset: Vec<String>,
    },
    /// `version` is a tag such as `18`, or a whole image name.
    Upgrade {
        version: String,
    },
    /// Creates the copy. `None` means the latest recoverable time.
    Restore {
        time: Option<Timestamp>,
    },
    /// Replaces the data with that of a database in another stack of the namespace.
    Clone {
        stack: String,
        database: Option<String>,
    },
    /// Creates an empty copy, into which the client streams a dump.
    BeginImport,
    /// Switches to the copy that [`Self::BeginImport`] has created.
    FinishImport {
        operation: String,
    },
    Switch,
    Undo,
    /// Gives up the undo, so that its volume can be deleted.
    DiscardUndo,
    /// `node` is a hostname or an ID. Without it, the manager chooses one.
    AddStandby {
        node: Option<String>,
    },
    RemoveStandby,
    /// Swaps the roles of the primary and the standby, without losing a commit.
    Switchover,
    /// Makes the server that is left the primary, although it may lack commits. Without `node`, the
    /// manager chooses the one that loses the least.
    ForceFailover {
        node: Option<String>,
    },
}

/// A line of the response to a [`DatabaseRequest`]. Only the last one is not `Progress`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DatabaseReport {
    Progress(String),
    /// Nothing was changed. The text says what the action would lose.
    Confirm(String),
    Done(DatabaseOutcome),
    Failed(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseOutcome {
    /// The service that was changed or created.
    pub database: String,
    /// What has happened, and what to do next.
    pub message: String,
    /// The ID of the operation.
    pub operation: String,
}

/// Asks how to run one of the engine's tools with `exec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CommandRequest {
    #[serde(default)]
    pub database: Option<String>,
    pub tool: DatabaseTool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DatabaseTool {
    /// The interactive client. The caller may append arguments.
    Connect,
    /// Writes a dump to standard output.
    Export,
    /// Loads a dump from standard input into the database's copy.
    Import,
}

/// A command that holds no password, because it reads those from the container's environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseCommand {
    pub namespace: String,
    pub pod: String,
    pub container: String,
    pub command: Vec<String>,
    /// The service that runs it, and its engine.
    pub database: String,
    pub engine: String,
}
