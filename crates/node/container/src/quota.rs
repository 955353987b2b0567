//! Limits the size of directories with project quotas of ext4 and XFS: each directory has a
//! project, which all files created below it belong to.
#![expect(unsafe_code, reason = "no crate wraps the ioctls and quotactl_fd")]

use std::ffi::CStr;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use pontoon_tree::{Confinement, open_in};
use rustix::fs::{AtFlags, Dir, FileType, OFlags, statat};
use rustix::io::Errno;

/// Why the size of a directory is not limited.
#[derive(Debug, thiserror::Error)]
pub enum QuotaError {
    /// The file system has no project quotas, or does not enforce them.
    #[error(
        "the file system does not enforce project quotas; docs/guides/storage.md says how to enable them"
    )]
    Unsupported,
    #[error("set the project quota: {0}")]
    Io(#[from] io::Error),
}

/// The attributes of a file (`struct fsxattr`).
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
struct FileAttributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    cow_extent_size: u32,
    padding: [u8; 8],
}

/// The limits and the usage of a project (`struct if_dqblk`).
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
struct ProjectQuota {
    hard_blocks: u64,
    soft_blocks: u64,
    bytes: u64,
    hard_files: u64,
    soft_files: u64,
    files: u64,
    blocks_time: u64,
    files_time: u64,
    valid: u32,
}

const FS_IOC_FSGETXATTR: u32 = 0x801c_581f;
const FS_IOC_FSSETXATTR: u32 = 0x401c_5820;
/// New files get the project of their directory.
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

const PROJECT_QUOTA: u32 = 2;
const Q_SETQUOTA: u32 = 0x80_0008;
/// `XQM_CMD(8)`
const Q_XGETQSTATV: u32 = 0x5808;
const QIF_BLIMITS: u32 = 1;
/// The unit of the limits.
const BLOCK: u64 = 1024;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;

/// Directories must not be nested deeper: each level needs an open file descriptor.
const MAX_DEPTH: usize = 256;

/// The first project of [`new_project`]. Lower ones may belong to others.
pub const FIRST_PROJECT: u32 = 1 << 30;

/// A random project number, which no other directory is likely to have. Not the next free one:
/// directories that were volumes keep their projects, and may be anywhere on the disk.
#[must_use]
pub fn new_project() -> u32 {
    // The standard library seeds each hasher with random keys.
    let random = RandomState::new().hash_one(0) as u32;
    FIRST_PROJECT | (random >> 2)
}

/// The project of a directory; 0 if it has none.
///
/// # Errors
/// When the file system has no projects, or the directory cannot be opened.
pub fn project(directory: &Path) -> Result<u32, QuotaError> {
    Ok(attributes(&File::open(directory)?)?.project)
}

/// Limits the size of everything below the directory. `project` must not belong to other
/// directories.
///
/// # Errors
/// When the file system does not enforce such a limit.
pub fn limit(directory: &Path, project: u32, bytes: u64) -> Result<(), QuotaError> {
    let directory = File::open(directory)?;
    if !enforces_quotas(&directory)? {
        return Err(QuotaError::Unsupported);
    }
    let has_other_project = attributes(&directory)?.project != project;
    if has_other_project {
        set_project_below(&directory, project, 0)?;
    }
    // After its files, so that an interrupted change is repeated.
    set_project(&directory, project)?;
    if has_other_project {
        // Files that were created in it meanwhile.
        set_project_below(&directory, project, 0)?;
    }
    let mut quota = ProjectQuota {
        hard_blocks: bytes.div_ceil(BLOCK),
        valid: QIF_BLIMITS,
        ..Default::default()
    };
    quotactl(&directory, Q_SETQUOTA, project, &mut quota)
}

