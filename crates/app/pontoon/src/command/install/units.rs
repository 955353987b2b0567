//! The systemd units.
//!
//! The daemon's unit is hardened only through its cgroup, which pods leave. Containers would
//! inherit every other restriction: system call filters and `NoNewPrivileges=` break their
//! programs, and a reduced capability set breaks privileged ones. A private mount namespace would
//! end with the service, while its pods keep running. The unit that stops pods starts no container,
//! so it is sandboxed.

use std::path::Path;

/// The daemon's unit.
pub(crate) const DAEMON: &str = "pontoon.service";
/// The unit that stops pods when the server shuts down.
pub(crate) const PODS: &str = "pontoon-pods.service";
/// The environment file with the daemon's options.
pub(crate) const SETTINGS: &str = "/etc/default/pontoon";

/// The start of generated units and of a line in the OpenRC script, which distinguishes them from those written by hand.
pub(super) const MARK: &str = "# Written by `pontoon install`.";

/// The sandbox of a command that only sends requests to the daemon's socket. With its capability it
/// finds the binary and the socket below a directory of another user, too.
const CLIENT_SANDBOX: &str = "\
CapabilityBoundingSet=CAP_DAC_READ_SEARCH
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=read-only
ProtectProc=invisible
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
PrivateDevices=yes
PrivateNetwork=yes
RestrictAddressFamilies=AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
MemoryDenyWriteExecute=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM
";

/// The binary in a unit's `ExecStart`.
pub(super) fn binary(unit: &str) -> Option<&Path> {
    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart="))?;
    // Strip systemd's prefixes.
    line.trim_start_matches(['-', '@', ':', '+', '!']).split_whitespace().next().map(Path::new)
}

/// The text of `pontoon.service`.
pub(super) fn daemon(binary: &Path) -> String {
    format!(
        "{MARK} Changes belong in {SETTINGS} or `systemctl edit pontoon`.\n\
         [Unit]\n\
         Description=Pontoon, which runs containers on this server as part of a cluster\n\
         Documentation=man:pontoon(1)\n\
         Wants=network-online.target {PODS}\n\
         # DNS and SSH servers of the host get their ports first.\n\
         After=network-online.target nss-lookup.target ssh.service sshd.service ssh.socket\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         Type=notify\n\
         NotifyAccess=main\n\
         EnvironmentFile=-{SETTINGS}\n\
         ExecStart={binary} daemon $PONTOON_OPTIONS\n\
         Restart=always\n\
         RestartSec=1\n\
         TimeoutStartSec=5min\n\
         # The daemon turns on the watchdog itself, so a rollback to an older version is safe.\n\
         # Pods keep running while the daemon restarts.\n\
         KillMode=process\n\
         Delegate=yes\n\
         # When memory runs out, the kernel kills containers before the daemon and the shims.\n\
         OOMScoreAdjust=-999\n\
         OOMPolicy=continue\n\
         LimitNOFILE=1048576\n\
         LimitNPROC=infinity\n\
         LimitCORE=infinity\n\
         TasksMax=infinity\n\
         # Containers have their own cgroups, with their own device rules.\n\
         DevicePolicy=closed\n\
         # For replicated volumes: loop devices and DRBD, by number, as their modules are loaded later.\n\
         DeviceAllow=/dev/loop-control rw\n\
         DeviceAllow=block-7 rw\n\
         DeviceAllow=block-147 rw\n\
         # For the encrypted tunnel, if the kernel has no WireGuard.\n\
         DeviceAllow=/dev/net/tun rw\n\
         # The daemon's memory holds the cluster's keys and Secrets: keep it out of swap.\n\
         MemorySwapMax=0\n\
         \n\
         [Install]\n\
         WantedBy=multi-user.target\n",
        binary = binary.display(),
    )
}

/// The text of `pontoon-pods.service`. It is ordered after the daemon, so at shutdown it stops
/// first. A restart of the daemon does not stop it.
pub(super) fn pods(binary: &Path) -> String {
    format!(
        "{MARK}\n\
         [Unit]\n\
         Description=Graceful stop of Pontoon's pods at shutdown\n\
         Documentation=man:pontoon(1)\n\
         After={DAEMON}\n\
         RefuseManualStop=yes\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         RemainAfterExit=yes\n\
         EnvironmentFile=-{SETTINGS}\n\
         ExecStop={binary} stop-pods\n\
         # The daemon limits the time: see --shutdown-grace-period.\n\
         TimeoutStopSec=infinity\n\
         {CLIENT_SANDBOX}",
        binary = binary.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unit_without_containers_is_sandboxed() {
        let binary = Path::new("/usr/bin/pontoon");
        let (daemon, pods) = (daemon(binary), pods(binary));
        for setting in CLIENT_SANDBOX.lines() {
            assert!(pods.lines().any(|line| line == setting), "{setting}");
            let (name, _) = setting.split_once('=').unwrap();
            assert!(!daemon.contains(name), "containers would inherit {name}");
        }
        assert!(!daemon.contains("WatchdogSec"), "it would kill 0.5.0 after a rollback");
        for setting in ["DevicePolicy=closed", "DeviceAllow=/dev/net/tun rw", "MemorySwapMax=0"] {
            assert!(daemon.lines().any(|line| line == setting), "{setting}");
        }
    }
}
