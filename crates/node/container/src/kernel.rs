//! System calls for which no crate has a safe wrapper, and those that clone and attach mounts.
#![expect(unsafe_code, reason = "raw system calls are what this module wraps")]

use std::ffi::{CStr, CString};
use std::io;
use std::mem::size_of;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use rustix::process::{Pid, Signal};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use tokio::io::unix::AsyncFd;

use crate::spec::MountRestrictions;

/// One instruction of an eBPF program, as the kernel lays it out.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub(crate) struct BpfInstruction {
    pub(crate) code: u8,
    /// Destination in the low four bits, source in the high four.
    pub(crate) registers: u8,
    pub(crate) offset: i16,
    pub(crate) immediate: i32,
}

/// One instruction of a classic BPF program, as the kernel lays it out (`struct sock_filter`).
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub(crate) struct FilterInstruction {
    pub(crate) code: u16,
    pub(crate) if_true: u8,
    pub(crate) if_false: u8,
    pub(crate) value: u32,
}

fn check(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// The attributes to add to a mount, and its new propagation, for `mount_setattr`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MountChange {
    attributes: u64,
    /// 0 keeps the propagation.
    propagation: u64,
    /// `AT_RECURSIVE`, or 0 for this mount alone.
    recursion: i32,
}

impl MountChange {
    pub(crate) fn read_only() -> Self {
        Self { attributes: libc::MOUNT_ATTR_RDONLY, propagation: 0, recursion: 0 }
    }

    /// Mounts below it do not propagate to or from other namespaces.
    pub(crate) fn private() -> Self {
        Self { attributes: 0, propagation: libc::MS_PRIVATE, recursion: 0 }
    }

    /// Receives the mounts of its peers, and sends none.
    pub(crate) fn downstream() -> Self {
        Self { attributes: 0, propagation: libc::MS_SLAVE, recursion: 0 }
    }

    /// Also ignores set-uid bits and device nodes.
    pub(crate) fn nosuid_nodev(self) -> Self {
        let added = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV;
        Self { attributes: self.attributes | added, ..self }
    }

    pub(crate) fn restricted(restrictions: MountRestrictions) -> Self {
        let flag = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
        let attributes = flag(restrictions.no_suid, libc::MOUNT_ATTR_NOSUID)
            | flag(restrictions.no_dev, libc::MOUNT_ATTR_NODEV)
            | flag(restrictions.no_exec, libc::MOUNT_ATTR_NOEXEC);
        Self { attributes, propagation: 0, recursion: 0 }
    }

    /// Applies to the mounts below it, too.
    pub(crate) fn recursive(self) -> Self {
        Self { recursion: libc::AT_RECURSIVE, ..self }
    }
}

/// Changes the mount whose root is `tree`, attached or detached.
pub(crate) fn change_mount(tree: impl AsFd, change: MountChange) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: change.attributes,
        attr_clr: 0,
        propagation: change.propagation,
        userns_fd: 0,
    };
    // SAFETY: the path is an empty C string, the size is the structure's, and both outlive the
    // call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_fd().as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | change.recursion,
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    check(result).map(drop)
}

/// Whether the kernel has `mount_setattr`.
pub(crate) fn has_mount_setattr() -> bool {
    const NONE: libc::c_long = 0;
    // SAFETY: the kernel refuses a size of 0 before it reads any memory.
    let result = unsafe { libc::syscall(libc::SYS_mount_setattr, NONE, NONE, NONE, NONE, NONE) };
    !check(result).is_err_and(|error| error.raw_os_error() == Some(libc::ENOSYS))
}

/// Clones the mount at `path` as a detached mount (`open_tree`), without the mounts below it.
pub(crate) fn clone_mount(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    Ok(open_tree(CWD, path, flags)?)
}

/// Makes a detached bind mount of a directory, which can be attached in any mount namespace. It
/// has no mounts below it, and receives none.
///
/// # Errors
/// If the directory does not exist.
pub fn detached_bind(directory: &Path, read_only: bool) -> io::Result<OwnedFd> {
    let mount = clone_mount(directory)?;
    change_mount(&mount, MountChange::private())?;
    if read_only {
        change_mount(&mount, MountChange::read_only())?;
    }
    Ok(mount)
}

/// Clones the mount at `path` with the mounts below it.
pub(crate) fn clone_mount_tree(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    Ok(open_tree(CWD, path, flags | OpenTreeFlags::AT_RECURSIVE)?)
}

/// Clones the mount at an open file or directory with the mounts below it.
pub(crate) fn clone_mount_tree_at(location: impl AsFd) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let flags = flags | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::AT_EMPTY_PATH;
    Ok(open_tree(location, "", flags)?)
}

/// Attaches a detached mount on top of the open file or directory `target`.
pub(crate) fn attach_mount(tree: impl AsFd, target: impl AsFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(tree, "", target, "", flags)?)
}

