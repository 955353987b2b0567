//! The file in a pod's directory that says where a CSI volume is published for the pod. A record
//! says only that the volume may be. With this mark, a new daemon restarts the pod's containers
//! even while the driver is down. A mark does not outlive a boot, as no mount does. All functions
//! block.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::records::Record;
use crate::dirs::{PodDirs, temporary_path};
use crate::links::paths_in;

fn boot_id() -> io::Result<Vec<u8>> {
    fs::read("/proc/sys/kernel/random/boot_id")
}

/// What a mark says.
pub(super) struct Mark {
    pub path: PathBuf,
    /// Some drivers only write files to the path.
    pub is_mount: bool,
}

pub(super) fn write(mark: &Path, Mark { path, is_mount }: &Mark) -> io::Result<()> {
    fs::create_dir_all(mark.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    let new = temporary_path(mark);
    let kind = [u8::from(*is_mount)];
    fs::write(&new, [boot_id()?.as_slice(), &kind, path.as_os_str().as_bytes()].concat())?;
    fs::rename(new, mark)
}

/// `None` if there is no mark, but for example another driver's directory.
pub(super) fn read(mark: &Path) -> io::Result<Option<Mark>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match fs::symlink_metadata(mark) {
        Ok(found) if found.is_file() => {}
        Err(error) if !matches!(error.kind(), NotFound | NotADirectory) => return Err(error),
        _ => return Ok(None),
    }

    let bytes = match fs::read(mark) {
        Err(error) if error.kind() == NotFound => return Ok(None),
        bytes => bytes?,
    };
    let content = bytes.strip_prefix(boot_id()?.as_slice()).and_then(<[u8]>::split_first);
    Ok(content.map(|(kind, path)| Mark {
        path: std::ffi::OsStr::from_bytes(path).into(),
        is_mount: *kind == 1,
    }))
}

/// The pod's worker and the volume's task may both remove a mark.
pub(super) fn remove(mark: &Path) -> io::Result<()> {
    match fs::remove_file(mark) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes a pod's marks of the volume at this path.
pub(super) fn remove_all(dirs: &PodDirs, volume: &Path) -> io::Result<()> {
    for mark in paths_in(&dirs.run.join("volumes"))? {
        if read(&mark)?.is_some_and(|found| found.path == volume) {
            remove(&mark)?;
        }
    }
    Ok(())
}

/// What a pod's mark says about a volume now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Marked {
    No,
    Yes,
    /// The volume has been unmounted behind the node's back.
    Lost,
}

/// Compares a mark with the kernel's mounts, and removes it if it has become wrong.
pub(super) fn check(mark: &Path, record: &Record, root: &Path) -> io::Result<Marked> {
    match read(mark)?.filter(|found| found.path == record.path(root)) {
        None => Ok(Marked::No),
        Some(found) if found.is_mount && !record.is_mounted(root)? => {
            remove(mark).map(|()| Marked::Lost)
        }
        Some(_) => Ok(Marked::Yes),
    }
}
