//! Starts, stops and registers the installed daemon with the host's service manager.

mod openrc;
mod systemd;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use pontoon_client::service_manager::ServiceManager;

use super::files::Layout;

/// What the commands need from a service manager.
pub(crate) trait Service: Sync {
    /// Makes the daemon start at boot.
    fn enable(&self) -> anyhow::Result<()>;

    /// Starts or restarts the daemon with the service files as they are now, and waits until its
    /// socket in `run_dir` is open. Pods keep running.
    fn restart(&self, run_dir: &Path) -> anyhow::Result<()>;

    /// Stops the daemon, and no longer starts it at boot.
    fn disable(&self) -> anyhow::Result<()>;

    /// Removes what is left of the service after the files of this installation are gone.
    fn clean_up(&self, layout: &Layout) -> anyhow::Result<()>;
}

/// The service manager that runs on this server, if Pontoon supports it.
pub(crate) fn running() -> Option<&'static dyn Service> {
    Some(match ServiceManager::running(Path::new("/"))? {
        ServiceManager::Systemd => &systemd::Systemd,
        ServiceManager::OpenRc => &openrc::OpenRc,
    })
}

/// The context of an error of [`Service::restart`].
fn start_failed(manager: ServiceManager) -> String {
    format!("start Pontoon; run `{}` to see the daemon's logs", manager.log_command())
}

/// Runs a tool of the service manager. The error has its error output.
fn run(program: &str, words: &[&str]) -> anyhow::Result<()> {
    let out =
        Command::new(program).args(words).output().with_context(|| format!("run {program}"))?;
    if out.status.success() {
        return Ok(());
    }
    bail!("{program} {}: {}", words.join(" "), String::from_utf8_lossy(&out.stderr).trim())
}
