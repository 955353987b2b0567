//! Network namespaces: opened by process or path, created, and entered on dedicated threads.
#![expect(unsafe_code, reason = "rustix has no safe `unshare`")]

use crate::{NetworkError, Result};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;

/// The calling thread's namespace; `/proc/self` would be the main thread's.
const CURRENT: &str = "/proc/thread-self/ns/net";

/// An open network namespace. The descriptor keeps it alive, even without a process in it.
#[derive(Debug)]
pub struct Netns {
    fd: OwnedFd,
    name: String,
}

impl Netns {
    /// The namespace of the calling thread.
    pub fn current() -> Result<Self> {
        Self::open(Path::new(CURRENT))
    }

    /// The namespace of a file (`/proc/<pid>/ns/net`, `/run/netns/<name>`).
    pub fn open(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        match File::open(path) {
            Ok(file) => Ok(Self { fd: OwnedFd::from(file), name }),
            Err(source) => Err(NetworkError::Namespace { what: "open", name, source }),
        }
    }

    pub(crate) fn from_fd(fd: OwnedFd, name: String) -> Self {
        Self { fd, name }
    }

    /// Creates a namespace with only a loopback device, which is down. The kernel deletes it once
    /// this value is dropped and no process is left in it.
    pub fn create() -> Result<Self> {
        in_thread("create", "(new)", || {
            // SAFETY: without the flag FILES no other thread's descriptor table is affected.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET)? };
            File::open(CURRENT).map(OwnedFd::from)
        })?
        .map(|fd| Self { fd, name: "(new)".to_owned() })
        .map_err(|source| NetworkError::Namespace {
            what: "create",
            name: "(new)".to_owned(),
            source,
        })
    }

    /// Runs `f` in the namespace on a new thread. No other thread changes its namespace, and
    /// sockets that `f` opens stay in this one.
    pub fn run<T: Send>(&self, f: impl FnOnce() -> T + Send) -> Result<T> {
        in_thread("enter", &self.name, || {
            move_into_link_name_space(self.fd.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(f())
        })?
        .map_err(|source| NetworkError::Namespace {
            what: "enter",
            name: self.name.clone(),
            source,
        })
    }

    /// Runs `f` in the namespace: on the calling thread if that is in it already, otherwise on a
    /// new one.
    pub(crate) fn run_inside<T: Send>(&self, f: impl FnOnce() -> T + Send) -> Result<T> {
        if self.is_current()? { Ok(f()) } else { self.run(f) }
    }

    /// A path by which this process can open the namespace again while this value exists.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.fd.as_raw_fd()))
    }

    /// The same for other processes of root.
    #[must_use]
    pub fn path_for_others(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.fd.as_raw_fd()))
    }

    /// Whether the calling thread is in this namespace already.
    pub fn is_current(&self) -> Result<bool> {
        Self::current()?.is_same(self)
    }

    /// Whether both are the same namespace.
    pub fn is_same(&self, other: &Self) -> Result<bool> {
        Ok(self.id()? == other.id()?)
    }

    /// Whether this is a namespace at all. [`Netns::open`] opens any file.
    pub(crate) fn is_namespace(&self) -> Result<bool> {
        // All namespaces are in one filesystem.
        Ok(self.id()?.0 == Self::current()?.id()?.0)
    }

    /// Device and inode, which identify a namespace.
    fn id(&self) -> Result<(u64, u64)> {
        let stat = rustix::fs::fstat(&self.fd).map_err(|e| NetworkError::Namespace {
            what: "inspect",
            name: self.name.clone(),
            source: e.into(),
        })?;
        Ok((stat.st_dev, stat.st_ino))
    }
}

impl AsFd for Netns {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Runs `f` on a new thread. A panic is resumed in the caller.
fn in_thread<T: Send>(
    what: &'static str,
    name: &str,
    f: impl FnOnce() -> io::Result<T> + Send,
) -> Result<io::Result<T>> {
    let mut result = None;
    run_thread(what, name, Box::new(|| result = Some(f())))?;
    Ok(result.expect("the thread has ended without a panic"))
}

/// Not generic, so that the code of a thread is compiled only once.
fn run_thread(what: &'static str, name: &str, f: Box<dyn FnOnce() + Send + '_>) -> Result<()> {
    thread::scope(|scope| {
        let thread = thread::Builder::new()
            .name("netns".to_owned())
            .spawn_scoped(scope, f)
            .map_err(|source| NetworkError::Namespace { what, name: name.to_owned(), source })?;
        thread.join().map_err(|panic| std::panic::resume_unwind(panic))
    })
}
