//! The file in a pod's directory that says where a CSI volume is published for the pod. A record
//! says only that the volume may be. With this mark, a new daemon restarts the pod's containers
//! even while the driver is down. A mark does not outlive a boot, as no mount does. All functions
//! block.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::dirs::temporary_path;

fn boot_id() -> io::Result<Vec<u8>> {
    fs::read("/proc/sys/kernel/random/boot_id")
}

pub(super) fn write(mark: &Path, volume: &Path) -> io::Result<()> {
    fs::create_dir_all(mark.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    let new = temporary_path(mark);
    fs::write(&new, [boot_id()?.as_slice(), volume.as_os_str().as_bytes()].concat())?;
    fs::rename(new, mark)
}

/// The path of the volume; `None` if there is no mark, but for example another driver's directory.
pub(super) fn read(mark: &Path) -> io::Result<Option<PathBuf>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match fs::symlink_metadata(mark) {
        Ok(found) if found.is_file() => {}
        Err(error) if !matches!(error.kind(), NotFound | NotADirectory) => return Err(error),
        _ => return Ok(None),
    }

    let bytes = fs::read(mark)?;
    let path = bytes.strip_prefix(boot_id()?.as_slice());
    Ok(path.map(|path| std::ffi::OsStr::from_bytes(path).into()))
}
