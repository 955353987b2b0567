//! An exec in the shim, which owns its [supervisor](super::supervisor).

use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;

use super::{process_tree, supervisor};
use crate::cgroup::Cgroup;
use crate::info::ProgramExit;

/// A command in a container. Dropping this kills all of its processes, unless they were released.
#[derive(Debug)]
pub(super) struct ShimExec {
    supervisor: Pid,
    /// Connected to the supervisor, and non-blocking.
    socket: UnixStream,
    /// The container's cgroup.
    group: Cgroup,
    is_released: bool,
}

impl ShimExec {
    pub(super) fn new(supervisor: Pid, socket: UnixStream, group: Cgroup) -> Self {
        Self { supervisor, socket, group, is_released: false }
    }

    /// Readable once the command has exited.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// The exit status, if the command has exited.
    pub(super) fn read_exit(&self) -> Option<ProgramExit> {
        supervisor::read_exit(&self.socket)
    }

    /// Lets the command and its descendants run on without the shim.
    pub(super) fn release(&mut self) {
        if !self.is_released {
            supervisor::release(&self.socket);
            self.is_released = true;
        }
    }

    /// Once the supervisor has exited, another process may have its id.
    fn has_supervisor(&self) -> bool {
        let mut fds = [PollFd::new(&self.socket, PollFlags::empty())];
        poll(&mut fds, Some(&Timespec::default())) == Ok(0)
    }
}

impl Drop for ShimExec {
    /// The supervisor does the same when the socket closes. But it may be throttled with its
    /// container, and it can't signal another user's process without `CAP_KILL`.
    fn drop(&mut self) {
        if !self.is_released && self.has_supervisor() {
            process_tree::kill_descendants(self.supervisor, || self.group.processes());
        }
    }
}
