//! Bind mounts that exist only in the sandboxes of the pods that read them.
//!
//! On the host, each mount point is an empty directory. So a recursive deletion there cannot reach
//! any data, other pods get no copy of the mounts, and they end with the reader's sandbox. Removing
//! the directory on the host unmounts it in all sandboxes. All functions block.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use pontoon_container::detached_bind;
use rustix::fs::CWD;
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, mount_bind_recursive, mount_change, move_mount,
};

use crate::host_mounts::HostMount;
use crate::sandbox_mounts::enter_mount_namespace;

/// A directory that readers find at another path.
#[derive(Debug)]
pub(crate) struct Bind {
    pub source: PathBuf,
    /// The pid of the sandbox that has the source; `None` for the host.
    pub sandbox: Option<u32>,
    /// The real path of an empty directory on the host.
    pub target: PathBuf,
    pub read_only: bool,
}

impl Bind {
    /// Mounts it in the sandbox with this pid.
    fn attach(&self, reader: u32) -> io::Result<()> {
        let mount = self.detach().inspect_err(|_| {
            // A backup tool would take the bare mount point for an empty volume.
            fs::remove_dir(&self.target).ok();
        })?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        in_sandbox(reader, || Ok(move_mount(&mount, "", CWD, self.target.as_path(), flags)?))
    }

    fn detach(&self) -> io::Result<OwnedFd> {
        let detach = || detached_bind(&self.source, self.read_only);
        match self.sandbox {
            Some(pid) => in_sandbox(pid, detach),
            None => detach(),
        }
    }
}

/// Mounts what is missing in the sandboxes with these pids. All targets are below `parent`, which
/// is a real path. A container sees them if it mounts `parent` with propagation from the host.
///
/// Returns the first error; the other directories are bound nevertheless.
pub(crate) fn bind_in_sandboxes(readers: &[u32], parent: &Path, binds: &[Bind]) -> io::Result<()> {
    let mut result = Ok(());
    for &reader in readers {
        result = result.and(unless_gone(bind_in_sandbox(reader, parent, binds)));
    }
    result
}

fn bind_in_sandbox(reader: u32, parent: &Path, binds: &[Bind]) -> io::Result<()> {
    let mounts = match HostMount::of_process(&reader.to_string()) {
        // The process has just ended, and has no namespace any more.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(()),
        mounts => mounts?,
    };
    if !mounts.iter().any(|mount| mount.path.as_path() == parent && mount.is_shared) {
        // The new mount still receives the host's mounts, such as those of CSI drivers.
        in_sandbox(reader, || {
            mount_bind_recursive(parent, parent)?;
            Ok(mount_change(parent, MountPropagationFlags::SHARED)?)
        })?;
    }

    let mounted: BTreeSet<PathBuf> = mounts.into_iter().map(|mount| mount.path).collect();
    let mut result = Ok(());
    for bind in binds.iter().filter(|bind| !mounted.contains(&bind.target)) {
        let with_path = |error: io::Error| {
            io::Error::new(error.kind(), format!("mount {}: {error}", bind.target.display()))
        };
        result = result.and(unless_gone(bind.attach(reader)).map_err(with_path));
    }
    result
}

/// A pod can end at any time, and take its sandbox and its directories with it.
fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Runs `work` in the mount namespace of `pid`, on a new thread.
fn in_sandbox<T: Send>(pid: u32, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let enter_and_work = move || enter_mount_namespace(pid).and_then(|()| work());
        let thread = thread::Builder::new().spawn_scoped(scope, enter_and_work)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the mounting thread panicked")))
    })
}
