//! Changes the group of a claim's data to the pod's `fsGroup`, as kubelet does. Other pods may
//! change the directory meanwhile, so symlinks are not followed.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use pontoon_files::id_map::check_ids;
use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, chownat, fchmod, fchown, statat,
};
use tracing::warn;

/// Directories must not be nested deeper: each level needs an open file descriptor.
const MAX_DEPTH: usize = 256;
/// The mode bits that files and directories get, and those that only directories get.
const FILE_BITS: u32 = 0o660;
const DIRECTORY_BITS: u32 = 0o2110;

/// What could not be changed, such as an immutable file, or any file of a read-only disk.
#[derive(Default)]
struct UnchangedFiles {
    count: u64,
    first_error: Option<io::Error>,
}

impl UnchangedFiles {
    fn note(&mut self, changed: io::Result<()>) {
        if let Err(error) = changed {
            self.count += 1;
            self.first_error.get_or_insert(error);
        }
    }
}

/// Makes everything in the directory readable and writable for the group, as far as the disk allows
/// that. With `only_if_needed`, nothing is done if the directory itself is that already. Blocking.
pub(crate) fn set_group(path: &Path, group: u32, only_if_needed: bool) -> io::Result<()> {
    check_ids(None, Some(group))?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(path, flags, Mode::empty())?;
    let stat = rustix::fs::fstat(&directory)?;
    if only_if_needed && is_right(&stat, group) {
        return Ok(());
    }
    let mut unchanged = UnchangedFiles::default();
    set_in(&directory, group, 0, &mut unchanged)?;
    // Last, so that an interrupted change is repeated.
    unchanged.note(set_on(&directory, &stat, group));
    if let UnchangedFiles { count, first_error: Some(error) } = unchanged {
        warn!(path = %path.display(), group, count, %error, "cannot give some files to the fsGroup");
    }
    Ok(())
}

fn set_in(
    directory: &OwnedFd,
    group: u32,
    depth: usize,
    unchanged: &mut UnchangedFiles,
) -> io::Result<()> {
    if depth >= MAX_DEPTH {
        return Err(io::Error::other(format!("directories are nested deeper than {MAX_DEPTH}")));
    }
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let stat = match statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            // It was deleted meanwhile.
            Err(rustix::io::Errno::NOENT) => continue,
            stat => stat?,
        };
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind != FileType::Directory && is_right(&stat, group) {
            continue;
        }
        if !matches!(kind, FileType::Directory | FileType::RegularFile) {
            let (no_user, group) = (None, Some(Gid::from_raw(group)));
            let changed = chownat(directory, name, no_user, group, AtFlags::SYMLINK_NOFOLLOW);
            unchanged.note(changed.map_err(io::Error::from));
            continue;
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match rustix::fs::openat(directory, name, flags, Mode::empty()) {
            // It was replaced meanwhile.
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::LOOP) => continue,
            file => file?,
        };
        let stat = rustix::fs::fstat(&file)?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            set_in(&file, group, depth + 1, unchanged)?;
        }
        unchanged.note(set_on(&file, &stat, group));
    }
    Ok(())
}

fn wanted_mode(stat: &Stat) -> u32 {
    let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    let added = if is_directory { FILE_BITS | DIRECTORY_BITS } else { FILE_BITS };
    (stat.st_mode & 0o7777) | added
}

fn is_right(stat: &Stat, group: u32) -> bool {
    stat.st_gid == group && stat.st_mode & 0o7777 == wanted_mode(stat)
}

fn set_on(file: impl AsFd, stat: &Stat, group: u32) -> io::Result<()> {
    if is_right(stat, group) {
        return Ok(());
    }
    fchown(&file, None, Some(Gid::from_raw(group)))?;
    Ok(fchmod(&file, Mode::from_raw_mode(wanted_mode(stat)))?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use pontoon_test_support::is_root;
    use rustix::mount::{MountFlags, mount, mount_remount};

    use super::*;
    use crate::host_mounts::unmount_at;

    #[test]
    fn everything_below_belongs_to_the_group_but_not_what_links_lead_to() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::write(volume.join("a/b/file"), "x").unwrap();
        fs::write(dir.path().join("outside"), "x").unwrap();
        symlink("../outside", volume.join("link")).unwrap();
        let set_mode = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        set_mode(&volume.join("a/b/file"), 0o600);
        set_mode(&volume.join("a/b"), 0o700);
        set_group(&volume, 2000, false).unwrap();
        let owner = |path: &str| {
            let meta = fs::symlink_metadata(dir.path().join(path)).unwrap();
            (meta.gid(), meta.mode() & 0o7777)
        };
        assert_eq!(owner("volume/a/b/file"), (2000, 0o660));
        assert_eq!(owner("volume/a/b"), (2000, 0o2770));
        assert_eq!(owner("volume/link").0, 2000);
        assert_ne!(owner("outside").0, 2000);
        // The directory is right, so that its files are not even looked at.
        set_mode(&volume.join("a/b/file"), 0o600);
        set_group(&volume, 2000, true).unwrap();
        assert_eq!(owner("volume/a/b/file").1, 0o600);
    }

    #[test]
    fn files_that_cannot_be_changed_do_not_stop_a_pod() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), c"").unwrap();
        fs::write(dir.path().join("file"), "x").unwrap();
        mount_remount(dir.path(), MountFlags::RDONLY, "").unwrap();
        let result = set_group(dir.path(), 2000, false);
        unmount_at(dir.path()).unwrap();
        result.unwrap();
    }
}
