//! Removes the cgroups of a machine.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Removes the cgroup `name` and its descendants from every hierarchy. This fails while a process
/// in them is exiting, and the caller retries.
///
/// # Errors
/// If a cgroup cannot be removed.
pub(crate) fn remove(name: &str) -> io::Result<()> {
    for root in roots()? {
        remove_tree(&root.join(name))?;
    }
    Ok(())
}

/// The mount points of all cgroup hierarchies: one with cgroup v2, several with v1.
fn roots() -> io::Result<Vec<PathBuf>> {
    let cgroups = pontoon_files::mounts::cgroups()?;
    Ok(cgroups.into_iter().map(|mount| mount.mount_point).collect())
}

/// Removes a cgroup's directory and those of its descendants. Their files are the kernel's, and
/// disappear with them.
fn remove_tree(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    fs::remove_dir(dir)
}
