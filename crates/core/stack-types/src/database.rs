//! What `pontoon db` has changed in a stack, on top of its files. It is part of the stack's
//! [controls](super::StackControls), so deploys and rollbacks keep it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_database_engines::{DatabaseEngine, DatabaseLogin, Password};
use pontoon_model::docker;
use pontoon_model::names::{ANNOTATION_DOCKER_LABELS, LABEL_DOCKER_STACK};
use pontoon_model::stack::StackName;
use serde::{Deserialize, Serialize};

use super::is_default;

/// A database's [copy](DatabaseCopy) runs as a service with this suffix.
pub const COPY_SUFFIX: &str = "-copy";
/// The second server of a database with a [standby](DatabaseStandby) runs as a service with this
/// suffix. Either server can be the primary.
pub const PEER_SUFFIX: &str = "-peer";
/// A container label in a Compose file. `true` turns on point-in-time recovery.
pub const LABEL_PITR: &str = "pontoon.io/backup-pitr";
/// Marks the service of a database with point-in-time recovery, and has its name in the stack.
/// Unlike a container label, it can change without a restart.
pub const LABEL_ARCHIVED: &str = "io.pontoon.archived-database";
/// Marks the services that `pontoon db` has created. A command that is given only the stack's name
/// means the app, not one of these.
pub const LABEL_ADDED_DATABASE: &str = "io.pontoon.added-database";

/// The stack and the service of a workload, if it is a database with point-in-time recovery.
#[must_use]
pub fn archived_service(
    namespace: &str,
    annotations: Option<&BTreeMap<String, String>>,
) -> Option<(StackName, String)> {
    // Most workloads aren't databases, so their labels needn't be parsed.
    annotations?.get(ANNOTATION_DOCKER_LABELS).filter(|text| text.contains(LABEL_ARCHIVED))?;
    let mut labels: BTreeMap<String, String> =
        docker::annotation(annotations, ANNOTATION_DOCKER_LABELS)?;
    let stack = StackName::of_label(namespace, labels.get(LABEL_DOCKER_STACK)?)?;
    Some((stack, labels.remove(LABEL_ARCHIVED)?))
}

/// The record of one database service. A database in the user's own files has none until a command
/// changes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StackDatabase {
    pub engine: DatabaseEngine,
    /// Set if `db add` has created the service.
    #[serde(skip_serializing_if = "is_default")]
    pub added: Option<AddedDatabase>,
    /// Replaces the image and the data volume in the stack's files. An added database always has it.
    #[serde(skip_serializing_if = "is_default")]
    pub data: Option<DatabaseData>,
    #[serde(skip_serializing_if = "is_default")]
    pub copy: Option<DatabaseCopy>,
    /// What `db undo` returns to.
    #[serde(skip_serializing_if = "is_default")]
    pub previous: Option<PreviousData>,
    /// Whether point-in-time recovery is on. `None` leaves that to [`LABEL_PITR`].
    #[serde(skip_serializing_if = "is_default")]
    pub pitr: Option<bool>,
    /// What `db set` has chosen for an added database.
    #[serde(skip_serializing_if = "is_default")]
    pub config: DatabaseConfig,
    /// The [defaults](Self::REVISION) that an added database has. It only gets newer ones when a user
    /// restarts it.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub standby: Option<DatabaseStandby>,
    /// The highest epoch of a standby that was removed. The next one begins above it.
    #[serde(skip_serializing_if = "is_default")]
    pub last_epoch: u64,
    /// The nodes of a pair that was dissolved in order to replace the data. If there are any, the
    /// database has yet to get its new standby.
    #[serde(skip_serializing_if = "is_default")]
    pub former_nodes: Vec<String>,
}

impl StackDatabase {
    /// The defaults of a new database. Since revision 1, PostgreSQL offers TLS.
    pub const REVISION: u32 = 1;
}

/// The second server of a PostgreSQL database. The store's `PostgresPair` says which of the two is
/// the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseStandby {
    /// The hostname of its node.
    pub node: String,
    /// Its volume's name in the Compose project, without the stack's prefix. Each standby gets a new
    /// one.
    pub volume: String,
    /// The epoch of the pair's first record.
    pub first_epoch: u64,
    /// The password of the role that replicates.
    pub password: Password,
}

/// The memory limit and the server settings of an added database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseConfig {
    #[serde(skip_serializing_if = "is_default")]
    pub memory_bytes: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub settings: BTreeMap<String, String>,
}

/// The settings of a database that `db add` has created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AddedDatabase {
    /// The environment variable in which the stack's other services get the URL.
    pub variable: String,
    /// The superuser's password. Apps never get it, so a rotation doesn't restart the database.
    pub admin_password: Password,
    /// The login in the URL. A rotation alternates between two users.
    pub login: DatabaseLogin,
}

/// A data volume, and the image that can open it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseData {
    pub image: String,
    /// The volume's name in the Compose project, without the stack's prefix. Empty for the mount in
    /// the stack's files.
    pub volume: String,
    /// Where the container mounts it.
    pub path: String,
    /// PostgreSQL's `PGDATA`, which is at or below that path. Empty for other engines, and if the
    /// image's name doesn't tell.
    #[serde(skip_serializing_if = "is_default")]
    pub directory: String,
}

/// A second server beside a database, which apps don't use until `db switch`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseCopy {
    pub data: DatabaseData,
    pub origin: CopyOrigin,
    /// The ID of the operation that fills it.
    pub operation: String,
    /// Whether it has all of its data. Until then, nothing can switch to it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_complete: bool,
    /// The hostname of the node that must run it. Empty for any node.
    #[serde(skip_serializing_if = "is_default")]
    pub node: String,
}

/// Where the data of a copy comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyOrigin {
    #[default]
    Import,
    Upgrade,
    /// The time that it was restored to.
    Restore(Timestamp),
    /// The source, as users name it.
    Clone(String),
}

/// The data that a database had before its last switch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PreviousData {
    /// `None` for the image and volume in the stack's files.
    #[serde(skip_serializing_if = "is_default")]
    pub data: Option<DatabaseData>,
    /// An undo loses the writes since then.
    pub switched_at: Timestamp,
    pub replaced_by: CopyOrigin,
}

/// A database of another stack in the same namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AttachedDatabase {
    pub stack: String,
    pub service: String,
    pub engine: DatabaseEngine,
    /// The database's name on the server. Empty for Redis and Valkey.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// This stack's own login.
    pub login: DatabaseLogin,
}
