//! The options of the audit log.

use std::path::PathBuf;

/// The default size in MiB at which the file is rotated.
pub const DEFAULT_AUDIT_LOG_MAXSIZE: u32 = 50;
/// The default number of rotated files.
pub const DEFAULT_AUDIT_LOG_MAXBACKUP: u32 = 4;

/// Where the audit log is, and what is in it.
#[derive(Clone, Debug)]
pub struct AuditOptions {
    pub level: AuditLevel,
    /// Whether frequent writes of users' keys in etcd and Consul are only counted.
    pub counts_keys: bool,
    /// The file; `None` writes to standard error, where the daemon's log is.
    pub path: Option<PathBuf>,
    /// The size in bytes at which the file is rotated.
    pub max_size: u64,
    /// The number of rotated files.
    pub max_backup: u32,
}

/// Which requests are in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditLevel {
    /// None.
    None,
    /// Requests that change something.
    Writes,
    /// Requests that only read, too.
    Metadata,
    /// As [`Self::Metadata`], with the objects that clients send.
    Request,
}

impl AuditLevel {
    /// Whether the log has requests that only read, or others.
    pub fn includes(self, is_read: bool) -> bool {
        match self {
            Self::None => false,
            Self::Writes => !is_read,
            Self::Metadata | Self::Request => true,
        }
    }

    /// Whether the log has the objects that clients send.
    pub fn includes_objects(self) -> bool {
        self == Self::Request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_includes_more() {
        let included = |level: AuditLevel| {
            [level.includes(false), level.includes(true), level.includes_objects()]
        };
        assert_eq!(included(AuditLevel::None), [false, false, false]);
        assert_eq!(included(AuditLevel::Writes), [true, false, false]);
        assert_eq!(included(AuditLevel::Metadata), [true, true, false]);
        assert_eq!(included(AuditLevel::Request), [true, true, true]);
    }
}
