//! Limits the size of the daemon's log where the service manager appends standard error to a file.
//! Alpine has no logrotate by default.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The service script sets this to the path of the file.
pub(crate) const LOG_FILE_VARIABLE: &str = "PONTOON_LOG_FILE";
const BYTES_MAX: u64 = 8 << 20;

static STANDARD_ERROR: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let path = PathBuf::from(std::env::var_os(LOG_FILE_VARIABLE)?);
    // Child processes with another standard error inherit the variable.
    let own = rustix::fs::fstat(io::stderr()).ok()?;
    let named = fs::metadata(&path).ok()?;
    (named.dev() == own.st_dev && named.ino() == own.st_ino).then_some(path)
});

/// Whether standard error is the service's log file.
pub(super) fn is_used() -> bool {
    STANDARD_ERROR.is_some()
}

/// The file with the older part of the log.
pub(crate) fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

/// Rotates the service's log file if it is full.
pub(crate) fn rotate_if_full() {
    let Some(path) = &*STANDARD_ERROR else { return };
    // The lock keeps other threads from writing, or rotating too.
    let output = io::stderr().lock();
    // There is nowhere to report a failure.
    drop(rotate(&output, path, BYTES_MAX));
}

/// Copies and truncates the file instead of renaming it, because other processes have it open too.
fn rotate(file: impl AsFd, path: &Path, bytes_max: u64) -> io::Result<()> {
    if rustix::fs::fstat(&file)?.st_size.unsigned_abs() < bytes_max {
        return Ok(());
    }
    // On a full disk, the log is truncated without a copy.
    let copied = fs::copy(path, rotated_path(path));
    rustix::fs::ftruncate(&file, 0)?;
    copied.map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_full_log_replaces_the_previous_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pontoon.log");
        let mut file = fs::File::options().create(true).append(true).open(&path).unwrap();
        for line in ["one\n", "two\n", "three\n", "four\n", "five\n"] {
            rotate(&file, &path, 8).unwrap();
            file.write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "five\n");
        assert_eq!(fs::read_to_string(dir.path().join("pontoon.log.1")).unwrap(), "three\nfour\n");
    }
}
