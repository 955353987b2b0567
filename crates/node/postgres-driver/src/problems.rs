//! Finds what rules out a standby, and what weakens its promise.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::link::{self, CONNECTION, NO_LINK, SLOT, SYNCHRONOUS_NAMES};

pub(crate) const VERSION_MIN: u32 = 13;
/// A standby and its base backup's two connections.
const SENDERS_NEEDED: u64 = 3;
/// Two links while one replaces the other, and the archive.
const SLOTS_NEEDED: u64 = 3;
const WEAK_SETTINGS_MAX: usize = 10;
const COMMIT_MODE: &str = "synchronous_commit";
const SERVER_SCOPE: &str = "the server";
/// With any of these, a read-only server would get WAL from elsewhere, or promote itself.
const RECOVERY_SETTINGS: [&str; 7] = [
    "promote_trigger_file",
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
    "restore_command",
];

/// The first five are warnings. The others, and some weak settings, are obstacles.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// `scope` is such as `the server`, `database NAME` or `role NAME`.
    #[error("{scope} has {name} = {value}, so commits can be lost; set it to on")]
    Weak { name: String, value: String, scope: String },
    #[error("unlogged tables are emptied by every restart, switchover and failover")]
    UnloggedTables,
    #[error("logical replication slots don't move to the standby")]
    LogicalSlots,
    #[error(
        "the server keeps {limits}; to lower a limit, remove the standby, and restart the database"
    )]
    KeptLimits { limits: String },
    #[error(
        "the role {role:?} has connected under the standby's name, with which it could acknowledge \
         commits; give it another application_name, or take REPLICATION from it"
    )]
    Intruder { role: String },
    #[error(
        "a standby needs PostgreSQL {VERSION_MIN} or later, but this is {version}; upgrade it first"
    )]
    OldVersion { version: u32 },
    #[error("the server is read-only; wait until it accepts writes")]
    ReadOnly,
    #[error("tablespaces aren't copied to a standby; move their tables, and drop them")]
    Tablespaces,
    #[error("the data and pg_wal must be in the directory that PGDATA names")]
    Layout,
    #[error(
        "pg_hba.conf must be a writable file in the data directory; don't mount it, or set hba_file"
    )]
    AccessRules,
    #[error(
        "the service's command must run `postgres` from the PATH, not by a full path or with pg_ctl; \
         if it does, restart the service"
    )]
    BypassedWrapper,
    #[error("the setting {name} conflicts with a standby; remove it")]
    Conflict { name: &'static str },
    #[error("a standby needs {name} to be at least {needed}; raise it")]
    TooLow { name: &'static str, needed: u64 },
}

/// The output of `settings.sql`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    pub(crate) is_read_only: bool,
    kept_limits: Option<String>,
    has_tablespaces: bool,
    has_logical_slots: bool,
    /// The number of the user's own slots.
    pub(crate) other_slots: u64,
    /// The WAL that the slots of links hold back.
    pub(crate) retained_bytes: u64,
    /// The text of `postgresql.auto.conf`.
    file: Option<String>,
    server: BTreeMap<String, Value>,
    commit_modes: Vec<CommitMode>,
}

#[derive(Debug, Deserialize)]
struct Value {
    value: String,
    source: String,
}

/// `synchronous_commit` for a role, a database, or both.
#[derive(Debug, Deserialize)]
struct CommitMode {
    role: Option<String>,
    database: Option<String>,
    value: String,
}

impl Settings {
    pub(crate) fn value(&self, name: &str) -> &str {
        self.server.get(name).map_or("", |it| &it.value)
    }

    /// Whether ALTER SYSTEM has no effect on a setting.
    pub(crate) fn is_fixed(&self, name: &str) -> bool {
        self.server.get(name).is_some_and(|it| it.source == "command line")
    }

    /// Whether the configuration file makes commits wait for a link.
    pub(crate) fn has_link(&self) -> bool {
        self.file.as_deref().and_then(link::configured).is_some_and(|link| link != NO_LINK)
    }

    /// Whether a step was interrupted between its change and the reload.
    pub(crate) fn needs_reload(&self) -> bool {
        let file = self.file.as_deref().unwrap_or_default();
        [SYNCHRONOUS_NAMES, SLOT].into_iter().any(|name| {
            !self.is_fixed(name) && link::value(file, name).unwrap_or_default() != self.value(name)
        })
    }

    pub(crate) fn warnings(&self) -> Vec<Problem> {
        let mut problems = self.weak_in_server(&["fsync", "full_page_writes", COMMIT_MODE]);
        let modes = self.commit_modes.iter().filter(|mode| is_weak(&mode.value));
        problems.extend(modes.take(WEAK_SETTINGS_MAX).map(|mode| {
            let scope = match (&mode.role, &mode.database) {
                (Some(role), Some(database)) => format!("role {role} in database {database}"),
                (Some(role), None) => format!("role {role}"),
                (None, Some(database)) => format!("database {database}"),
                (None, None) => "every role".to_owned(),
            };
            Problem::Weak { name: COMMIT_MODE.to_owned(), value: mode.value.clone(), scope }
        }));
        problems.extend(self.has_logical_slots.then_some(Problem::LogicalSlots));
        problems.extend(self.kept_limits.clone().map(|limits| Problem::KeptLimits { limits }));
        problems.extend(self.conflicts());
        problems
    }

