//! Atomic writes and idempotent removal of files.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Context;
use pontoon_files::remove_tree;

/// The advice for a system whose services can only be changed through its own configuration.
pub(super) const DECLARE_SERVICE: &str = "on a system such as NixOS, define a service that runs \
     `pontoon up` in the system's configuration. `pontoon install --root DIR` writes the service \
     files to DIR for you to copy. See docs/reference/installation.md";

/// Copies an executable, unless the target is identical.
///
/// # Errors
/// When one of the files cannot be read or written.
pub(crate) fn copy_binary(from: &Path, to: &Path) -> anyhow::Result<()> {
    // Replace symbolic links, because their targets may change.
    if !to.is_symlink() && is_same(from, to) {
        return Ok(());
    }
    let mut file = File::open(from).with_context(|| format!("open {}", from.display()))?;
    replace(to, 0o755, &mut file)
}

/// Whether two files have the same content. False if one cannot be read.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let compare = || {
        let (one, other) = (File::open(one)?, File::open(other)?);
        if one.metadata()?.len() != other.metadata()?.len() {
            return Ok(false);
        }
        let (mut one, mut other) = (BufReader::new(one), BufReader::new(other));
        loop {
            let (a, b) = (one.fill_buf()?, other.fill_buf()?);
            // The two buffers may be filled to different lengths.
            let length = a.len().min(b.len());
            if length == 0 || a[..length] != b[..length] {
                return Ok::<_, io::Error>(a.is_empty() && b.is_empty());
            }
            one.consume(length);
            other.consume(length);
        }
    };
    compare().unwrap_or(false)
}

/// Replaces a file atomically. Processes that have the old file open are not affected.
///
/// # Errors
/// When it cannot be written.
pub(crate) fn replace(path: &Path, mode: u32, content: &mut dyn io::Read) -> anyhow::Result<()> {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    let mut write = || {
        let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        fs::create_dir_all(dir)?;
        let mut file = File::create(&partial)?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        io::copy(content, &mut file)?;
        file.sync_all()?;
        fs::rename(&partial, path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|error| {
        // Free the space on a full disk.
        drop(fs::remove_file(&partial));
        write_error(path, error)
    })
}

/// The error of a failed write, with advice.
fn write_error(path: &Path, error: io::Error) -> anyhow::Error {
    // The service files and the options are in /etc with any prefix.
    let ignores_prefix = path.starts_with("/etc");
    let advice = match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem if ignores_prefix => &format!("; {DECLARE_SERVICE}"),
        io::ErrorKind::ReadOnlyFilesystem => "; choose another --prefix, such as /opt/pontoon",
        _ => "",
    };
    anyhow::Error::new(error).context(format!("write {}{advice}", path.display()))
}

/// Reads a text file, or `None` if it does not exist.
///
/// # Errors
/// When it cannot be read, or is not UTF-8.
pub(super) fn read(path: &Path) -> anyhow::Result<Option<String>> {
    let action = || format!("read {}", path.display());
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => {
            let content = content.with_context(action)?;
            // The service manager reads these files too, and it can't read UTF-16.
            anyhow::ensure!(!content.contains(&0), "{}: save it as UTF-8, not UTF-16", action());
            Ok(Some(pontoon_text::decode(&content).with_context(action)?.into_owned()))
        }
    }
}

/// Removes a file if it exists.
///
/// # Errors
/// When it cannot be removed.
pub(super) fn remove_file(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Removes a directory recursively if it exists.
///
/// # Errors
/// When something cannot be removed.
pub(super) fn remove_dir(path: &Path) -> anyhow::Result<()> {
    let is_empty = || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    match remove_tree(path) {
        // The directory is a mount point. It is empty now, which is enough.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy && is_empty() => Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", path.display()))
        }
        _ => Ok(()),
    }
}
