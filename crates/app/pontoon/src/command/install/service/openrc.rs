//! The service under OpenRC.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use pontoon_client::service_manager::{LOG_FILE, ServiceManager};

use super::{Service, run, start_failed};
use crate::command::install::Layout;
use crate::command::install::disk::remove_file;
use crate::command::install::init_script::NAME;
use crate::logging::file::rotated_path;

/// As in the systemd unit.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Where `supervise-daemon` counts how often the daemon has exited since the service was started.
const RESPAWN_COUNT: &str = "/run/openrc/options/pontoon/start_count";
const RUNLEVELS: &str = "/etc/runlevels";

pub(super) struct OpenRc;

impl Service for OpenRc {
    fn enable(&self) -> anyhow::Result<()> {
        // The script starts OpenRC's `cgroups` service too, but it can't report a failure.
        if pontoon_container::host::check_controllers().is_err() {
            let started = run("rc-service", &["cgroups", "start"]);
            if let Err(why) = pontoon_container::host::check_controllers() {
                let attempt = started.err().map(|error| format!(" ({error:#})"));
                bail!(
                    "OpenRC's cgroups service didn't provide the cgroups that containers need{}: \
                     {why}",
                    attempt.unwrap_or_default()
                );
            }
        }
        run("rc-update", &["add", NAME, "default"])
    }

    fn restart(&self, run_dir: &Path) -> anyhow::Result<()> {
        let socket = run_dir.join("pontoon.sock");
        run("rc-service", &[NAME, "stop"])?;
        // Its socket would be mistaken for that of the service, which can't start next to it.
        if UnixStream::connect(&socket).is_ok() {
            bail!(
                "another Pontoon daemon is listening on {}, such as a `pontoon up` that you \
                 started yourself. Stop it and try again. Your pods keep running",
                socket.display()
            );
        }
        run("rc-service", &[NAME, "start"])
            .and_then(|()| wait_for_socket(&socket, Path::new(RESPAWN_COUNT)))
            .with_context(|| start_failed(ServiceManager::OpenRc))
    }

    fn disable(&self) -> anyhow::Result<()> {
        run("rc-service", &["--ifexists", NAME, "stop"])?;
        // `rc-update --all` fails unless the service is in every runlevel.
        for runlevel in fs::read_dir(RUNLEVELS).into_iter().flatten().flatten() {
            if runlevel.path().join(NAME).is_symlink() {
                run("rc-update", &["delete", NAME, &runlevel.file_name().to_string_lossy()])?;
            }
        }
        Ok(())
    }

    fn clean_up(&self, layout: &Layout) -> anyhow::Result<()> {
        // The log of the user's own script belongs to the user too.
        if layout.custom_init_script()?.is_some() {
            return Ok(());
        }
        // A package has only the systemd units, so it would leave the script behind.
        layout.remove_init_script()?;
        remove_file(Path::new(LOG_FILE))?;
        remove_file(&rotated_path(Path::new(LOG_FILE)))
    }
}

/// OpenRC reports success as soon as the daemon's process exists, whether or not it can start.
fn wait_for_socket(socket: &Path, respawn_count: &Path) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    while UnixStream::connect(socket).is_err() {
        let count = fs::read_to_string(respawn_count).unwrap_or_default();
        if count.trim().parse::<u32>().is_ok_and(|count| count > 0) {
            bail!("the daemon exited during startup");
        }
        if Instant::now() >= deadline {
            bail!("the daemon didn't open {} in {} s", socket.display(), START_TIMEOUT.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_daemon_that_exits_instead_of_listening_fails_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let count = dir.path().join("count");
        fs::write(&count, "1").unwrap();
        let error = wait_for_socket(&socket, &count).unwrap_err().to_string();
        assert!(error.contains("exited during startup"), "{error}");

        let _listener = UnixListener::bind(&socket).unwrap();
        wait_for_socket(&socket, &count).unwrap();
    }
}
