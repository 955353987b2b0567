//! Calls `systemctl`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

use super::units;

/// Whether systemd is the init system, as in sd_booted(3).
pub(crate) fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Runs `systemctl`.
///
/// # Errors
/// Its error output, when it fails.
pub(crate) fn run(words: &[&str]) -> anyhow::Result<()> {
    let out = Command::new("systemctl").args(words).output().context("run systemctl")?;
    if out.status.success() {
        return Ok(());
    }
    bail!("systemctl {}: {}", words.join(" "), String::from_utf8_lossy(&out.stderr).trim())
}

/// Restarts the daemon and waits until it is ready. Pods keep running.
///
/// # Errors
/// When it does not start.
pub(crate) fn restart() -> anyhow::Result<()> {
    run(&["restart", units::DAEMON])
        .context("start Pontoon; run `journalctl -u pontoon -n 30` to see the daemon's logs")
}
