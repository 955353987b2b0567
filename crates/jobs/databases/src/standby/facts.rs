//! Which servers can have a standby. Pure.

use std::collections::BTreeMap;

use pontoon_data_wire::database::{CommitOverride, StandbyFacts};

/// The first version in which a slot's size can be limited, and an upstream changed by a reload.
const VERSION_MIN: u32 = 13;
/// For the standby and a base backup with its WAL, or for two links and the archive.
const SENDERS_AND_SLOTS_MIN: u32 = 4;
/// The limits that a server in recovery needs as high as in its WAL, with PostgreSQL's defaults.
const LIMITS: [(&str, u32); 5] = [
    ("max_connections", 100),
    ("max_locks_per_transaction", 64),
    ("max_prepared_transactions", 0),
    ("max_wal_senders", 10),
    ("max_worker_processes", 8),
];

/// A limit that the new settings lower. Both servers of a pair would keep its old value.
pub(crate) fn lowered_limit(
    old: &BTreeMap<String, String>,
    new: &BTreeMap<String, String>,
) -> Option<&'static str> {
    LIMITS.into_iter().find_map(|(name, default)| {
        let value = |settings: &BTreeMap<String, String>| {
            settings.get(name).and_then(|value| value.parse().ok()).unwrap_or(default)
        };
        (value(new) < value(old)).then_some(name)
    })
}

/// Whether a commit can be acknowledged with this setting before both disks have it.
pub(crate) fn weakens_durability(name: &str, value: &str) -> bool {
    let value = value.trim_matches('\'').to_ascii_lowercase();
    let is_on = ["on", "true", "yes", "1"].contains(&value.as_str());
    match name {
        "fsync" | "full_page_writes" => !is_on,
        "synchronous_commit" => !is_on && value != "remote_apply",
        _ => false,
    }
}

/// Each reason says what to change.
pub(crate) fn obstacles(facts: &StandbyFacts) -> Vec<String> {
    let settings = &facts.settings;
    let mut found = Vec::new();
    if facts.version < VERSION_MIN {
        found.push(format!("it needs PostgreSQL {VERSION_MIN} or later; see `pontoon db upgrade`"));
    }
    let refusals = [
        (facts.is_in_recovery, "it is read-only, or a standby itself"),
        (!facts.has_writable_rules, "its pg_hba.conf is read-only; keep it in the data directory"),
        (facts.tablespaces > 0, "it has tablespaces; move their tables, and drop them"),
        (settings.wal_level == "minimal", "wal_level is minimal; set it to replica"),
        (
            !settings.synchronous_standby_names.is_empty(),
            "synchronous_standby_names is set; reset it",
        ),
    ];
    found.extend(refusals.into_iter().filter(|(holds, _)| *holds).map(|(_, why)| why.to_owned()));

    for (name, value) in [
        ("max_wal_senders", &settings.max_wal_senders),
        ("max_replication_slots", &settings.max_replication_slots),
    ] {
        if value.parse::<u32>().is_ok_and(|count| count < SENDERS_AND_SLOTS_MIN) {
            found.push(format!("{name} is {value}; raise it to {SENDERS_AND_SLOTS_MIN} or more"));
        }
    }
    for (name, value) in [
        ("fsync", &settings.fsync),
        ("full_page_writes", &settings.full_page_writes),
        ("synchronous_commit", &settings.synchronous_commit),
    ] {
        if weakens_durability(name, value) {
            found.push(format!("{name} is {value}, so commits can be lost; set it to on"));
        }
    }
    let overrides = facts.commit_overrides.iter();
    let weak = overrides.filter(|it| weakens_durability("synchronous_commit", &it.value));
    found.extend(weak.map(describe));
    found
}

fn describe(CommitOverride { role, database, value }: &CommitOverride) -> String {
    let scope = match (role, database) {
        (Some(role), Some(database)) => format!("role {role:?} in database {database:?}"),
        (Some(role), None) => format!("role {role:?}"),
        (None, Some(database)) => format!("database {database:?}"),
        (None, None) => "all roles".to_owned(),
    };
    format!("synchronous_commit is {value} for {scope}, so commits can be lost; reset it")
}

/// What a standby wouldn't protect, in whole sentences.
pub(crate) fn warnings(facts: &StandbyFacts, unlogged_tables: u64) -> Vec<String> {
    let warnings = [
        (
            unlogged_tables > 0,
            "It has unlogged tables. With a standby, every restart, switchover and failover \
             empties them.",
        ),
        (facts.logical_slots > 0, "Its logical replication slots don't move to the standby."),
    ];
    warnings.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_data_wire::database::ReplicationSettings;

    use super::*;

    #[test]
    fn a_limit_is_lowered_by_a_smaller_value_or_by_its_default() {
        let set = |value: &str| BTreeMap::from([("max_connections".to_owned(), value.to_owned())]);
        let unset = BTreeMap::new();
        assert_eq!(lowered_limit(&unset, &set("50")), Some("max_connections"));
        assert_eq!(lowered_limit(&set("200"), &unset), Some("max_connections"));
        assert_eq!(lowered_limit(&set("50"), &unset), None);
    }

    fn defaults() -> StandbyFacts {
        let on = || "on".to_owned();
        let settings = ReplicationSettings {
            fsync: on(),
            full_page_writes: on(),
            synchronous_commit: on(),
            ..ReplicationSettings::default()
        };
        StandbyFacts { version: 17, has_writable_rules: true, settings, ..StandbyFacts::default() }
    }

    #[test]
    fn every_setting_that_can_lose_a_commit_is_named() {
        let mut facts = defaults();
        assert!(obstacles(&facts).is_empty());

        facts.settings.fsync = "off".to_owned();
        for (role, value) in [("safe", "remote_apply"), ("jobs", "local")] {
            let role = Some(role.to_owned());
            let value = value.to_owned();
            facts.commit_overrides.push(CommitOverride { role, database: None, value });
        }

        let found = obstacles(&facts);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("fsync is off"));
        assert!(found[1].contains("local for role \"jobs\""));
    }
}
