//! Spare copies of small files that can't be rebuilt, such as the node's identity.
//!
//! `NAME` has its spare copy in `.NAME.spare`. Only [`repair`] reads it, when the daemon starts.
//! Every write removes the old spare copy first, so a repair never brings back outdated content.
//! A missing file was deleted on purpose, and isn't restored.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::write::{create_private, remove_if_exists, replace};

/// What [`repair`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileState {
    Missing,
    Intact,
    /// The file was damaged, and has been restored from its spare copy.
    Restored,
    /// There is no intact copy. Nothing was changed.
    Damaged,
}

/// Like [`crate::write_private`], and also writes a spare copy.
///
/// # Errors
/// If the file itself cannot be written.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, || remove_if_exists(&spare_path(path)), || write_spare(path, bytes))
}

/// Removes a file with its spare copy and any damaged copy. It's fine if they are missing.
///
/// # Errors
/// If one of them cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    remove_if_exists(&spare_path(path))?;
    remove_if_exists(&damaged_path(path))?;
    remove_if_exists(path)
}

/// Restores a damaged file from its spare copy, or the spare copy from an intact file. Nothing else
/// may write the file meanwhile.
///
/// # Errors
/// If the file cannot be read or replaced.
pub fn repair(path: &Path, is_intact: &dyn Fn(&[u8]) -> bool) -> io::Result<FileState> {
    use io::ErrorKind::{NotADirectory, NotFound};
    let bytes = match fs::read(path) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {
            return Ok(FileState::Missing);
        }
        // A bad sector.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Vec::new(),
        bytes => bytes?,
    };
    let spare = fs::read(spare_path(path)).ok();
    if is_intact(&bytes) {
        if spare.as_ref() != Some(&bytes) {
            write_spare(path, &bytes);
        }
        return Ok(FileState::Intact);
    }

    let Some(spare) = spare.filter(|spare| is_intact(spare)) else {
        return Ok(FileState::Damaged);
    };
    keep_damaged(path)?;
    // The spare copy stays in place: until the rename, it's the only intact one.
    replace(path, &spare, || Ok(()), || ())?;
    tracing::warn!(file = %path.display(), "restored a damaged file from its spare copy");
    Ok(FileState::Restored)
}

/// Keeps a damaged file as `.NAME.damaged` before it's replaced. Only the latest is kept.
///
/// # Errors
/// If the directory cannot be written.
pub fn keep_damaged(path: &Path) -> io::Result<()> {
    remove_if_exists(&damaged_path(path))?;
    fs::hard_link(path, damaged_path(path))
}

/// Doesn't sync, which would double the cost of a write. After a power failure, [`repair`] writes
/// the spare copy again.
fn write_spare(path: &Path, bytes: &[u8]) {
    let written = create_private(&spare_path(path)).and_then(|mut file| file.write_all(bytes));
    if let Err(error) = written {
        tracing::warn!(file = %path.display(), %error, "cannot write a spare copy");
    }
}

pub(crate) fn spare_path(path: &Path) -> PathBuf {
    hidden(path, ".spare")
}

fn damaged_path(path: &Path) -> PathBuf {
    hidden(path, ".damaged")
}

/// The copies are hidden so that backups, including those of older versions, skip them.
fn hidden(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(suffix);
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &Path) -> FileState {
        repair(path, &|bytes| bytes.starts_with(b"good")).unwrap()
    }

    #[test]
    fn each_copy_repairs_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, b"good 1").unwrap();
        write(&path, b"good 2").unwrap();
        for (damaged, state) in [
            (&path, FileState::Restored),
            (&spare_path(&path), FileState::Intact),
            (&path, FileState::Restored),
        ] {
            fs::write(damaged, "bad").unwrap();
            assert_eq!(check(&path), state);
            assert_eq!(fs::read(damaged).unwrap(), b"good 2");
        }
        assert_eq!(fs::read(damaged_path(&path)).unwrap(), b"bad");

        remove(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn outdated_and_deleted_content_never_comes_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, b"good 1").unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(check(&path), FileState::Missing);

        crate::write_private(&path, b"good 2").unwrap();
        fs::write(&path, "bad").unwrap();
        assert_eq!(check(&path), FileState::Damaged);
        assert_eq!(fs::read(&path).unwrap(), b"bad");
    }
}
