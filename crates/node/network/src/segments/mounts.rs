//! The files on which the segments' namespaces are bind-mounted. A namespace exists as long as its
//! mount, even without a process in it.

use crate::{Netns, NetworkError, Result};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use std::fs::{self, File};
use std::io;
use std::path::Path;

const MAX_ID: usize = 64;

/// Checks the id of a segment, which is the name of its file.
pub(super) fn check_id(id: &str) -> Result<()> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    if !id.is_empty() && id.len() <= MAX_ID && id.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(NetworkError::BadName(id.to_owned(), "a segment"))
}

/// The ids that have a file, in order.
pub(super) fn list(dir: &Path) -> Result<Vec<String>> {
    let names = || -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    };
    let mut ids = names().map_err(|source| failed("list", dir, source))?;
    ids.retain(|id| check_id(id).is_ok());
    ids.sort();
    Ok(ids)
}

/// The namespace that is mounted on this file; `None` if there is none. A crash can leave an empty
/// file.
pub(crate) fn find(path: &Path) -> Result<Option<Netns>> {
    match Netns::open(path) {
        Ok(file) if file.is_namespace()? => Ok(Some(file)),
        Ok(_) => Ok(None),
        Err(NetworkError::Namespace { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Mounts a namespace on this file, in place of what is there.
pub(crate) fn keep(netns: &Netns, dir: &Path, path: &Path) -> Result<()> {
    let mount = || -> io::Result<()> {
        fs::create_dir_all(dir)?;
        unmount_all(path)?;
        File::create(path)?;
        Ok(mount_bind(netns.path(), path)?)
    };
    mount().map_err(|source| failed("mount", path, source))
}

/// Unmounts a namespace and deletes its file; false if there was none.
pub(crate) fn release(path: &Path) -> Result<bool> {
    let remove = || -> io::Result<bool> {
        unmount_all(path)?;
        match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            result => result.map(|()| true),
        }
    };
    remove().map_err(|source| failed("unmount", path, source))
}

/// Deletes the directory, if it is empty.
pub(super) fn remove_directory(dir: &Path) {
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::debug!(%error, dir = %dir.display(), "cannot remove the segments' directory");
        }
        _ => {}
    }
}

/// Removes all mounts from this file.
fn unmount_all(path: &Path) -> io::Result<()> {
    loop {
        match unmount(path, UnmountFlags::DETACH) {
            Ok(()) => {}
            // It is not a mount point, or does not exist.
            Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

fn failed(what: &'static str, path: &Path, source: io::Error) -> NetworkError {
    NetworkError::Namespace { what, name: path.display().to_string(), source }
}
