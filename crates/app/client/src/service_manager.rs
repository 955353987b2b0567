//! The host's service manager, and the commands that messages tell its users to run.

use std::path::Path;

/// The daemon's log on OpenRC, which has no journal.
pub const LOG_FILE: &str = "/var/log/pontoon.log";

/// A service manager that `pontoon install` supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceManager {
    Systemd,
    OpenRc,
}

impl ServiceManager {
    /// The service manager that has booted the system in `root`, by the checks of sd_booted(3) and
    /// `openrc-run`.
    #[must_use]
    pub fn running(root: &Path) -> Option<Self> {
        if root.join("run/systemd/system").is_dir() {
            return Some(Self::Systemd);
        }
        root.join("run/openrc/softlevel").exists().then_some(Self::OpenRc)
    }

    /// The same for a system that may not be running, such as a disk image. The default is systemd.
    #[must_use]
    pub fn of(root: &Path) -> Self {
        let has = |file: &str| ["", "usr"].iter().any(|dir| root.join(dir).join(file).exists());
        Self::running(root).unwrap_or_else(|| {
            match has("sbin/openrc-run") && !has("lib/systemd/systemd") {
                true => Self::OpenRc,
                false => Self::Systemd,
            }
        })
    }

    /// The service manager of this computer.
    #[must_use]
    pub fn local() -> Self {
        Self::of(Path::new("/"))
    }

    /// The command for an action on Pontoon's service: `start`, `stop` or `restart`.
    #[must_use]
    pub fn command(self, action: &str) -> String {
        match self {
            Self::Systemd => format!("systemctl {action} pontoon"),
            Self::OpenRc => format!("rc-service pontoon {action}"),
        }
    }

    /// The command that shows the end of the daemon's log.
    #[must_use]
    pub fn log_command(self) -> String {
        match self {
            Self::Systemd => "journalctl -u pontoon -n 30".to_owned(),
            Self::OpenRc => format!("tail -n 30 {LOG_FILE}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_running_manager_wins_over_an_installed_one() {
        let root = tempfile::tempdir().unwrap();
        let add = |path: &str| {
            fs::create_dir_all(root.path().join(path)).unwrap();
            ServiceManager::of(root.path())
        };
        assert_eq!(add("etc"), ServiceManager::Systemd);
        assert_eq!(add("sbin/openrc-run"), ServiceManager::OpenRc);
        assert_eq!(add("usr/lib/systemd/systemd"), ServiceManager::Systemd);
        assert_eq!(ServiceManager::running(root.path()), None);
        assert_eq!(add("run/openrc/softlevel"), ServiceManager::OpenRc);
    }
}