/// Sets the project of everything below the directory. Containers may change it meanwhile: neither
/// links nor mounts are followed.
fn set_project_below(directory: &File, project: u32, depth: usize) -> Result<(), QuotaError> {
    if depth == MAX_DEPTH {
        let message = format!("directories are nested deeper than {MAX_DEPTH}");
        return Err(io::Error::other(message).into());
    }
    for entry in Dir::read_from(directory).map_err(io::Error::from)? {
        let entry = entry.map_err(io::Error::from)?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let Some(file) = open_entry(directory, name)? else { continue };
        // A directory comes before its files: new ones then get the project from it.
        set_project(&file, project)?;
        if file.metadata()?.is_dir() {
            set_project_below(&file, project, depth + 1)?;
        }
    }
    Ok(())
}

/// Opens a file or directory. `None` if it was replaced meanwhile, or is a special file, which
/// takes no space.
fn open_entry(directory: &File, name: &CStr) -> io::Result<Option<File>> {
    let stat = match statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => return Ok(None),
        stat => stat?,
    };
    let kind = FileType::from_raw_mode(stat.st_mode);
    if !matches!(kind, FileType::Directory | FileType::RegularFile) {
        return Ok(None);
    }
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match open_in(directory, name, flags, Confinement::Strict) {
        Err(Errno::NOENT | Errno::LOOP | Errno::XDEV) => Ok(None),
        file => Ok(Some(file?.into())),
    }
}

/// Sets the project of a file, or of a directory and the files that are created in it.
fn set_project(file: &File, project: u32) -> Result<(), QuotaError> {
    let old = attributes(file)?;
    let inherit = if file.metadata()?.is_dir() { FS_XFLAG_PROJINHERIT } else { 0 };
    let new = FileAttributes { project, flags: old.flags | inherit, ..old };
    if (old.project, old.flags) == (new.project, new.flags) {
        return Ok(());
    }
    // SAFETY: the ioctl reads a `fsxattr`, which lives until the call returns.
    check(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FSSETXATTR as _, &raw const new) })
}

fn attributes(file: &File) -> Result<FileAttributes, QuotaError> {
    let mut attributes = FileAttributes::default();
    // SAFETY: the ioctl writes a `fsxattr`, which lives until the call returns.
    check(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FSGETXATTR as _, &raw mut attributes) })?;
    Ok(attributes)
}

/// Whether the file system counts the size of projects, and refuses writes beyond their limits.
fn enforces_quotas(file: &File) -> Result<bool, QuotaError> {
    // `struct fs_quota_statv` is shorter. Its first byte is the version, and the flags follow after
    // another one.
    let mut state = [0_u16; 128];
    state[0] = u16::from_ne_bytes([1, 0]);
    match quotactl(file, Q_XGETQSTATV, 0, &mut state) {
        Ok(()) => Ok(state[1] & FS_QUOTA_PDQ_ENFD != 0),
        Err(QuotaError::Unsupported) => Ok(false),
        Err(error) => Err(error),
    }
}

fn quotactl<T>(file: &File, command: u32, id: u32, data: &mut T) -> Result<(), QuotaError> {
    debug_assert!(size_of::<T>() >= size_of::<ProjectQuota>());
    // SAFETY: the kernel reads or writes the structure of the command, which is not larger than
    // `data`, and `data` outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            file.as_raw_fd(),
            (command << 8) | PROJECT_QUOTA,
            id,
            std::ptr::from_mut(data),
        )
    };
    check(result)
}

fn check(result: impl Into<i64>) -> Result<(), QuotaError> {
    if result.into() >= 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        // The file system, its mount options or the kernel have no project quotas.
        Some(libc::ENOSYS | libc::ENOTTY | libc::EOPNOTSUPP | libc::ESRCH | libc::EINVAL) => {
            Err(QuotaError::Unsupported)
        }
        _ => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_defines_the_sizes() {
        assert_eq!(size_of::<FileAttributes>(), 28);
        assert_eq!(size_of::<ProjectQuota>(), 72);
    }

    #[test]
    fn a_file_system_without_quotas_says_so() {
        let error = project(Path::new("/proc")).unwrap_err();
        assert!(matches!(error, QuotaError::Unsupported), "{error:?}");
    }
}
