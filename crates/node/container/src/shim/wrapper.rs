//! Supervises an exec for a shim that doesn't do so itself.
//!
//! A shim lives as long as its containers, so it may be from a release in which a cancelled exec
//! lost only its first process. The daemon mounts its own binary in such a container, and has the
//! shim run that as the exec. The wrapper starts a [supervisor](super::supervisor) as another child
//! of the shim, and acts as its owner. When the shim kills the wrapper, the socket closes.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use rustix::fs::{Mode, OFlags, fstat, fstatfs, open, openat};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use super::supervisor;
use crate::kernel::{self, MountChange};
use crate::spec::ExecSpec;

/// The binary's path in the container, and the `argv[0]` by which `run_if_shim` recognises it.
pub(super) const PATH: &str = "/dev/.pontoon-exec";
/// The prefix of the numbered variables that hold the command. In the wrapper's own arguments, a
/// health check such as `pgrep -f NAME` would find itself.
const ARGUMENT: &str = "PONTOON_EXEC_ARGUMENT_";

/// The exec that runs a command through the wrapper.
pub(crate) fn wrap(mut spec: ExecSpec) -> ExecSpec {
    let arguments = std::mem::replace(&mut spec.argv, vec![PATH.to_owned()]).into_iter();
    spec.env
        .extend(arguments.enumerate().map(|(index, text)| (format!("{ARGUMENT}{index}"), text)));
    spec
}

/// Mounts `binary` read-only in the container of this process, unless it is there. Blocking.
pub(crate) fn install(binary: &Path, first_process: u32) -> io::Result<()> {
    // The mount point is an empty file.
    let installed = fs::symlink_metadata(format!("/proc/{first_process}/root{PATH}"));
    if installed.is_ok_and(|file| file.is_file() && file.len() > 0) {
        return Ok(());
    }
    if fs::metadata(binary)?.mode() & 0o001 == 0 {
        return Err(io::Error::other("only some users may execute Pontoon's binary"));
    }

    let mount = kernel::clone_mount(binary)?;
    kernel::change_mount(&mount, MountChange::read_only().nosuid_nodev())?;
    kernel::change_mount(&mount, MountChange::private())?;
    let namespace = File::open(format!("/proc/{first_process}/ns/mnt"))?;
    let host_devices = rustix::fs::stat("/dev")?.st_dev;
    let attach = move || -> io::Result<()> {
        kernel::unshare(UnshareFlags::FS)?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let devices = open("/dev", flags | OFlags::DIRECTORY, Mode::empty())?;
        if fstatfs(&devices)?.f_type != libc::TMPFS_MAGIC || fstat(&devices)?.st_dev == host_devices
        {
            return Err(io::Error::other("the container has no /dev of its own"));
        }
        let name = PATH.trim_start_matches("/dev/");
        match openat(&devices, name, flags | OFlags::CREATE | OFlags::EXCL, Mode::empty()) {
            Ok(_) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        // The container may have put a device there, which must not be opened.
        kernel::attach_mount(&mount, openat(&devices, name, flags | OFlags::PATH, Mode::empty())?)
    };
    // A thread can't leave the container's namespace again, so it isn't one from a pool.
    let thread = std::thread::Builder::new().spawn(attach)?;
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread has panicked")))
}

/// Runs the command, and exits as it does. Returns only on failure.
pub(super) fn run() -> io::Result<()> {
    kernel::block_signals();
    let has_terminal = io::stdin().is_terminal();
    if has_terminal {
        kernel::give_up_controlling_terminal(io::stdin())?;
    }

    let (socket, supervisor_end) = UnixStream::pair()?;
    kernel::fork_sibling(|| {
        let error = match kernel::close_all_except(&[supervisor_end.as_raw_fd()]) {
            Ok(()) => supervisor::run(&supervisor_end, || execute(has_terminal)),
            Err(error) => error,
        };
        let _closed = writeln!(io::stderr(), "cannot start the command: {error}");
        1
    })?;
    drop(supervisor_end);
    kernel::close_standard_streams(&[0, 1, 2]);

    if has_terminal {
        supervisor::release(&socket);
    }
    let code = supervisor::read_exit(&socket).map_or(1, |exit| exit.code);
    supervisor::release(&socket);
    kernel::exit_now(code)
}

/// Executes the command. Returns only on failure, with the exit code that a shell would have.
fn execute(has_terminal: bool) -> i32 {
    let names = (0..).map(|index| format!("{ARGUMENT}{index}"));
    let variables: Vec<(String, OsString)> =
        names.map_while(|name| std::env::var_os(&name).map(|value| (name, value))).collect();
    let mut arguments = variables.iter().map(|(_, value)| value);
    let program = arguments.next().cloned().unwrap_or_default();

    let mut command = Command::new(&program);
    command.args(arguments);
    for (name, _) in &variables {
        command.env_remove(name);
    }
    kernel::reset_signals();
    let terminal =
        if has_terminal { kernel::set_controlling_terminal(io::stdin()) } else { Ok(()) };
    let error = terminal.err().unwrap_or_else(|| command.exec());

    let _closed = writeln!(io::stderr(), "cannot run {program:?}: {error}");
    if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
}