    pub(crate) fn obstacles(&self) -> Vec<Problem> {
        let mut problems = self.weak_in_server(&["fsync", COMMIT_MODE]);
        problems.extend(self.conflicts());
        for (name, needed) in [
            ("max_wal_senders", SENDERS_NEEDED),
            ("max_replication_slots", SLOTS_NEEDED + self.other_slots),
        ] {
            if self.value(name).parse().is_ok_and(|value: u64| value < needed) {
                problems.push(Problem::TooLow { name, needed });
            }
        }
        problems
    }

    fn conflicts(&self) -> Vec<Problem> {
        let is_foreign = |name| {
            let value = self.value(name);
            let link = value.split([' ', '=']).map(link::parse).max();
            self.is_fixed(name) || (!value.is_empty() && link == Some(NO_LINK))
        };
        let is_fixed_at = |name, value| self.is_fixed(name) && self.value(name) == value;
        let others = [
            ("wal_level", self.value("wal_level") == "minimal"),
            ("archive_mode", self.value("archive_mode") == "always"),
            ("ssl", is_fixed_at("ssl", "off")),
            ("restart_after_crash", is_fixed_at("restart_after_crash", "on")),
        ];
        let names = ([SYNCHRONOUS_NAMES, CONNECTION, SLOT].map(|name| (name, is_foreign(name))))
            .into_iter()
            .chain(RECOVERY_SETTINGS.map(|name| (name, !self.value(name).is_empty())))
            .chain(others);
        let conflicts = names.filter(|&(_, is)| is).map(|(name, _)| Problem::Conflict { name });
        conflicts.chain(self.has_tablespaces.then_some(Problem::Tablespaces)).collect()
    }

    /// A value for the session's own role or database is among the commit modes instead.
    fn weak_in_server(&self, names: &[&str]) -> Vec<Problem> {
        let weak = self.server.iter().filter(|(name, it)| {
            let is_local =
                ["user", "database", "database user", "global"].contains(&it.source.as_str());
            names.contains(&name.as_str()) && !is_local && is_weak(&it.value)
        });
        let problem = |(name, it): (&String, &Value)| Problem::Weak {
            name: name.clone(),
            value: it.value.clone(),
            scope: SERVER_SCOPE.to_owned(),
        };
        weak.map(problem).collect()
    }
}

fn is_weak(value: &str) -> bool {
    !["on", "true", "yes", "1", "remote_apply"].iter().any(|it| value.eq_ignore_ascii_case(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(name: &str, value: &str, source: &str) -> Settings {
        let value = Value { value: value.to_owned(), source: source.to_owned() };
        Settings { server: [(name.to_owned(), value)].into(), ..Settings::default() }
    }

    #[test]
    fn a_users_replication_and_weak_settings_are_obstacles() {
        let file = "configuration file";
        for (name, value, source, is_obstacle) in [
            (SYNCHRONOUS_NAMES, "pontoon_link_4", file, false),
            (SYNCHRONOUS_NAMES, "mine", file, true),
            (SYNCHRONOUS_NAMES, "", "command line", true),
            (CONNECTION, "port=1 application_name=pontoon_link_4", file, false),
            (CONNECTION, "host=other", file, true),
            ("restore_command", "cp a b", file, true),
            ("ssl", "off", "default", false),
            ("ssl", "off", "command line", true),
            ("max_wal_senders", "2", file, true),
            ("fsync", "off", file, true),
            ("full_page_writes", "off", file, false),
            (COMMIT_MODE, "remote_write", file, true),
            (COMMIT_MODE, "remote_apply", file, false),
            (COMMIT_MODE, "off", "user", false),
        ] {
            let obstacles = settings(name, value, source).obstacles();
            assert_eq!(obstacles.len(), usize::from(is_obstacle), "{name} = {value}");
            assert!(obstacles.iter().all(|problem| problem.to_string().contains(name)));
        }
    }

    #[test]
    fn a_weak_commit_mode_names_its_role_and_database() {
        let mode = |value: &str| CommitMode {
            role: Some("app".to_owned()),
            database: Some("shop".to_owned()),
            value: value.to_owned(),
        };
        let found = Settings { commit_modes: vec![mode("ON"), mode("no")], ..Settings::default() };
        let texts = Vec::from_iter(found.warnings().iter().map(Problem::to_string));
        assert_eq!(texts.len(), 1);
        assert!(texts[0].starts_with("role app in database shop has synchronous_commit = no"));
    }
}
