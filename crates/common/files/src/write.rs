//! Writes files atomically and durably.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use parking_lot::Mutex;

use crate::spare::spare_path;

/// Held while a private file is written: two writers of the same file would share the temporary
/// file.
static WRITING: Mutex<()> = Mutex::new(());

/// Atomically writes a file that only root can read. Durable when this returns.
///
/// # Errors
/// If the file cannot be written.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, || remove_if_exists(&spare_path(path)), || ())
}

/// Replaces a file. Calls `before` just before the new content becomes visible, and `after` once
/// it's durable. No other write happens in between.
pub(crate) fn replace(
    path: &Path,
    bytes: &[u8],
    before: impl FnOnce() -> io::Result<()>,
    after: impl FnOnce(),
) -> io::Result<()> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::create_dir_all(parent)?;
    let _guard = WRITING.lock();
    let partial = path.with_extension("partial");
    let mut file = create_private(&partial)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    before()?;
    fs::rename(&partial, path)?;
    sync_dir(parent)?;
    after();
    Ok(())
}

pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    // An existing file may have another owner or mode.
    remove_if_exists(path)?;
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Makes the names in a directory durable.
///
/// # Errors
/// If the directory cannot be opened or synced.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
