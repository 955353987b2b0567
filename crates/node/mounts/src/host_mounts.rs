//! The machine's own mounts in volumes. Containers make them with the mount propagation
//! `Bidirectional`, and may leave them behind.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use pontoon_container::MountPropagation;
use pontoon_files::mounts::{self, MountInfo, MountOptFields};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

/// A mount, as a line of `/proc/self/mountinfo` describes it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HostMount {
    pub path: PathBuf,
    /// Mounts below it appear in other namespaces.
    pub is_shared: bool,
    /// Mounts that other namespaces make below it appear here.
    is_slave: bool,
}

impl HostMount {
    fn new(info: MountInfo) -> Self {
        let fields = &info.opt_fields;
        Self {
            is_shared: fields.iter().any(|field| matches!(field, MountOptFields::Shared(_))),
            is_slave: fields.iter().any(|field| matches!(field, MountOptFields::Master(_))),
            path: info.mount_point,
        }
    }

    fn all() -> io::Result<Vec<Self>> {
        Self::of_process("self")
    }

    /// The mounts in the namespace of a process, which is given by its name in `/proc`.
    pub(crate) fn of_process(name: &str) -> io::Result<Vec<Self>> {
        Ok(mounts::of_process(name)?.into_iter().map(Self::new).collect())
    }
}

/// Deletes a directory tree as [`pontoon_files::remove_tree`] does, but first unmounts what is
/// mounted in it: that data belongs to others. If a mount stays, nothing is deleted.
pub fn remove_tree(directory: &Path) -> io::Result<()> {
    // The kernel lists mounts by their real paths. The directory itself may be a link.
    let (Some(parent), Some(name)) = (directory.parent(), directory.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let real = fs::canonicalize(parent)?.join(name);

    unmount_below(&real)?;
    pontoon_files::remove_tree(directory)
}

/// Unmounts everything in a directory, which is given by its real path.
pub(crate) fn unmount_below(directory: &Path) -> io::Result<()> {
    let mounts = below(directory)?;
    if mounts.is_empty() {
        return Ok(());
    }

    mounts.iter().try_for_each(|mounted| unmount_at(mounted))?;
    // For a locked mount, the kernel returns the same error as for one that is gone.
    check_unmounted(directory)
}

/// Fails if something is mounted in a directory. The kernel also lists mounts that another one
/// hides, but no path leads to those.
fn check_unmounted(directory: &Path) -> io::Result<()> {
    let is_reachable = |path: &PathBuf| {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
        match statx(CWD, path, flags, StatxFlags::empty()) {
            Ok(found) => found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
            Err(error) => !matches!(error, Errno::NOENT | Errno::NOTDIR),
        }
    };
    match below(directory)?.into_iter().find(is_reachable) {
        Some(path) => Err(io::Error::other(format!("{} is still mounted", path.display()))),
        None => Ok(()),
    }
}

/// The mount points in a directory, newest first. The directory is given by its real path.
pub(crate) fn below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mounts = HostMount::all()?.into_iter().rev().map(|mount| mount.path);
    Ok(mounts.filter(|path| path.starts_with(directory)).collect())
}

pub(crate) fn unmount_at(path: &Path) -> io::Result<()> {
    match unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        // It was unmounted together with another one.
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Fails if mounts below `source` cannot propagate in this way. Blocking only if the disk is.
pub fn check_propagation(source: &Path, propagation: MountPropagation) -> io::Result<()> {
    let source = fs::canonicalize(source)?;
    let mounts = HostMount::all()?;
    let above = mounts.iter().filter(|mount| source.starts_with(&mount.path));
    // Of several mounts on one directory, the last is visible.
    let mount = above.max_by_key(|mount| mount.path.components().count());
    let can_propagate = mount.is_some_and(|mount| {
        mount.is_shared || (mount.is_slave && propagation == MountPropagation::HostToContainer)
    });
    if can_propagate {
        return Ok(());
    }
    let path = mount.map_or(Path::new("/"), |mount| mount.path.as_path()).display();
    Err(io::Error::other(format!(
        "{} is on the mount {path}, which is private: run `mount --make-rshared {path}`",
        source.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounted_data_is_noticed_and_never_deleted() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(dir.path()).unwrap();
        let (data, pod, mounted) = (root.join("data"), root.join("pod"), root.join("pod/a/b"));
        fs::create_dir(&data).unwrap();
        fs::write(data.join("file"), "kept").unwrap();
        fs::create_dir_all(&mounted).unwrap();
        check_unmounted(&pod).unwrap();

        rustix::mount::mount_bind(&data, &mounted).unwrap();
        let refused = check_unmounted(&pod);
        remove_tree(&pod).unwrap();

        assert!(refused.unwrap_err().to_string().ends_with("pod/a/b is still mounted"));
        assert!(!pod.exists() && data.join("file").exists());
    }

    #[test]
    fn mounts_are_parsed() {
        let parse = |line: &str| HostMount::new(mounts::parse(line.as_bytes()).unwrap().remove(0));
        let shared = "36 35 98:0 /mnt1 /a\\040b/c rw,noatime shared:7 master:1 - ext3 /dev/root rw";
        let expected = HostMount { path: "/a b/c".into(), is_shared: true, is_slave: true };
        assert_eq!(parse(shared), expected);
        let private = parse("22 1 8:1 / / rw - ext4 /dev/sda1 shared:no");
        assert_eq!(private, HostMount { path: "/".into(), is_shared: false, is_slave: false });
        assert!(!HostMount::all().unwrap().is_empty());
    }
}
