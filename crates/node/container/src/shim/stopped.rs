//! Access to the files of stopped containers. Their root filesystem is mounted temporarily in a
//! private mount namespace, so that no mount is left on the machine if the daemon ends meanwhile.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::PathBuf;

use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::thread::UnshareFlags;

use super::mounts::mount_all;
use super::rootfs::{Dirs, assemble};
use super::setup::system_error;
use crate::error::{Refusal, Result};
use crate::kernel;
use crate::spec::{Mount, Rootfs};

/// A stopped container.
#[derive(Clone, Debug, Default)]
pub struct StoppedContainer {
    pub rootfs: Rootfs,
    /// See [`ContainerSpec::writable_layer`](crate::ContainerSpec::writable_layer). Without one,
    /// changes are lost.
    pub writable_layer: Option<PathBuf>,
    /// Its volumes.
    pub mounts: Vec<Mount>,
    /// A directory for the mount points. It is created, and removed afterwards.
    pub mount_dir: PathBuf,
    /// See [`ContainerSpec::volatile_layer`](crate::ContainerSpec::volatile_layer).
    pub volatile_layer: bool,
}

impl StoppedContainer {
    /// Runs `work` with the root directory of the container, which must not be started meanwhile.
    /// Blocks until `work` has ended.
    pub fn with_root<T: Send>(&self, work: impl FnOnce(BorrowedFd<'_>) -> T + Send) -> Result<T> {
        let name = "container-files".to_owned();
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name(name);
            let thread = thread.spawn_scoped(scope, || self.mount_and_run(work));
            let thread = thread.map_err(|error| system_error("start a thread", error))?;
            match thread.join() {
                Ok(result) => Ok(result?),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }

    fn mount_and_run<T>(&self, work: impl FnOnce(BorrowedFd<'_>) -> T) -> Result<T, Refusal> {
        let mount_error = |error: io::Error| system_error("mount the container's files", error);
        // This also gives the thread a working directory and a umask of its own.
        kernel::unshare(UnshareFlags::NEWNS).map_err(mount_error)?;
        // All users can enter the directories that are created, as in a running container.
        rustix::process::umask(Mode::from_raw_mode(0o022));
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        mount_change("/", private).map_err(|error| mount_error(error.into()))?;
        let dirs = Dirs {
            run: self.mount_dir.join("run"),
            state: self.mount_dir.join("state"),
            kept_layer: self.writable_layer.clone(),
            is_volatile: self.writable_layer.is_none() || self.volatile_layer,
        };
        dirs.create()?;
        let result = self.run_mounted(&dirs, work);
        // The volumes are unmounted, too. Nothing in them may be removed.
        match unmount(dirs.root(), UnmountFlags::DETACH) {
            // Nothing was mounted.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(error) => return Err(mount_error(error.into())),
        }
        dirs.remove()?;
        let _not_empty = std::fs::remove_dir(&self.mount_dir);
        result
    }

    fn run_mounted<T>(
        &self,
        dirs: &Dirs,
        work: impl FnOnce(BorrowedFd<'_>) -> T,
    ) -> Result<T, Refusal> {
        let root = assemble(&self.rootfs, dirs)?;
        mount_all(&root, &self.mounts, BTreeMap::new())
            .map_err(|error| system_error("mount the container's volumes", error))?;
        Ok(work(root.as_fd()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{OFlags, openat};

    use super::*;
    use crate::spec::MountKind;

    #[test]
    fn files_are_those_of_the_container_and_changes_stay() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let [layer, volume] = ["image", "volume"].map(|name| dir.path().join(name));
        for path in [&layer, &volume] {
            fs::create_dir(path).unwrap();
        }
        fs::write(layer.join("file"), "image").unwrap();
        let container = StoppedContainer {
            rootfs: Rootfs { layers: vec![layer.clone()] },
            writable_layer: Some(dir.path().join("layer")),
            mounts: vec![Mount {
                target: "/data".to_owned(),
                kind: MountKind::Bind { source: volume.clone() },
                read_only: false,
            }],
            mount_dir: dir.path().join("mounts"),
            volatile_layer: false,
        };
        let write = |name: &'static str| {
            let create = OFlags::CREATE | OFlags::WRONLY;
            move |root: BorrowedFd<'_>| openat(root, name, create, Mode::RWXU).map(drop)
        };
        for name in ["file", "new", "data/kept"] {
            container.with_root(write(name)).unwrap().unwrap();
        }
        let read =
            |root: BorrowedFd<'_>| openat(root, "new", OFlags::RDONLY, Mode::empty()).is_ok();
        assert!(container.with_root(read).unwrap());
        assert!(volume.join("kept").exists() && !layer.join("new").exists());
        assert!(!dir.path().join("mounts").exists(), "the mount points are removed");
    }
}
