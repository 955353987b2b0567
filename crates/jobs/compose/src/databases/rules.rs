//! The server settings that an added database refuses. The server checks all others when it starts.
//!
//! This protects from mistakes, not from the user, who is the database's superuser anyway.

use std::collections::BTreeMap;

use pontoon_stack_types::DatabaseEngine;

const SETTINGS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 128;
const VALUE_BYTES_MAX: usize = 1024;

const CONNECTS: &str = "your app and Pontoon's tools rely on how the server accepts logins";
const FILES: &str = "backups and copies rely on where the server keeps its files";
const DURABLE: &str = "a crash could then lose or corrupt data";
const RECOVERS: &str = "backups, restores or upgrades would fail";
const LOGS: &str = "`pontoon logs` would no longer show the server's errors";
const PER_USER: &str = "it would also apply to backups and imports, so set it for your app's user";

/// Why a database can't have a memory limit or a setting.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    InvalidLimit(#[from] crate::LimitError),
    #[error("{0} wasn't set with `pontoon db set`; see `pontoon db ls`")]
    NotSet(String),
    #[error("{engine} needs a memory limit of at least {mebibytes}m")]
    TooLittleMemory { engine: DatabaseEngine, mebibytes: u64 },
    #[error("{0} must be less than the memory limit; lower it, or raise the limit")]
    AboveLimit(&'static str),
    #[error("a database can have at most {SETTINGS_MAX} settings")]
    TooMany,
    #[error("{0:?} is not the name of a setting")]
    InvalidName(String),
    #[error("the value of {0} must be one line of up to {VALUE_BYTES_MAX} bytes, not an option")]
    InvalidValue(String),
    #[error("you can't set {name}: {why}")]
    Refused { name: String, why: &'static str },
    #[error("{name} must be {allowed}; otherwise {why}")]
    RefusedValue { name: String, allowed: String, why: &'static str },
}

enum Allowed {
    Nothing,
    OneOf(&'static [&'static str]),
    AtLeast(u64),
}

/// The names of settings, the values that they may have, and why. A name that ends with `*` is a
/// prefix.
type Rule = (&'static str, Allowed, &'static str);

const ON: Allowed = Allowed::OneOf(&["on", "true", "1"]);

const POSTGRES: &[Rule] = &[
    (
        "port listen_addresses unix_socket_* hba_file ident_file password_encryption ssl* \
         db_user_namespace",
        Allowed::Nothing,
        CONNECTS,
    ),
    ("data_directory config_file external_pid_file", Allowed::Nothing, FILES),
    ("fsync full_page_writes synchronous_commit", ON, DURABLE),
    ("zero_damaged_pages ignore_* data_sync_retry", Allowed::Nothing, DURABLE),
    (
        "archive_* restore_command recovery_target* recovery_end_command recovery_min_apply_delay \
         primary_* hot_standby synchronous_standby_names idle_replication_slot_timeout",
        Allowed::Nothing,
        RECOVERS,
    ),
    ("wal_level", Allowed::OneOf(&["replica", "logical"]), RECOVERS),
    ("max_wal_senders max_replication_slots", Allowed::AtLeast(4), RECOVERS),
    ("max_connections", Allowed::AtLeast(10), RECOVERS),
    ("logging_collector log_destination", Allowed::Nothing, LOGS),
    (
        "default_transaction_read_only transaction_timeout idle_session_timeout \
         session_preload_libraries local_preload_libraries",
        Allowed::Nothing,
        PER_USER,
    ),
];

const MYSQL: &[Rule] = &[
    (
        "port socket bind_address networking grant_tables init_file require_secure_transport \
         default_authentication_plugin authentication_policy default_password_lifetime",
        Allowed::Nothing,
        CONNECTS,
    ),
    (
        "user datadir basedir pid_file defaults_* innodb_data_home_dir innodb_data_file_path \
         innodb_log_group_home_dir innodb_undo_directory aria_log_dir_path",
        Allowed::Nothing,
        FILES,
    ),
    ("innodb_flush_log_at_trx_commit", Allowed::OneOf(&["1"]), DURABLE),
    ("innodb_doublewrite innodb_force_recovery", Allowed::Nothing, DURABLE),
    (
        "read_only super_read_only innodb_read_only transaction_read_only",
        Allowed::Nothing,
        RECOVERS,
    ),
    ("max_connections", Allowed::AtLeast(10), RECOVERS),
    ("log_error", Allowed::Nothing, LOGS),
    ("max_statement_time max_execution_time autocommit", Allowed::Nothing, PER_USER),
];

const REDIS: &[Rule] = &[
    (
        "port bind unixsocket* tls-* protected-mode requirepass aclfile user rename-command",
        Allowed::Nothing,
        CONNECTS,
    ),
    ("dir dbfilename appendfilename appenddirname include", Allowed::Nothing, FILES),
    ("appendonly", Allowed::OneOf(&["yes"]), DURABLE),
    ("appendfsync", Allowed::OneOf(&["everysec", "always"]), DURABLE),
    ("databases", Allowed::AtLeast(16), "the keys in the higher databases could be lost"),
    (
        "replicaof slaveof master* primary* cluster-* sentinel daemonize min-replicas-* min-slaves-*",
        Allowed::Nothing,
        RECOVERS,
    ),
    ("logfile", Allowed::Nothing, LOGS),
];

/// One spelling for all that the server accepts.
pub(super) fn normal_name(engine: DatabaseEngine, name: &str) -> String {
    let name = name.to_ascii_lowercase();
    match engine {
        DatabaseEngine::Redis | DatabaseEngine::Valkey => name,
        _ => name.replace('-', "_"),
    }
}

/// The names must be [normal](normal_name).
pub(super) fn check(
    engine: DatabaseEngine,
    settings: &BTreeMap<String, String>,
) -> Result<(), ConfigError> {
    if settings.len() > SETTINGS_MAX {
        return Err(ConfigError::TooMany);
    }
    for (name, value) in settings {
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|c: char| c.is_ascii_lowercase())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
        if !is_valid {
            return Err(ConfigError::InvalidName(name.clone()));
        }
        if value.len() > VALUE_BYTES_MAX
            || value.contains(char::is_control)
            || value.starts_with("--")
        {
            return Err(ConfigError::InvalidValue(name.clone()));
        }
        if ["memory", "mem_limit"].contains(&name.as_str()) {
            let why = "the memory limit isn't a server setting; use `pontoon db set --memory SIZE`";
            return Err(ConfigError::Refused { name: name.clone(), why });
        }
        check_rules(engine, name, value)?;
    }
    Ok(())
}

