//! The supervisor of an exec: the command's parent inside the container.
//!
//! The kernel gives an orphan to the nearest subreaper in its pid namespace, or else to process 1.
//! PostgreSQL as process 1 takes a failed orphan for a crashed backend, and other servers never reap
//! one. So the supervisor is a subreaper, and stays until the last descendant has exited.
//!
//! It shares a socket with the exec's owner, and sends the command's exit status there. If the owner
//! closes the socket without calling [`release`], the supervisor kills all of its descendants.
//!
//! It has the command's user, root directory and seccomp filter, and no more capabilities.

// When a command is killed, process 1 inherits its children, and PostgreSQL takes a failed child
// for a crashed backend and drops every session. Killing the process group doesn't help, and adding
// an init would restart every database. The supervisor costs a fork and a PID, and unlike in Docker
// it's visible in the container.

use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::SystemTime;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use rustix::process::{self, DumpableBehavior, Pid, WaitOptions};
use rustix::thread::{CapabilitySet, set_name};

use super::process_tree;
use super::program::{die_with_shim, set_capabilities};
use crate::info::ProgramExit;
use crate::kernel;

/// How often a cancelled command's processes are searched again, in case one has escaped by forking.
const KILL_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// What the owner has decided about the command's processes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Decision {
    Pending,
    Released,
    Cancelled,
}

/// Lets the processes of a command run on after the owner has closed the socket.
pub(super) fn release(socket: &UnixStream) {
    let _supervisor_exited = send(socket, b"r", SendFlags::NOSIGNAL | SendFlags::DONTWAIT);
}

/// Reads the command's exit status. `None` if the socket is non-blocking and has none yet.
pub(super) fn read_exit(mut socket: &UnixStream) -> Option<ProgramExit> {
    let mut bytes = [0; size_of::<i32>()];
    let status = match socket.read_exact(&mut bytes) {
        Ok(()) => i32::from_ne_bytes(bytes),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
        // The supervisor was killed, usually with its container, and the command dies with it.
        Err(_) => libc::SIGKILL,
    };
    let status = ExitStatus::from_raw(status);
    let signal = status.signal();
    let code = status.code().or(signal.map(|signal| 128 + signal)).unwrap_or(255);
    Some(ProgramExit { code, signal, oom_killed: false, at: SystemTime::now() })
}

/// Starts the command, which `execute` does in a child of this process, and supervises it. Returns
/// only if there is no such child.
pub(super) fn run(owner: &UnixStream, execute: impl FnOnce() -> i32) -> io::Error {
    let (command, signals) = match start(execute) {
        Ok(started) => started,
        Err(error) => return error,
    };
    // Exiting now would leave the command to process 1.
    let decision = match confine(owner, &signals) {
        Ok(()) => Decision::Pending,
        Err(_) => Decision::Cancelled,
    };
    supervise(command, owner, &signals, decision)
}

/// Returns the command's process, and a descriptor that is readable after a SIGCHLD.
fn start(execute: impl FnOnce() -> i32) -> io::Result<(Pid, OwnedFd)> {
    set_name(c"pontoon-exec")?;
    // A change of user may have reset this flag.
    process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    process::set_child_subreaper(Some(process::getpid()))?;
    // A signal to all of the container's processes must not end the supervisor before the others.
    kernel::block_signals();
    let signals = kernel::child_signals()?;
    let command = kernel::fork_child(|| match process::setsid() {
        Ok(_) => execute(),
        Err(_) => 1,
    })?;
    Ok((command, signals))
}

/// Drops what only the command needs. Standard error stays open: its end tells the daemon that all
/// processes of a cancelled command are gone.
fn confine(owner: &UnixStream, signals: &OwnedFd) -> io::Result<()> {
    kernel::close_all_except(&[owner.as_raw_fd(), signals.as_raw_fd()])?;
    kernel::close_standard_streams(&[libc::STDIN_FILENO, libc::STDOUT_FILENO]);
    // Drop the capabilities, as execve does for the command if its user is not root.
    if !process::getuid().is_root() {
        set_capabilities(CapabilitySet::empty())?;
    }
    die_with_shim()
}

fn supervise(command: Pid, owner: &UnixStream, signals: &OwnedFd, mut decision: Decision) -> ! {
    let mut command = Some(command);
    let mut has_stderr = true;
    loop {
        reap(&mut command, owner);
        if decision == Decision::Released && command.is_none() && has_stderr {
            kernel::close_standard_streams(&[libc::STDERR_FILENO]);
            has_stderr = false;
        }
        if decision == Decision::Cancelled {
            process_tree::kill_descendants(process::getpid(), process_tree::visible_processes);
        }

        let mut fds = [PollFd::new(signals, PollFlags::IN), PollFd::new(owner, PollFlags::IN)];
        let count = if decision == Decision::Pending { 2 } else { 1 };
        let timeout = (decision == Decision::Cancelled).then_some(&KILL_INTERVAL);
        let _interrupted = poll(&mut fds[..count], timeout);
        if !fds[1].revents().is_empty() {
            decision = match rustix::io::read(owner, &mut [0]) {
                Ok(1) => Decision::Released,
                _ => Decision::Cancelled,
            };
        }
        let _none_pending =
            rustix::io::read(signals, &mut [0; size_of::<libc::signalfd_siginfo>()]);
    }
}

/// Reaps the children that have exited, and reports the command's status. Exits after the last one.
fn reap(command: &mut Option<Pid>, owner: &UnixStream) {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if Some(pid) == *command => {
                *command = None;
                let _owner_left = send(owner, &status.as_raw().to_ne_bytes(), SendFlags::NOSIGNAL);
            }
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => return,
            Err(_no_children) => kernel::exit_now(0),
        }
    }
}
