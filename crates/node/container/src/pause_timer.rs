//! A process that ends a pause at its limit, or as soon as the daemon dies.
//!
//! It is no part of the shims, because those of an older version live as long as their pods.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use crate::cgroup::Hierarchies;

/// The `argv[0]` of the process. The limit in nanoseconds follows, and then the cgroup and the mark
/// of each sandbox.
pub(crate) const NAME: &str = "pontoon-pause-timer";

/// A running timer. Dropping it ends the process, and resumes nothing.
#[derive(Debug)]
pub struct PauseTimer(Child);

impl PauseTimer {
    /// `command` executes this binary.
    pub(crate) fn start(
        mut command: Command,
        limit: Duration,
        sandboxes: impl Iterator<Item = (String, PathBuf)>,
    ) -> io::Result<Self> {
        command.arg0(NAME).arg(limit.as_nanos().to_string());
        for (cgroup, mark) in sandboxes {
            command.arg(cgroup).arg(mark);
        }

        // In its own group, it does not get the signals of the daemon's terminal.
        command.env_clear().process_group(0).stdin(Stdio::piped()).stdout(Stdio::null());
        command.spawn().map(Self)
    }
}

impl Drop for PauseTimer {
    fn drop(&mut self) {
        let _has_exited = self.0.kill();
        let _status = self.0.wait();
    }
}

/// The main function of the process.
pub(crate) fn run() -> io::Result<()> {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let (limit, sandboxes) = arguments.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let limit = limit.to_string_lossy().parse().map_or(Duration::MAX, Duration::from_nanos);

    // The daemon never writes, so the read returns when the daemon is gone.
    let (sender, receiver) = mpsc::channel();
    std::thread::Builder::new().spawn(move || sender.send(io::stdin().read(&mut [0])))?;
    if receiver.recv_timeout(limit).is_err() {
        resume(sandboxes)?;
        // A slow daemon may still be stopping processes.
        drop(receiver.recv());
    }
    resume(sandboxes)
}

fn resume(sandboxes: &[OsString]) -> io::Result<()> {
    let hierarchies = Hierarchies::detect()?;
    for [cgroup, mark] in sandboxes.as_chunks().0 {
        hierarchies.resume(&cgroup.to_string_lossy());
        let _sandbox_is_gone = std::fs::remove_file(mark);
    }
    Ok(())
}
