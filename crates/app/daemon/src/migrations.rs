//! The migrations of a node's data directory. No other code knows its old formats.
//!
//! The daemon runs the whole list at each start, before anything else reads the directory. There is
//! no record of which migrations have run, because the previous release may write to the directory
//! again after a rollback. So each migration must:
//!
//! - do nothing, quickly, if there is nothing to convert;
//! - be safe to interrupt at any point, and to run again;
//! - leave a directory that the previous release can use, and not disturb running pods.
//!
//! Each has its own file, with a before-and-after test.

mod access_exceptions;
mod container_logs;
mod firewall_exceptions;
mod last_binary;

use std::io;
use std::path::Path;

use crate::daemon::DaemonStartError;

/// All migrations, in the order in which they run. Add new ones at the end.
const MIGRATIONS: &[Migration] =
    &[container_logs::MIGRATION, firewall_exceptions::MIGRATION, access_exceptions::MIGRATION];

struct Migration {
    /// What it does, for error messages, such as "convert the logs of pods".
    action: &'static str,
    /// Converts the data directory with this path. Blocking.
    run: fn(&Path) -> io::Result<()>,
}

/// Brings a data directory up to date.
///
/// # Errors
/// When a migration fails. The daemon must not start then, because it would misread the directory.
pub(crate) fn run(data_dir: &Path) -> Result<(), DaemonStartError> {
    for migration in MIGRATIONS {
        (migration.run)(data_dir).map_err(|source| DaemonStartError::Migration {
            action: migration.action,
            data_dir: data_dir.to_owned(),
            source,
        })?;
    }
    Ok(())
}
