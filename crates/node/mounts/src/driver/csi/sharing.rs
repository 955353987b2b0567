//! Makes the kubelet's directory a shared mount, so that what a driver mounts in its container
//! appears on the node. Under systemd it is one already, and nothing is done. All functions block.

use std::path::Path;
use std::{fs, io};

use parking_lot::Mutex;
use pontoon_container::MountPropagation;
use rustix::mount::{MountPropagationFlags, mount_bind_recursive, mount_change};

use crate::host_mounts::{below, check_propagation, unmount_at};

/// Says that the directory was bound onto itself, as opposed to being a disk of the administrator.
const BOUND_FILE: &str = "pontoon-bound";

static SHARING: Mutex<()> = Mutex::new(());

pub(super) fn share(root: &Path) -> io::Result<()> {
    let _guard = SHARING.lock();
    if check_propagation(root, MountPropagation::Bidirectional).is_ok() {
        return Ok(());
    }

    let root = fs::canonicalize(root)?;
    if !below(&root)?.contains(&root) {
        fs::write(root.join(BOUND_FILE), "")?;
        mount_bind_recursive(&root, &root)?;
    }
    Ok(mount_change(&root, MountPropagationFlags::SHARED | MountPropagationFlags::REC)?)
}

/// Removes the mount that [`share`] has made, if any, unless another one lies below it.
pub(super) fn unshare(root: &Path) -> io::Result<()> {
    let _guard = SHARING.lock();
    if !root.join(BOUND_FILE).exists() {
        return Ok(());
    }

    let root = fs::canonicalize(root)?;
    match below(&root)?.as_slice() {
        [] => {}
        [only] if *only == root => unmount_at(&root)?,
        _ => return Ok(()),
    }
    fs::remove_file(root.join(BOUND_FILE))
}

#[cfg(test)]
mod tests {
    use rustix::mount::{MountFlags, mount};

    use super::*;

    #[test]
    fn a_directory_on_a_private_mount_is_shared_and_restored() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let disk = fs::canonicalize(dir.path()).unwrap();
        mount("tmpfs", &disk, "tmpfs", MountFlags::empty(), c"").unwrap();
        mount_change(&disk, MountPropagationFlags::PRIVATE).unwrap();
        let root = disk.join("kubelet");
        fs::create_dir(&root).unwrap();
        let state = || {
            let is_shared = check_propagation(&root, MountPropagation::Bidirectional).is_ok();
            (is_shared, below(&root).unwrap().len())
        };

        let before = state();
        let shared = share(&root).and_then(|()| share(&root)).map(|()| state());
        let restored = unshare(&root).map(|()| state());
        unmount_at(&disk).unwrap();
        assert_eq!(
            [before, shared.unwrap(), restored.unwrap()],
            [(false, 0), (true, 1), (false, 0)]
        );
    }
}
