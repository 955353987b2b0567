//! Starts processes in containers. A fork of the shim enters the container and executes the
//! program.
//!
//! A container's first process sets up its root filesystem, reports that it is ready, and waits for
//! the start. Its socket to the shim is closed by `execve`, which tells the shim that the program
//! runs.

// We don't use libcontainer. It needs a C library for seccomp, drops `CAP_SYS_ADMIN` before a
// filter can be installed without `no_new_privs`, and took a third of a container's start time. In
// return we have no user namespaces, hooks or SELinux labels. Mounts are created detached and
// attached by descriptor, and paths are resolved with `openat2`, so no symlink escapes. Shims are
// forked from an idle process, because executing the binary would cost 2 ms and a megabyte per pod.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, WaitId, WaitIdOptions, WaitOptions, pidfd_open, waitid};
use rustix::thread::{
    LinkNameSpaceType, ThreadNameSpaceType, UnshareFlags, move_into_link_name_space,
    move_into_thread_name_spaces,
};

use super::cgroupfs::CgroupView;
use super::filesystem::Filesystem;
use super::hooks::Hooks;
use super::init;
use super::limits;
use super::log_error;
use super::program::{Program, die_with_shim};
use super::requests::EXIT_TIMEOUT;
use super::setup::system_error;
use super::streams::{self, ProcessStartup, Streams};
use super::supervisor;
use crate::cgroup::CgroupHandle;
use crate::error::Refusal;
use crate::{apparmor, kernel};

/// Sent by a new process that is set up, and waits. No error message begins with this byte.
pub(super) const PROCESS_READY: u8 = 0;
/// Sent by the shim to start the program.
const START: u8 = b's';

/// A process to start in a container.
#[derive(Debug)]
pub(super) struct ContainerProcess<'a> {
    pub(super) program: &'a Program,
    pub(super) streams: &'a Streams,
    /// The container's cgroup.
    pub(super) cgroup_handle: &'a CgroupHandle,
    /// For an exec: the supervisor's end of its socket to the shim.
    pub(super) supervisor_socket: Option<&'a UnixStream>,
}

/// The pid namespace in which a process is created.
#[derive(Debug)]
pub(super) enum TargetPidNamespace {
    New,
    /// The one of the shim.
    Shim,
    /// The one of this process.
    OfProcess(Pid),
}

