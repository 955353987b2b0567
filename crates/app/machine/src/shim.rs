//! A machine's shim, like that of a pod: it creates the machine's namespaces, starts
//! init in them, and waits for init's exit. Before it starts init, its parent connects the network
//! namespace. The shim is single-threaded, because `unshare` affects only the calling thread.

use std::env::ArgsOs;
use std::io::{self, BufRead, Write};
use std::iter::Skip;
use std::process::{Command, Stdio};

use pontoon_container::unshare;
use rustix::process::setsid;
use rustix::system::sethostname;
use rustix::thread::UnshareFlags;

use crate::init;

/// The first argument of a shim.
pub(crate) const SUBCOMMAND: &str = "machine-keeper";
/// The line that the shim prints when the namespaces exist. It waits for a line from its parent
/// then, and finally prints init's PID.
pub(crate) const UNSHARED: &str = "unshared";

/// Runs `machine-keeper HOSTNAME ARGS…`; init gets the other arguments. Returns its exit code.
pub(crate) fn main(args: Skip<ArgsOs>) -> i32 {
    match run(args) {
        Ok(code) => code,
        Err(error) => {
            // Standard error is the machine's log.
            drop(writeln!(io::stderr(), "machine shim: {error}"));
            1
        }
    }
}

fn run(mut args: Skip<ArgsOs>) -> io::Result<i32> {
    let host_name = args.next().ok_or(io::ErrorKind::InvalidInput)?;
    setsid()?;
    let namespaces =
        UnshareFlags::NEWNET | UnshareFlags::NEWUTS | UnshareFlags::NEWIPC | UnshareFlags::NEWPID;
    unshare(namespaces)?;
    sethostname(host_name.as_encoded_bytes())?;
    print_line(UNSHARED)?;
    let mut line = String::new();
    if io::stdin().lock().read_line(&mut line)? == 0 {
        return Err(io::Error::other("the command that was starting this machine has exited"));
    }
    // The next child is process 1 of the new PID namespace.
    let mut init = Command::new(std::env::current_exe()?)
        .arg(init::SUBCOMMAND)
        .args(args)
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .spawn()?;
    print_line(&init.id().to_string())?;
    let status = init.wait()?;
    Ok(status.code().unwrap_or(1))
}

fn print_line(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}
