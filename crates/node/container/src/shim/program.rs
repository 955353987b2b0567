//! The last steps before `execve`: credentials, capabilities, terminal, seccomp filter.

mod explain;

use std::ffi::{CString, NulError, OsStr};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::rc::Rc;

use rustix::fs::{Gid, Mode, OFlags, Uid};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{Resource, Rlimit, Signal};
use rustix::pty::OpenptFlags;
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use super::limits;
use super::passwd::Account;
use crate::kernel::{self, FilterInstruction};

const DEVPTS_MAGIC: i64 = 0x1cd1;
/// The exit codes of a shell for "found but not executable" and "not found".
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;

/// The privileges of every program in a container.
#[derive(Clone, Debug)]
pub(super) struct Privileges {
    pub(super) capabilities: CapabilitySet,
    pub(super) no_new_privileges: bool,
    /// The seccomp filter; empty: unconfined.
    pub(super) filter: Rc<Vec<FilterInstruction>>,
    pub(super) has_apparmor_profile: bool,
    /// The limits that the container's specification names.
    pub(super) limits: Rc<Vec<(Resource, Rlimit)>>,
}

/// A program to execute in place of this process.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) argv: Vec<CString>,
    pub(super) env: Vec<CString>,
    /// The `PATH` for a program name without a slash.
    pub(super) search_path: String,
    pub(super) cwd: String,
    pub(super) account: Account,
    pub(super) privileges: Privileges,
    pub(super) oom_score_adj: i32,
    /// Whether it runs as the child of an init.
    pub(super) has_init: bool,
}

/// Converts strings to C strings for the kernel.
pub(super) fn c_strings(texts: impl IntoIterator<Item = String>) -> Result<Vec<CString>, NulError> {
    texts.into_iter().map(CString::new).collect()
}