/// Installs a seccomp filter on this thread. Needs `no_new_privs` or CAP_SYS_ADMIN.
pub(crate) fn install_filter(program: &[FilterInstruction]) -> io::Result<()> {
    let length = u16::try_from(program.len())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "filter too long"))?;
    let program = libc::sock_fprog {
        len: length,
        // The kernel only reads it.
        filter: program.as_ptr().cast::<libc::sock_filter>().cast_mut(),
    };
    // As in runc. Kernels before 5.16 otherwise slow every container down with a mitigation.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the program points to `len` instructions that live until the call returns.
    let result = unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    };
    check(result).map(drop)
}

/// The arguments of `BPF_PROG_LOAD`.
#[repr(C)]
#[derive(Default)]
struct ProgramLoad {
    program_type: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
}

/// The arguments of `BPF_PROG_ATTACH`.
#[repr(C)]
#[derive(Default)]
struct ProgramAttach {
    target: u32,
    program: u32,
    attach_type: u32,
    flags: u32,
}

/// Loads a device program and attaches it to a v2 cgroup, in addition to those that are already
/// attached.
pub(crate) fn attach_device_program(
    group: impl AsFd,
    program: &[BpfInstruction],
) -> io::Result<()> {
    const BPF_PROG_LOAD: libc::c_int = 5;
    const BPF_PROG_ATTACH: libc::c_int = 8;
    const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
    const BPF_CGROUP_DEVICE: u32 = 6;
    const BPF_F_ALLOW_MULTI: u32 = 2;
    let load = ProgramLoad {
        program_type: BPF_PROG_TYPE_CGROUP_DEVICE,
        instruction_count: program.len() as u32,
        instructions: program.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
        ..ProgramLoad::default()
    };
    // SAFETY: the size is that of the structure, which points to memory that outlives the call.
    let fd = check(unsafe {
        libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const load, size_of::<ProgramLoad>())
    })?;
    // SAFETY: a successful load gives a new descriptor that nobody else owns.
    let loaded_program = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    let attach = ProgramAttach {
        target: group.as_fd().as_raw_fd() as u32,
        program: loaded_program.as_raw_fd() as u32,
        attach_type: BPF_CGROUP_DEVICE,
        flags: BPF_F_ALLOW_MULTI,
    };
    // SAFETY: the size is that of the structure, and both descriptors are open.
    let result = unsafe {
        libc::syscall(libc::SYS_bpf, BPF_PROG_ATTACH, &raw const attach, size_of::<ProgramAttach>())
    };
    check(result).map(drop)
}

/// Forks into these new namespaces, and into a v2 cgroup; `None` is that of the caller. The child
/// runs `child` and exits with its result. The caller must be single-threaded.
pub(crate) fn fork(
    namespaces: UnshareFlags,
    cgroup: Option<BorrowedFd<'_>>,
    child: impl FnOnce() -> i32,
) -> io::Result<Pid> {
    // libc defines it with a type that is too small.
    const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
    #[repr(C, align(8))]
    #[derive(Default)]
    struct CloneArguments {
        flags: u64,
        pidfd: u64,
        child_tid: u64,
        parent_tid: u64,
        exit_signal: u64,
        stack: u64,
        stack_size: u64,
        tls: u64,
        set_tid: u64,
        set_tid_size: u64,
        cgroup: u64,
    }
    let arguments = CloneArguments {
        flags: u64::from(namespaces.bits()) | cgroup.map_or(0, |_| CLONE_INTO_CGROUP),
        exit_signal: libc::SIGCHLD as u64,
        cgroup: cgroup.map_or(0, |fd| fd.as_raw_fd().unsigned_abs().into()),
        ..CloneArguments::default()
    };
    // SAFETY: without CLONE_VM and a stack this is a fork, and the caller has no other thread that
    // could hold a lock in the child.
    let pid = check(unsafe {
        libc::syscall(libc::SYS_clone3, &raw const arguments, size_of::<CloneArguments>())
    })?;
    after_fork(pid, child)
}

/// Like `fork`, but the new process is a child of this process's parent. Works after
/// `install_filter`, too: the filter of containers refuses `clone3`.
pub(crate) fn fork_sibling(child: impl FnOnce() -> i32) -> io::Result<Pid> {
    fork_filtered(libc::CLONE_PARENT, child)
}

/// Like `fork`, but also works after `install_filter`.
pub(crate) fn fork_child(child: impl FnOnce() -> i32) -> io::Result<Pid> {
    fork_filtered(libc::SIGCHLD, child)
}

/// The flags have the signal at the end of the child.
fn fork_filtered(flags: libc::c_int, child: impl FnOnce() -> i32) -> io::Result<Pid> {
    const NONE: libc::c_long = 0;
    let flags = libc::c_long::from(flags);
    // SAFETY: as in `fork`.
    let pid = check(unsafe { libc::syscall(libc::SYS_clone, flags, NONE, NONE, NONE, NONE) })?;
    after_fork(pid, child)
}