/// Creates a container's first process, which waits for `start`. `uts` is its UTS namespace, if
/// that is not the sandbox's.
pub(super) fn create(
    process: &ContainerProcess<'_>,
    filesystem: &Filesystem<'_>,
    hooks: &Hooks<'_>,
    pid_namespace: &TargetPidNamespace,
    uts: Option<&File>,
) -> Result<(Pid, UnixStream), Refusal> {
    let (shim_end, child_end) =
        UnixStream::pair().map_err(|e| system_error("create a socket pair", e))?;
    let set_up = |open_sockets: &[&UnixStream]| {
        process.prepare_child()?;
        if filesystem.cgroup_view == CgroupView::Private {
            // Unshared inside the container's cgroup, which becomes the root of its cgroup
            // namespace.
            kernel::unshare(UnshareFlags::NEWCGROUP)?;
        }
        if let Some(uts) = uts {
            let kind = LinkNameSpaceType::HostNameAndNISDomainName;
            move_into_link_name_space(uts.as_fd(), Some(kind))?;
        }
        // Hooks would inherit the profile, which lets them mount nothing.
        filesystem.enter(|| hooks.run().and_then(|()| process.select_profile()))?;
        process.close_inherited(open_sockets)?;
        process.program.apply_credentials()
    };
    let wait_for_start = || -> io::Result<()> {
        rustix::io::write(&child_end, &[PROCESS_READY])?;
        let mut byte = [0];
        match rustix::io::read(&child_end, &mut byte)? {
            // The shim has exited.
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    };
    let mut namespaces = UnshareFlags::NEWNS;
    namespaces.set(UnshareFlags::NEWPID, matches!(pid_namespace, TargetPidNamespace::New));
    let pid = match pid_namespace {
        TargetPidNamespace::OfProcess(target) => {
            process.fork_into(*target, namespaces, &child_end, set_up, wait_for_start)?
        }
        TargetPidNamespace::New | TargetPidNamespace::Shim => {
            let before_exec = || set_up(&[&child_end]).and_then(|()| wait_for_start());
            let pid = process.fork(namespaces, || process.run(&child_end, before_exec));
            Some(pid.map_err(|e| system_error("fork", e))?)
        }
    };
    drop(child_end);
    let Some(pid) = pid else { return Err(Refusal::Create(streams::startup_error(&shim_end))) };
    let reason = match streams::wait_for_startup(&shim_end) {
        Ok(ProcessStartup::Ready) => return Ok((pid, shim_end)),
        Ok(ProcessStartup::Closed) => "its first process died".to_owned(),
        Err(reason) => reason,
    };
    kill_and_reap(pid);
    Err(Refusal::Create(reason))
}

/// Starts an exec in the running container of `first_process`. Returns its supervisor, and the
/// socket that reports the start of the command.
pub(super) fn exec(
    process: &ContainerProcess<'_>,
    first_process: Pid,
) -> Result<(Pid, UnixStream), Refusal> {
    let (shim_end, child_end) =
        UnixStream::pair().map_err(|e| system_error("create a socket pair", e))?;
    let target = pidfd_open(first_process, PidfdFlags::empty());
    let target = target.map_err(|e| system_error("find the container", e))?;
    let set_up = |open_sockets: &[&UnixStream]| {
        process.prepare_child()?;
        process.select_profile()?;
        let namespaces = ThreadNameSpaceType::MOUNT
            | ThreadNameSpaceType::CONTROL_GROUP
            | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME;
        move_into_thread_name_spaces(target.as_fd(), namespaces)?;
        process.close_inherited(open_sockets)?;
        process.program.apply_credentials()
    };
    let new_namespaces = UnshareFlags::empty();
    // An exec does not wait for a start.
    let before_exec = || -> io::Result<()> { Ok(()) };
    let pid = process.fork_into(first_process, new_namespaces, &child_end, set_up, before_exec)?;
    drop(child_end);
    let Some(pid) = pid else {
        let program = process.program.argv[0].to_string_lossy().into_owned();
        return Err(Refusal::Program { program, reason: streams::startup_error(&shim_end) });
    };
    Ok((pid, shim_end))
}

/// Starts the program of a created container.
pub(super) fn start(socket: &UnixStream) -> Result<(), Refusal> {
    let start_error =
        |e| system_error("start the container", format!("its first process has exited: {e}"));
    rustix::io::write(socket, &[START]).map(drop).map_err(start_error)
}

impl ContainerProcess<'_> {
    /// Forks into new namespaces and the v2 cgroup.
    fn fork(&self, namespaces: UnshareFlags, child: impl FnOnce() -> i32) -> io::Result<Pid> {
        kernel::fork(namespaces, self.cgroup_handle.clone_into.as_ref().map(File::as_fd), child)
    }

    /// Forks into the pid namespace of the process `target`, in two steps: an intermediate process
    /// calls `set_up` with the sockets that must stay open, and only the process that it forks,
    /// which calls `before_exec` and executes the program, is in that namespace. Otherwise a
    /// container there with CAP_SYS_PTRACE could reach the host's files through `/proc/<pid>/root`,
    /// and use the privileges of `set_up` (CVE-2016-9962). The second process is a child of the
    /// shim, too, which reaps it.
    ///
    /// Returns the second process; `None` if `set_up` failed, and then `socket` has the error.
    fn fork_into(
        &self,
        target: Pid,
        namespaces: UnshareFlags,
        socket: &UnixStream,
        set_up: impl FnOnce(&[&UnixStream]) -> io::Result<()>,
        before_exec: impl FnOnce() -> io::Result<()>,
    ) -> Result<Option<Pid>, Refusal> {
        let (receiver, sender) =
            UnixStream::pair().map_err(|e| system_error("create a socket pair", e))?;
        let target = pidfd_open(target, PidfdFlags::empty());
        let target = target.map_err(|e| system_error("find the pid namespace", e))?;
        let prepare_program = || {
            rustix::process::setsid()?;
            die_with_shim()?;
            before_exec()
        };
        let set_up_and_fork = || -> io::Result<()> {
            // A pid namespace applies only to children.
            move_into_thread_name_spaces(target.as_fd(), ThreadNameSpaceType::PROCESS_ID)?;
            set_up(&[socket, &sender])?;
            let pid = kernel::fork_sibling(|| self.run(socket, prepare_program))?;
            rustix::io::write(&sender, &pid.as_raw_nonzero().get().to_ne_bytes())?;
            Ok(())
        };
        let intermediate = self.fork(namespaces, || match set_up_and_fork() {
            Ok(()) => 0,
            Err(error) => report_failure(socket, &error, 1),
        });
        let intermediate = intermediate.map_err(|e| system_error("fork", e))?;
        drop(sender);
        let pid = streams::receive_pid(&receiver).filter(|pid| is_child(*pid));
        kill_and_reap(intermediate);
        Ok(pid)
    }

    /// In the child: enters the container's cgroup and installs its stdio.
    fn prepare_child(&self) -> io::Result<()> {
        limits::apply(self.program.oom_score_adj)?;
        self.cgroup_handle.enter()?;
        die_with_shim()?;
        rustix::process::setsid()?;
        let stdio = &self.streams.stdio;
        rustix::stdio::dup2_stdin(&stdio.stdin)?;
        rustix::stdio::dup2_stdout(&stdio.stdout)?;
        rustix::stdio::dup2_stderr(&stdio.stderr)?;
        Ok(())
    }

    /// In the child, while `/proc` is still the host's: selects the program's AppArmor profile.
    fn select_profile(&self) -> io::Result<()> {
        match self.program.privileges.has_apparmor_profile {
            true => apparmor::confine_next_program(),
            false => Ok(()),
        }
    }

    /// In the child: closes the descriptors inherited from the shim, such as the pipes of other
    /// containers, except these sockets, the supervisor's and the terminal's.
    fn close_inherited(&self, open_sockets: &[&UnixStream]) -> io::Result<()> {
        let open_sockets = open_sockets.iter().chain(&self.supervisor_socket);
        let open_sockets = open_sockets.map(|socket| socket.as_raw_fd());
        let terminal_socket = self.streams.terminal_socket().map(|socket| socket.as_raw_fd());
        let descriptors: Vec<RawFd> = open_sockets.chain(terminal_socket).collect();
        kernel::close_all_except(&descriptors)
    }

    /// In the child: calls `before_exec`, then executes the program. Returns the exit code if
    /// either fails.
    fn run(&self, socket: &UnixStream, before_exec: impl FnOnce() -> io::Result<()>) -> i32 {
        let terminal_socket = self.streams.terminal_socket();
        let execute = || self.execute(socket, terminal_socket);
        let error = match (before_exec(), self.supervisor_socket) {
            (Err(error), _) => error,
            (Ok(()), Some(shim)) => supervisor::run(shim, execute),
            (Ok(()), None) if self.program.has_init => self.run_init(socket, terminal_socket),
            (Ok(()), None) => return execute(),
        };
        report_failure(socket, &error, 1)
    }

    /// In the child: executes the program. Returns the exit code if that fails.
    fn execute(&self, socket: &UnixStream, terminal_socket: Option<BorrowedFd<'_>>) -> i32 {
        let (code, error) = self.program.execute(terminal_socket);
        report_failure(socket, &error, code)
    }

    /// Becomes the init of the program. Returns only on failure. The terminal is the init's: only
    /// the first process of a session can have one.
    fn run_init(&self, socket: &UnixStream, terminal_socket: Option<BorrowedFd<'_>>) -> io::Error {
        let execute = || self.execute(socket, None);
        match self.program.prepare(terminal_socket) {
            Ok(()) => init::run(self.program.account.uid == 0, execute),
            Err(error) => error,
        }
    }
}

