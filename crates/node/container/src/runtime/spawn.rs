//! Starts shims: executes this binary once as the spawner process, which forks a shim for each
//! sandbox (`shim/spawner.rs`). Each shim receives its configuration over a socket.

use std::fs::File;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::error::{ContainerError, Result};
use crate::kernel::{self, MountChange};
use crate::protocol::{ShimConfig, encode};
use crate::shim;

/// How long a shim may take to start. It takes milliseconds, except on an overloaded machine.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest error message that is read from a shim.
const MAX_ERROR_TEXT: u64 = 8 << 10;

/// The binary that shims run, as an open file.
///
/// A container can open `/proc/<pid>/exe` of the shim, and must not be able to write to the binary
/// through it (CVE-2019-5736). So it is opened through a detached read-only mount, which costs no
/// memory, or, if that fails, copied to a sealed memfd.
#[derive(Debug)]
struct ShimExe {
    file: OwnedFd,
    path: PathBuf,
}

impl ShimExe {
    fn open(path: &Path) -> Result<Self> {
        let path = path.to_owned();
        let file = match read_only_clone(&path) {
            Ok(file) => file,
            Err(error) => {
                tracing::info!(path = %path.display(), %error, "cannot mount the shim's binary read-only; copying it to memory");
                sealed_copy(&path).map_err(|source| ContainerError::File {
                    action: "copy to memory",
                    path: path.clone(),
                    source,
                })?
            }
        };
        Ok(Self { file, path })
    }

    fn command(&self) -> std::process::Command {
        std::process::Command::new(format!("/proc/self/fd/{}", self.file.as_raw_fd()))
    }

    /// Starts the spawner process and returns the socket to it.
    fn start_spawner(&self) -> io::Result<UnixStream> {
        let (socket, spawner_end) = UnixStream::pair()?;
        let mut command = Command::from(self.command());
        // No `current_dir`: with it a static binary forks instead of using vfork, which copies the
        // daemon's page tables.
        command
            .arg0(shim::NAME)
            .env_clear()
            .stdin(OwnedFd::from(spawner_end))
            .stdout(Stdio::null());
        let mut child = command.kill_on_drop(false).spawn()?;
        // The spawner exits when its socket is closed. This task reaps it.
        tokio::spawn(async move { child.wait().await });
        Ok(socket)
    }
}

/// Starts shims by way of the spawner process, which it restarts if necessary.
#[derive(Debug)]
pub(super) struct Spawner {
    exe: ShimExe,
    /// The socket to the spawner process, once it was started.
    socket: Mutex<Option<UnixStream>>,
}

impl Spawner {
    pub(super) fn new(exe: &Path) -> Result<Self> {
        Ok(Self { exe: ShimExe::open(exe)?, socket: Mutex::new(None) })
    }

    /// A command that executes the shims' binary.
    pub(super) fn command(&self) -> std::process::Command {
        self.exe.command()
    }

    pub(super) fn is_started(&self) -> bool {
        self.socket.lock().is_some()
    }

    /// The spawner process exits once it has forked the shims that were requested.
    pub(super) fn stop(&self) {
        *self.socket.lock() = None;
    }

    /// Starts a shim and waits until it listens on its socket.
    pub(super) async fn spawn(&self, config: &ShimConfig) -> Result<()> {
        let start_error =
            |reason: String| ContainerError::ShimStart { sandbox: config.spec.id.clone(), reason };
        let frame = encode(config).map_err(|e| start_error(e.to_string()))?;
        let connection = self
            .fork_shim()
            .map_err(|e| start_error(format!("cannot execute {}: {e}", self.exe.path.display())))?;
        match tokio::time::timeout(START_TIMEOUT, handshake(connection, &frame)).await {
            Ok(Ok(response)) if response == shim::READY => Ok(()),
            Ok(Ok(response)) if response.is_empty() => Err(start_error("it died".to_owned())),
            Ok(Ok(reason)) => Err(start_error(reason)),
            Ok(Err(error)) => Err(start_error(error.to_string())),
            Err(_) => Err(start_error(format!("no response in {} s", START_TIMEOUT.as_secs()))),
        }
    }

    /// Has the spawner fork a shim, and returns the connection to it.
    fn fork_shim(&self) -> io::Result<UnixStream> {
        let (connection, shim_end) = UnixStream::pair()?;
        let mut socket = self.socket.lock();
        let is_sent =
            socket.as_ref().is_some_and(|socket| send_connection(socket, &shim_end).is_ok());
        if !is_sent {
            // The spawner was not started yet, or it has died.
            send_connection(socket.insert(self.exe.start_spawner()?), &shim_end)?;
        }
        Ok(connection)
    }
}

/// Sends the shim's end of a connection to the spawner, which forks a shim for it.
fn send_connection(socket: &UnixStream, connection: &UnixStream) -> io::Result<()> {
    let fds = [connection.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&fds));
    // A descriptor can only be sent with data, whatever that is.
    sendmsg(socket, &[IoSlice::new(b"s")], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Sends the configuration, and returns the shim's response: `shim::READY` or an error message.
async fn handshake(connection: UnixStream, frame: &[u8]) -> io::Result<String> {
    connection.set_nonblocking(true)?;
    let mut connection = tokio::net::UnixStream::from_std(connection)?;
    connection.write_all(frame).await?;
    connection.shutdown().await?;
    let mut response = String::new();
    connection.take(MAX_ERROR_TEXT).read_to_string(&mut response).await?;
    Ok(response)
}

/// Opens the file through a detached read-only mount.
fn read_only_clone(path: &Path) -> io::Result<OwnedFd> {
    let tree = kernel::clone_mount(path)?;
    kernel::change_mount(&tree, MountChange::read_only().nosuid_nodev())?;
    Ok(tree)
}

/// Copies the file to a sealed memfd.
fn sealed_copy(path: &Path) -> io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let copy = match memfd_create(shim::NAME, flags | MemfdFlags::EXEC) {
        // Linux before 6.3 does not know the flag; every memfd is executable there.
        Err(Errno::INVAL) => memfd_create(shim::NAME, flags),
        result => result,
    }?;
    let mut copy = File::from(copy);
    io::copy(&mut File::open(path)?, &mut copy)?;
    let all = SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL;
    fcntl_add_seals(&copy, all)?;
    Ok(copy.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    use super::*;

    /// Checks that the binary cannot be changed by its descriptor, which a container can open as
    /// `/proc/<pid>/exe` of the shim. Returns the path of that descriptor.
    fn check_protected(exe: &ShimExe) -> String {
        let name = format!("/proc/self/fd/{}", exe.file.as_raw_fd());
        let opened = std::fs::OpenOptions::new().write(true).open(&name);
        assert!(opened.and_then(|mut file| file.write_all(b"other")).is_err());
        assert_eq!(std::fs::read(&name).unwrap(), std::fs::read("/bin/true").unwrap());
        name
    }

    #[test]
    fn binary_is_protected_with_and_without_the_privilege_to_mount() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("program");
        std::fs::copy("/bin/true", &path).unwrap();
        check_protected(&ShimExe::open(&path).unwrap());
        // Capabilities are per thread, so other tests keep theirs.
        let mut sets = capabilities(None).unwrap();
        sets.effective.remove(CapabilitySet::SYS_ADMIN);
        set_capabilities(None, sets).unwrap();
        assert!(read_only_clone(&path).is_err());
        let exe = ShimExe::open(&path).unwrap();
        let name = check_protected(&exe);
        assert!(std::process::Command::new(&name).status().unwrap().success());
    }
}
