//! Process 1 of a machine: mounts `/proc` and the machine's disk, restarts the daemon when it
//! exits, reaps orphans, and forwards SIGTERM to the daemon. When it exits, the kernel kills all
//! other processes of the machine.

// A machine is a PID namespace with its own init, because tests need a real power-off: killing PID
// 1 makes the kernel kill everything else at once, and devices and mounts go with their namespaces.
// Machines still share the host's kernel and root file system.

use std::env::ArgsOs;
use std::ffi::{CStr, OsString};
use std::io::{self, Write};
use std::iter::Skip;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use pontoon_backoff::{Backoff, Schedule};
use pontoon_container::{join_parent_cgroup, next_signal, set_signals_blocked, unshare};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process, set_parent_process_death_signal, wait,
};
use rustix::thread::UnshareFlags;

use crate::disk;
use crate::record::read_record;

/// The first argument of the init process.
pub(crate) const SUBCOMMAND: &str = "machine-init";
/// The daemon's grace period after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The delays before the daemon is restarted. They start over after the daemon has run for longer
/// than the longest.
const RESTART_BACKOFF: Schedule =
    Schedule::new(Duration::from_millis(200), Duration::from_secs(10));

/// Runs `machine-init DIR BINARY ARGS…` for the machine with this directory. Returns its exit
/// code.
pub(crate) fn main(args: Skip<ArgsOs>) -> i32 {
    match run(args) {
        Ok(()) => 0,
        Err(error) => {
            drop(writeln!(io::stderr(), "machine init: {error}"));
            1
        }
    }
}

fn run(mut args: Skip<ArgsOs>) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let dir = args.next().ok_or(io::ErrorKind::InvalidInput)?;
    let machine = read_record(Path::new(&dir)).map_err(io::Error::other)?;
    if machine.size.has_cgroup() {
        join_parent_cgroup(&machine.cgroup_parent).map_err(io::Error::other)?;
    }
    unshare(UnshareFlags::NEWNS)?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
    let proc_flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount("proc", "/proc", "proc", proc_flags, None::<&CStr>)?;
    if machine.size.disk_mb.is_some() {
        disk::mount_data(&machine)?;
    }
    // As under systemd, so that pods can follow the machine's mounts. They were made private above,
    // so nothing is shared with the host.
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::SHARED)?;
    let mut init = MachineInit {
        command: args.collect(),
        signals: &[Signal::CHILD, Signal::TERM, Signal::INT],
        backoff: RESTART_BACKOFF.start(),
        started: Instant::now(),
        daemon: None,
        stop_deadline: None,
    };
    init.run()
}

/// The state of the init process.
struct MachineInit {
    /// The daemon's binary and arguments.
    command: Vec<OsString>,
    /// The signals that init handles. They are blocked, and received only by [`next_signal`].
    signals: &'static [Signal],
    /// The delay before the next restart.
    backoff: Backoff,
    /// When the daemon was last started.
    started: Instant,
    /// `None` after the daemon's exit.
    daemon: Option<Pid>,
    /// When init ends at the latest. `None` unless it was asked to stop.
    stop_deadline: Option<Instant>,
}

impl MachineInit {
    /// Runs until the daemon has exited after a SIGTERM, or its grace period is over.
    fn run(&mut self) -> io::Result<()> {
        self.start()?;
        loop {
            let left = self.stop_deadline.map(|end| end.saturating_duration_since(Instant::now()));
            match next_signal(self.signals, left) {
                // The daemon's grace period is over.
                None => return Ok(()),
                Some(Signal::CHILD) => self.reap()?,
                // SIGTERM or SIGINT.
                Some(_) => self.stop()?,
            }
            while self.daemon.is_none() {
                if self.stop_deadline.is_some() {
                    return Ok(());
                }
                self.restart()?;
            }
        }
    }

    /// Starts the daemon.
    fn start(&mut self) -> io::Result<()> {
        let (binary, args) = self.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        // A child inherits the signal mask, and the daemon must get SIGTERM, so the signals are
        // unblocked for the fork. Process 1 has no handlers, and so loses the signals that are
        // pending or arrive meanwhile. A lost SIGCHLD does no harm, as children are reaped below.
        // `restart` has handled a pending SIGTERM. If one arrives during the fork, `Machines::stop`
        // kills the machine when its timeout is over.
        self.started = Instant::now();
        set_signals_blocked(self.signals, false);
        let spawned = Command::new(binary).args(args).stdin(Stdio::null()).spawn();
        set_signals_blocked(self.signals, true);
        let child = spawned?;
        self.daemon = Some(Pid::from_child(&child));
        // `reap` waits for it, as for all children.
        drop(child);
        self.reap()
    }

    /// Restarts the daemon after the delay, unless init was asked to stop meanwhile. If the start
    /// fails, it is retried after the next delay.
    fn restart(&mut self) -> io::Result<()> {
        if self.started.elapsed() > RESTART_BACKOFF.max() {
            self.backoff.reset();
        }
        thread::sleep(self.backoff.next_exact_delay());
        if next_signal(&[Signal::TERM, Signal::INT], Some(Duration::ZERO)).is_some() {
            return self.stop();
        }
        if let Err(error) = self.start() {
            // The binary is missing for a moment while it is built or replaced.
            drop(writeln!(io::stderr(), "machine init: cannot restart the daemon: {error}"));
        }
        Ok(())
    }

    /// Reaps all children that have exited, among them orphans and the daemon.
    fn reap(&mut self) -> io::Result<()> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(None) | Err(Errno::CHILD) => return Ok(()),
                Ok(Some((pid, _))) if self.daemon == Some(pid) => self.daemon = None,
                Ok(Some(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sends SIGTERM to the daemon. Its grace period begins.
    fn stop(&mut self) -> io::Result<()> {
        self.stop_deadline = Some(Instant::now() + STOP_TIMEOUT);
        if let Some(daemon) = self.daemon {
            kill_process(daemon, Signal::TERM)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_outlives_a_failed_restart() {
        let mut init = MachineInit {
            command: vec!["/missing".into()],
            signals: &[],
            backoff: Schedule::new(Duration::ZERO, Duration::ZERO).start(),
            started: Instant::now(),
            daemon: None,
            stop_deadline: None,
        };
        init.restart().unwrap();
        assert!(init.daemon.is_none() && init.stop_deadline.is_none());
    }
}
