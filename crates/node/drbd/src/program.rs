//! Runs the distribution's tools.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// How long a tool that touches no file system may take.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The most bytes of a tool's complaint that are passed on.
const MESSAGE_BYTES_MAX: usize = 400;

/// Searches `PATH`, and then where root's programs are.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    directories.map(|directory| directory.join(name)).find(|program| program.is_file())
}

pub(crate) fn path(name: &str) -> io::Result<PathBuf> {
    find(name).ok_or_else(|| io::Error::other(format!("{name} is not installed")))
}

pub(crate) fn command(name: &str) -> io::Result<Command> {
    let mut command = Command::new(path(name)?);
    command.env("LC_ALL", "C").stdin(Stdio::null());
    Ok(command)
}

/// Returns what the tool has printed.
pub(crate) async fn run(name: &str, arguments: &[&(dyn Argument + '_)]) -> io::Result<String> {
    let late = |_| io::Error::other(format!("{name} has not ended in {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, output(command(name)?.kill_on_drop(true), name, arguments))
        .await
        .map_err(late)?
}

/// For a tool that waits as long as the volume is frozen. It outlives the daemon.
pub(crate) async fn run_unhurried(
    name: &str,
    arguments: &[&(dyn Argument + '_)],
) -> io::Result<String> {
    output(&mut command(name)?, name, arguments).await
}

async fn output(
    command: &mut Command,
    name: &str,
    arguments: &[&(dyn Argument + '_)],
) -> io::Result<String> {
    let arguments = || arguments.iter().map(|argument| argument.text());
    let output = command.args(arguments()).output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }

    // Later arguments may be secret.
    let first = arguments().next().unwrap_or_default().display();
    let message = String::from_utf8_lossy(&output.stderr);
    let message = Vec::from_iter(message.split_whitespace()).join(" ");
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    Err(io::Error::other(format!("{name} {first} has failed ({}): {message}", output.status)))
}

/// A word or a path.
pub(crate) trait Argument: Sync {
    fn text(&self) -> &OsStr;
}

impl Argument for &str {
    fn text(&self) -> &OsStr {
        OsStr::new(self)
    }
}

impl Argument for String {
    fn text(&self) -> &OsStr {
        OsStr::new(self)
    }
}

impl Argument for &Path {
    fn text(&self) -> &OsStr {
        self.as_os_str()
    }
}

impl Argument for PathBuf {
    fn text(&self) -> &OsStr {
        self.as_os_str()
    }
}
