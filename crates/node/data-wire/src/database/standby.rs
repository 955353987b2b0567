//! What decides whether a PostgreSQL server can have a standby.

use pontoon_database_engines::scripts::Script;
use serde::Deserialize;

use super::server::Call;
use super::{DatabaseServer, EngineError};

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StandbyFacts {
    /// The major version.
    pub version: u32,
    pub is_in_recovery: bool,
    /// Whether `pg_hba.conf` can be changed.
    pub has_writable_rules: bool,
    /// The number of those outside the data directory.
    pub tablespaces: u32,
    pub logical_slots: u32,
    pub settings: ReplicationSettings,
    pub commit_overrides: Vec<CommitOverride>,
}

/// Server settings, as `pg_settings` shows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ReplicationSettings {
    pub fsync: String,
    pub full_page_writes: String,
    pub synchronous_commit: String,
    pub synchronous_standby_names: String,
    pub wal_level: String,
    pub max_wal_senders: String,
    pub max_replication_slots: String,
}

/// The `synchronous_commit` of a role, of a database, or of a role in a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct CommitOverride {
    pub role: Option<String>,
    pub database: Option<String>,
    /// As the user wrote it, in lowercase.
    pub value: String,
}

impl DatabaseServer {
    /// # Errors
    /// If the server isn't PostgreSQL, or doesn't respond.
    pub async fn standby_facts(&self) -> Result<StandbyFacts, EngineError> {
        let call = Call::new(Script::Admin, "standby_facts", "read its settings");
        serde_json::from_str(&self.call(call).await?).map_err(|error| EngineError::Failed {
            pod: self.pod().to_owned(),
            action: call.action,
            message: error.to_string(),
        })
    }

    /// The number of unlogged tables in all databases. They aren't replicated.
    ///
    /// # Errors
    /// If the server isn't PostgreSQL, or doesn't respond.
    pub async fn unlogged_tables(&self) -> Result<u64, EngineError> {
        let call = Call::new(Script::Admin, "unlogged_tables", "count the unlogged tables");
        let counts = self.lines(call).await?;
        Ok(counts.iter().filter_map(|count| count.parse().ok()).fold(0, u64::saturating_add))
    }
}