impl Program {
    /// Changes to the working directory, to the user and to the container's privileges.
    pub(super) fn apply_credentials(&self) -> io::Result<()> {
        limits::set(&self.privileges.limits)?;
        // Some directories can be entered only by root, and some on network disks only by the user.
        // So this is tried again after the change of user.
        let entered_as_root = self.enter_directory();
        let capabilities = self.privileges.capabilities;
        for capability in CapabilitySet::all().difference(capabilities) {
            match thread::remove_capability_from_bounding_set(capability) {
                // Older kernels do not know all capabilities.
                Ok(()) | Err(Errno::INVAL) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if self.privileges.no_new_privileges {
            thread::set_no_new_privs(true)?;
        }
        let permitted = thread::capabilities(None)?.permitted;
        thread::set_keep_capabilities(true)?;
        // As in containerd, the primary group is among them. Otherwise a setgid program would drop
        // it, and with it the restrictions of files that deny access to that group.
        let others = self.account.groups.iter().filter(|gid| **gid != self.account.gid);
        let groups: Vec<Gid> =
            others.chain([&self.account.gid]).copied().map(Gid::from_raw).collect();
        thread::set_thread_groups(&groups)?;
        let (uid, gid) = (Uid::from_raw(self.account.uid), Gid::from_raw(self.account.gid));
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
        let for_filter = CapabilitySet::SYS_ADMIN.intersection(permitted);
        set_capabilities(capabilities.union(for_filter))?;
        entered_as_root.or_else(|_| self.enter_directory())?;
        // Without no_new_privs a filter needs CAP_SYS_ADMIN, which was kept for this.
        if !self.privileges.filter.is_empty() {
            kernel::install_filter(&self.privileges.filter)?;
        }
        set_capabilities(capabilities)?;
        die_with_shim()
    }

    fn enter_directory(&self) -> io::Result<()> {
        let cwd_error = |e: Errno| {
            io::Error::other(format!("cannot enter the working directory {}: {e}", self.cwd))
        };
        rustix::process::chdir(&*self.cwd).map_err(cwd_error)?;
        // A working directory outside of the root filesystem would be an escape (CVE-2024-21626).
        let path = rustix::process::getcwd(Vec::new()).map_err(cwd_error)?;
        if path.as_bytes().starts_with(b"/") { Ok(()) } else { Err(cwd_error(Errno::NOENT)) }
    }

    /// Executes the program. Returns only on failure, with the exit code and the error. With
    /// `terminal_socket` the program gets a terminal, whose master is sent there.
    pub(super) fn execute(&self, terminal_socket: Option<BorrowedFd<'_>>) -> (i32, io::Error) {
        match self.prepare(terminal_socket) {
            Ok(()) => self.execute_candidates(),
            Err(error) => (NOT_EXECUTABLE, error),
        }
    }

    /// Resets what the program would inherit, and opens its terminal.
    pub(super) fn prepare(&self, terminal_socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        if let Some(socket) = terminal_socket {
            open_terminal(socket)?;
        }
        kernel::reset_signals();
        rustix::process::umask(Mode::from_raw_mode(0o022));
        die_with_shim()
    }

    /// Executes the first candidate that can be executed. If there is none, returns the error of the
    /// first one that exists.
    fn execute_candidates(&self) -> (i32, io::Error) {
        let name = &self.argv[0];
        let mut first_error = None;
        for candidate in self.candidates(name) {
            let error = kernel::execute(&candidate, &self.argv, &self.env);
            let path = Path::new(OsStr::from_bytes(candidate.as_bytes()));
            // A directory of `PATH` that the user can't search says nothing about the program.
            let is_searched = candidate != *name;
            let is_missing =
                matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
            if first_error.is_none() && (path.exists() || !(is_searched || is_missing)) {
                first_error = Some(with_cause(error, path));
            }
        }
        first_error.map_or((NOT_FOUND, Errno::NOENT.into()), |error| (NOT_EXECUTABLE, error))
    }

    /// The paths at which the program is looked up.
    fn candidates(&self, name: &CString) -> Vec<CString> {
        if name.as_bytes().contains(&b'/') {
            return vec![name.clone()];
        }
        let join = |dir: &str| {
            let mut path = if dir.is_empty() { b"./".to_vec() } else { dir.as_bytes().to_vec() };
            path.push(b'/');
            path.extend_from_slice(name.as_bytes());
            CString::new(path).ok()
        };
        self.search_path.split(':').filter_map(join).collect()
    }
}

/// Adds its cause to an error of `execve`, if the file reveals it.
fn with_cause(error: io::Error, path: &Path) -> io::Error {
    match Errno::from_io_error(&error).and_then(|errno| explain::explain(path, errno)) {
        Some(cause) => io::Error::other(format!("{error}: {cause}")),
        None => error,
    }
}

/// Sets the effective and permitted capabilities; none are inheritable.
pub(super) fn set_capabilities(set: CapabilitySet) -> io::Result<()> {
    let inheritable = CapabilitySet::empty();
    let sets = CapabilitySets { effective: set, permitted: set, inheritable };
    Ok(thread::set_capabilities(None, sets)?)
}

/// Makes the kernel send SIGKILL to this process when the shim dies. Each change of credentials
/// clears that setting.
pub(super) fn die_with_shim() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Opens a terminal in the container's own devpts as stdin, stdout and stderr, and sends its master
/// to the shim.
fn open_terminal(socket: BorrowedFd<'_>) -> io::Result<()> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let master = rustix::fs::open("/dev/pts/ptmx", flags, Mode::empty())?;
    check_ptmx(&master)?;
    rustix::pty::unlockpt(&master)?;
    let terminal = rustix::pty::ioctl_tiocgptpeer(
        &master,
        OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC,
    )?;
    kernel::set_controlling_terminal(&terminal)?;
    rustix::stdio::dup2_stdin(&terminal)?;
    rustix::stdio::dup2_stdout(&terminal)?;
    rustix::stdio::dup2_stderr(&terminal)?;
    send_descriptor(socket, &master)
}

/// Checks that this is a pty master: the container may have replaced `/dev/pts/ptmx`
/// (CVE-2025-52565).
fn check_ptmx(master: &OwnedFd) -> io::Result<()> {
    let stat = rustix::fs::fstat(master)?;
    let is_ptmx = rustix::fs::fstatfs(master)?.f_type as i64 == DEVPTS_MAGIC
        && rustix::fs::FileType::from_raw_mode(stat.st_mode).is_char_device()
        && stat.st_rdev == rustix::fs::makedev(5, 2);
    if is_ptmx {
        Ok(())
    } else {
        Err(io::Error::other("/dev/pts/ptmx is not a devpts multiplexer"))
    }
}

/// Sends a descriptor, such as a terminal's master, to the shim.
pub(super) fn send_descriptor(socket: BorrowedFd<'_>, fd: impl AsFd) -> io::Result<()> {
    let fds = [fd.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&fds));
    // A descriptor can only be sent with data, whatever that is.
    let byte = [IoSlice::new(b"t")];
    sendmsg(socket, &byte, &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}