fn check_rules(engine: DatabaseEngine, name: &str, value: &str) -> Result<(), ConfigError> {
    let (rules, stem) = match engine {
        DatabaseEngine::Postgres => (POSTGRES, name),
        DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
            let prefixes = ["loose_", "skip_", "disable_", "enable_"];
            (MYSQL, prefixes.into_iter().fold(name, |name, it| name.trim_start_matches(it)))
        }
        DatabaseEngine::Redis | DatabaseEngine::Valkey => (REDIS, name),
    };
    let is_match = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => stem.starts_with(prefix),
        None => stem == pattern,
    };
    let rule = rules.iter().find(|(names, ..)| names.split_whitespace().any(is_match));
    let Some(&(_, ref allowed, why)) = rule else { return Ok(()) };

    let name = name.to_owned();
    let allowed = match allowed {
        Allowed::Nothing => return Err(ConfigError::Refused { name, why }),
        Allowed::OneOf(values) if values.iter().any(|it| it.eq_ignore_ascii_case(value)) => {
            return Ok(());
        }
        Allowed::OneOf(values) => values.join(" or "),
        Allowed::AtLeast(least) if value.parse().is_ok_and(|number: u64| number >= *least) => {
            return Ok(());
        }
        Allowed::AtLeast(least) => format!("at least {least}"),
    };
    Err(ConfigError::RefusedValue { name, allowed, why })
}
