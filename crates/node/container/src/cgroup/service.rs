//! Moves the processes that outlive the daemon out of the cgroup of its systemd service. There,
//! systemd would report each as the remains of a crash at every restart, and `systemctl kill` would
//! end all pods.
//!
//! A shim stays outside its pod's cgroup: at the pod's limits it must still be able to report.

use std::io;
use std::path::Path;

use super::detect::Hierarchies;
use super::group::{Cgroup, read, write};

/// Their cgroup, a sibling of the sandboxes.
const SHIMS: &str = "shims";
/// The shims that the spawner forks later begin in its new cgroup.
const NAMES: [&str; 5] =
    ["pontoon-shims", "pontoon-spare", "pontoon-shim", "pontoon-proxy", "pontoon-tunnel"];

/// Whether systemd has started this process, so that its cgroup has no shims of another daemon.
fn is_service() -> bool {
    std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string())
}

impl Hierarchies {
    /// Moves the shims and proxies in this process's cgroup below `parent`. Does nothing with v1,
    /// where systemd tracks processes in a hierarchy of its own.
    pub(crate) fn move_shims(&self, parent: &str) -> io::Result<()> {
        let [hierarchy] = &self.0[..] else { return Ok(()) };
        let own = read(Path::new("/proc/self/cgroup"));
        let own = own.strip_prefix("0::/").filter(|_| hierarchy.v2 && is_service());
        let Some(own) = own else { return Ok(()) };

        let processes = read(&hierarchy.mount.join(own.trim_end()).join("cgroup.procs"));
        let is_listed =
            |pid: &&str| NAMES.contains(&read(Path::new(&format!("/proc/{pid}/comm"))).trim_end());
        for pid in processes.lines().filter(is_listed) {
            let group = Cgroup::create(self, &format!("{parent}/{SHIMS}"));
            let dir = hierarchy.mount.join(group.map_err(io::Error::other)?.name);
            // As in the service: they have the pods' Secrets and the sites' keys.
            let _no_swap_accounting = write(&dir.join("memory.swap.max"), "0");
            match write(&dir.join("cgroup.procs"), pid) {
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Ends the processes that were moved below `parent`, and removes their cgroup.
    pub(crate) fn remove_shims(&self, parent: &str) -> io::Result<()> {
        self.kill_and_remove(&format!("{parent}/{SHIMS}"))
    }
}
