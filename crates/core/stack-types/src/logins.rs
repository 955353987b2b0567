//! What the leader knows about the passwords in the data of a stack's databases. It decides whether
//! a password that doesn't work is set, or only reported.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::is_default;

/// One user of one database. It is kept in the status of the stack that runs the database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoginStatus {
    /// The database's service.
    pub database: String,
    pub user: String,
    /// The stack for which the password was generated. Empty if it comes from the stack's files.
    pub created_for: String,
    /// A salted digest of the password that the stack has.
    pub digest: String,
    pub state: LoginState,
    /// Identifies the data that `state` is about. A restore or a switch changes it.
    pub data: String,
    /// When `state` last changed.
    pub since: Option<Timestamp>,
    /// The digest of the previous password, if that had stopped working before it was replaced.
    #[serde(skip_serializing_if = "is_default")]
    pub revoked_digest: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginState {
    /// The server hasn't responded yet.
    #[default]
    Unchecked,
    Working,
    /// The server rejects the password.
    Rejected,
    /// It was rotated or detached, and must stay disabled after a restore.
    Disabled,
}

impl LoginStatus {
    /// The key in [`super::StackStatus::logins`].
    #[must_use]
    pub fn key(database: &str, user: &str) -> String {
        format!("{database}/{user}")
    }
}
