//! Options of the daemon's audit log.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use pontoon_config::{DEFAULT_AUDIT_LOG_MAXBACKUP, DEFAULT_AUDIT_LOG_MAXSIZE};

/// Options of the daemon's audit log.
#[derive(Args, Clone)]
pub(crate) struct AuditLogOptions {
    /// Which requests to log
    #[arg(long, env = "PONTOON_AUDIT_LEVEL", hide_env_values = true, value_enum, default_value_t = AuditLevelName::Writes, value_name = "LEVEL")]
    pub audit_level: AuditLevelName,
    /// How the audit log records writes to your apps' etcd and Consul keys
    #[arg(long, env = "PONTOON_AUDIT_KEYS", hide_env_values = true, value_enum, default_value_t = AuditKeys::Count, value_name = "HOW")]
    pub audit_keys: AuditKeys,
    /// Audit log file, or - to write to standard error with the daemon's log [default: audit.log in
    /// the data directory]
    #[arg(long, env = "PONTOON_AUDIT_LOG_PATH", hide_env_values = true, value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    /// Rotate the audit log when it reaches this size in MiB
    #[arg(long, env = "PONTOON_AUDIT_LOG_MAXSIZE", hide_env_values = true, default_value_t = DEFAULT_AUDIT_LOG_MAXSIZE, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    pub audit_log_maxsize: u32,
    /// Number of rotated audit log files to keep
    #[arg(long, env = "PONTOON_AUDIT_LOG_MAXBACKUP", hide_env_values = true, default_value_t = DEFAULT_AUDIT_LOG_MAXBACKUP, value_name = "FILES", value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub audit_log_maxbackup: u32,
}

/// A level of the audit log.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AuditLevelName {
    /// No requests
    None,
    /// Requests that change something
    Writes,
    /// Both read and write requests
    Metadata,
    /// Log metadata and the objects sent to the Kubernetes API. The contents of Secrets and
    /// ConfigMaps are left out
    Request,
}

/// How writes of users' keys are logged.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AuditKeys {
    /// Summarize frequent writes once a minute, with one line for each client and type of request
    Count,
    /// Log every write on a separate line, if you must be able to trace each one
    Each,
}