fn after_fork(pid: libc::c_long, child: impl FnOnce() -> i32) -> io::Result<Pid> {
    match Pid::from_raw(pid as i32) {
        Some(pid) => Ok(pid),
        // A panic in the child must not unwind into the parent's stack frames.
        None => exit_now(catch_unwind(AssertUnwindSafe(child)).unwrap_or(1)),
    }
}

/// Sends a signal by number, since real-time signals have no names. Succeeds if the process has
/// already exited.
pub(crate) fn kill(pid: Pid, signal: i32) -> io::Result<()> {
    // SAFETY: it touches no memory.
    let result = unsafe { libc::kill(pid.as_raw_nonzero().get(), signal) };
    match check(result.into()) {
        Err(error) if error.raw_os_error() != Some(libc::ESRCH) => Err(error),
        _ => Ok(()),
    }
}

/// Exits without running exit handlers, which belong to the parent.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: it never returns and touches no memory.
    unsafe { libc::_exit(code) }
}

/// Replaces this process's program. Returns only on failure.
pub(crate) fn execute(path: &CStr, argv: &[CString], env: &[CString]) -> io::Error {
    let pointers = |texts: &[CString]| -> Vec<*const libc::c_char> {
        texts.iter().map(|text| text.as_ptr()).chain([std::ptr::null()]).collect()
    };
    let (argv, env) = (pointers(argv), pointers(env));
    // SAFETY: both arrays end with a null pointer, and outlive the call, as their texts do.
    unsafe { libc::execve(path.as_ptr(), argv.as_ptr(), env.as_ptr()) };
    io::Error::last_os_error()
}

/// Moves the calling thread into new namespaces. The flag `FILES` is not allowed.
pub fn unshare(flags: UnshareFlags) -> io::Result<()> {
    assert!(!flags.contains(UnshareFlags::FILES), "threads share their descriptors");
    // SAFETY: without the flag FILES no other thread's descriptor table is affected.
    Ok(unsafe { unshare_unsafe(flags) }?)
}

fn signal_set(signals: &[Signal]) -> libc::sigset_t {
    // SAFETY: an all-zero signal set can be initialised, and it lives until the calls return.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        for signal in signals {
            libc::sigaddset(&raw mut set, signal.as_raw());
        }
        set
    }
}

/// Blocks these signals for the calling thread, so that each waits for [`next_signal`], or unblocks
/// them.
pub fn set_signals_blocked(signals: &[Signal], blocked: bool) {
    let how = if blocked { libc::SIG_BLOCK } else { libc::SIG_UNBLOCK };
    let set = signal_set(signals);
    // SAFETY: the set lives until the call returns, and the old mask is not requested.
    unsafe { libc::pthread_sigmask(how, &raw const set, std::ptr::null_mut()) };
}

/// Waits for one of these signals, all of which must be blocked. `None` if none is pending after
/// `timeout`.
pub fn next_signal(signals: &[Signal], timeout: Option<Duration>) -> Option<Signal> {
    let set = signal_set(signals);
    let timeout = timeout.map(|timeout| libc::timespec {
        tv_sec: timeout.as_secs() as i64,
        tv_nsec: timeout.subsec_nanos().into(),
    });
    let timeout = timeout.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    loop {
        // SAFETY: the set and the timeout live until the call returns; details are not requested.
        let signal = unsafe { libc::sigtimedwait(&raw const set, std::ptr::null_mut(), timeout) };
        // Interrupted when this process is stopped and continued.
        if signal > 0 || io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return Signal::from_named_raw(signal);
        }
    }
}

/// Blocks SIGCHLD, and returns a non-blocking descriptor from which it can be read (signalfd).
pub(crate) fn child_signals() -> io::Result<OwnedFd> {
    set_signals_blocked(&[Signal::CHILD], true);
    let set = signal_set(&[Signal::CHILD]);
    let flags = libc::SFD_NONBLOCK | libc::SFD_CLOEXEC;
    // SAFETY: the set lives until the call returns.
    let fd = unsafe { libc::signalfd(-1, &raw const set, flags) };
    check(fd.into())?;
    // SAFETY: the call has succeeded, and gives a new descriptor that nobody else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Waits for SIGCHLD, which must be blocked.
pub(crate) fn wait_for_child() {
    // SAFETY: an all-zero signal set can be initialised, and both pointers live until the calls
    // return.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        let mut signal = 0;
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        libc::sigwait(&raw const set, &raw mut signal);
    }
}

/// Blocks all signals, so that each waits for [`wait_for_signal`].
pub(crate) fn block_signals() {
    // SAFETY: an all-zero signal set can be initialised, and the old mask is not requested.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const all, std::ptr::null_mut());
    }
}