/// Whether this is a child of the shim. A new process inherits the socket by which its id is sent.
/// Without this check a container in its pid namespace with CAP_SYS_PTRACE could send the id of any
/// process of the host, which the shim would kill later.
fn is_child(pid: Pid) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(WaitId::Pid(pid), options).is_ok()
}

/// In the child: reports to the shim why the program does not run, and returns the exit code.
pub(super) fn report_failure(socket: &UnixStream, error: &io::Error, code: i32) -> i32 {
    // If the shim is dead, this process is about to be killed, too.
    let _shim_exited = rustix::io::write(socket, error.to_string().as_bytes());
    code
}

/// Kills and reaps a process that failed to start. One in uninterruptible sleep, for example on a
/// dead network disk, is reaped later: it must not block the shim.
pub(super) fn kill_and_reap(pid: Pid) {
    let timeout = Timespec { tv_sec: EXIT_TIMEOUT.as_secs() as i64, tv_nsec: 0 };
    let result = kernel::kill(pid, libc::SIGKILL)
        .and_then(|()| Ok(pidfd_open(pid, PidfdFlags::empty())?))
        .and_then(|fd| Ok(poll(&mut [PollFd::new(&fd, PollFlags::IN)], Some(&timeout))?));
    if let Err(error) = result {
        log_error(&format!("cannot kill a process that failed to start: {error}"));
    }
    let _reaped_later = rustix::process::waitpid(Some(pid), WaitOptions::NOHANG);
}