/// Waits for any signal, all of which must be blocked, and returns its number.
pub(crate) fn wait_for_signal() -> i32 {
    // SAFETY: as in `wait_for_child`.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        let mut signal = 0;
        libc::sigfillset(&raw mut all);
        libc::sigwait(&raw const all, &raw mut signal);
        signal
    }
}

/// Closes every descriptor except the standard ones and `keep`. Nothing may use or drop the closed
/// ones afterwards.
pub(crate) fn close_all_except(keep: &[RawFd]) -> io::Result<()> {
    let mut keep: Vec<u32> = keep.iter().map(|fd| fd.unsigned_abs()).collect();
    keep.sort_unstable();
    let mut first = 3;
    for last in keep.into_iter().chain([u32::MAX]) {
        if last > first {
            // SAFETY: the callers neither use nor drop an owner of these descriptors afterwards.
            check(unsafe { libc::syscall(libc::SYS_close_range, first, last - 1, 0) })?;
        }
        first = last.saturating_add(1);
    }
    Ok(())
}

/// Closes standard streams. Nothing may use them afterwards.
pub(crate) fn close_standard_streams(streams: &[RawFd]) {
    for stream in streams {
        assert!((0..=2).contains(stream), "other descriptors have an owner");
        // SAFETY: no `OwnedFd` refers to a standard stream, and the callers don't use it again.
        unsafe { libc::close(*stream) };
    }
}

/// Sets whether the kernel reaps exited children by itself, or leaves them for `waitpid`.
pub(crate) fn set_auto_reap(enabled: bool) {
    let action = if enabled { libc::SIG_IGN } else { libc::SIG_DFL };
    // SAFETY: neither action runs a handler.
    unsafe { libc::signal(libc::SIGCHLD, action) };
}

/// Resets all signal handlers to the default and unblocks all signals, as a new program expects.
pub(crate) fn reset_signals() {
    for signal in 1..=64 {
        // SAFETY: the default action runs no handler; for KILL and STOP the call fails, which is
        // harmless.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
    // SAFETY: an all-zero signal set is a valid empty one, and the old mask is not requested.
    unsafe {
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
    }
}

/// Brings up the loopback interface of this network namespace.
pub(crate) fn loopback_up() -> io::Result<()> {
    let socket = rustix::net::socket(
        rustix::net::AddressFamily::INET,
        rustix::net::SocketType::DGRAM,
        None,
    )?;
    // SAFETY: `ifreq` is plain data for which all zeroes is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = *from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as i16;
    // SAFETY: SIOCSIFFLAGS reads an `ifreq`, which lives until the call returns.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) };
    check(result.into()).map(drop)
}

/// Registers a descriptor with tokio for non-blocking reads and writes.
pub(crate) fn async_fd(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    rustix::io::ioctl_fionbio(&fd, true)?;
    // SAFETY: an `OwnedFd` always returns the same descriptor, and keeps it open while it is
    // registered.
    Ok(unsafe { AsyncFd::register(fd) }?)
}

/// Makes the terminal `fd` the controlling terminal of the caller's session.
pub(crate) fn set_controlling_terminal(fd: impl AsFd) -> io::Result<()> {
    // SAFETY: TIOCSCTTY takes a plain number.
    let result = unsafe { libc::ioctl(fd.as_fd().as_raw_fd(), libc::TIOCSCTTY, 0) };
    check(result.into()).map(drop)
}

/// Detaches the terminal `fd` from the session that the caller leads, so that another session can
/// take it. The caller gets a SIGHUP.
pub(crate) fn give_up_controlling_terminal(fd: impl AsFd) -> io::Result<()> {
    // SAFETY: TIOCNOTTY takes no argument.
    let result = unsafe { libc::ioctl(fd.as_fd().as_raw_fd(), libc::TIOCNOTTY) };
    check(result.into()).map(drop)
}

/// Whether the peer of a Unix stream socket has yet to read some of the bytes that were written.
///
/// # Errors
/// If the descriptor is not a socket.
pub fn has_unread_output(socket: impl AsFd) -> io::Result<bool> {
    let mut queued: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the request writes one `int`. `SIOCOUTQ` is `TIOCOUTQ`.
    let result =
        unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(queued > 0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_signal_is_taken_once() {
        let signals = [Signal::TERM, Signal::INT];
        let take = || next_signal(&signals, Some(Duration::ZERO));
        // Only this thread blocks the signal, and only this thread receives it.
        set_signals_blocked(&signals, true);
        assert_eq!(take(), None);
        // SAFETY: it touches no memory.
        unsafe { libc::raise(libc::SIGTERM) };
        assert_eq!(take(), Some(Signal::TERM));
        assert_eq!(take(), None);
    }
}
