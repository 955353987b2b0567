//! Process setup before the daemon starts: umask, resource limits, OOM score, core dumps, exclusive
//! locks on its directories, and the image store.

use std::fs::{self, TryLockError};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use pontoon_config::{DaemonConfig, lock, lock_in};
use pontoon_distribution::Images;
use pontoon_files::LockedFile;
use pontoon_image::ImageStore;

use super::DaemonStartError;

/// Replaces the inherited umask with the usual one, which shims and other child processes inherit
/// in turn. With a stricter umask, containers that don't run as root couldn't read files such as
/// their `resolv.conf`. With a looser one, they could change them. Private files and directories
/// get their modes explicitly.
pub fn set_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
}

/// Raises the limit of open files to the hard limit. systemd starts services with 1,024 because of
/// `select`, which is not used here.
pub(super) fn raise_open_files_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the limit of open files");
    }
}

/// Lowers this process's OOM score: the kernel should kill containers first, then their shims
/// (-998), then this daemon. Keeps a lower score that it was started with.
pub(super) fn lower_oom_score() {
    const OOM_SCORE_ADJ: &str = "/proc/self/oom_score_adj";
    let is_protected = fs::read_to_string(OOM_SCORE_ADJ)
        .is_ok_and(|score| score.trim().parse().is_ok_and(|score: i32| score <= -999));
    if !is_protected && let Err(error) = fs::write(OOM_SCORE_ADJ, "-999") {
        tracing::info!(%error, "failed to lower the OOM score: the kernel may kill this daemon before containers");
    }
}

/// Disables core dumps of this process, which would contain the cluster's keys. Shims and
/// containers are separate programs and can still dump core.
pub(super) fn disable_core_dumps() {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "failed to disable core dumps");
    }
}

/// Creates a directory that only root can enter. It holds pods' Secrets.
pub(super) fn make_private_dir(dir: &PathBuf) -> Result<(), DaemonStartError> {
    let failed = |source| DaemonStartError::File { action: "make", path: dir.clone(), source };
    fs::create_dir_all(dir).map_err(failed)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700)).map_err(failed)
}

/// Opens the image store of this configuration.
pub(super) fn open_images(config: &DaemonConfig) -> Result<Images, DaemonStartError> {
    let (registries, default) = pontoon_config::registries::read(config)?;
    let store = ImageStore::open_for(config.image_dir(), default);
    Ok(Images::new(store.map_err(DaemonStartError::Images)?, registries))
}

/// Locks the directory until the result is dropped.
pub(super) fn lock_dir(dir: &Path) -> Result<LockedFile, DaemonStartError> {
    lock(dir).map_err(|error| match error {
        TryLockError::WouldBlock => DaemonStartError::InUse(dir.to_owned()),
        TryLockError::Error(source) => {
            DaemonStartError::File { action: "lock", path: lock_in(dir), source }
        }
    })
}

#[cfg(test)]
mod tests {
    use pontoon_test_support::is_root;
    use rustix::process::{DumpableBehavior, dumpable_behavior, set_dumpable_behavior};
    use tokio_util::sync::CancellationToken;

    use super::super::{Daemon, SOCKET_PATH_MAX};
    use super::*;

    #[tokio::test]
    async fn core_dumps_of_a_daemon_are_disabled() {
        if !is_root() {
            return;
        }
        set_dumpable_behavior(DumpableBehavior::Dumpable).unwrap();
        // This daemon does not start, because the path of its socket would be too long.
        let dir = "x".repeat(SOCKET_PATH_MAX);
        let config = pontoon_config::testing(Path::new(&dir));
        let error = Daemon::start(config, CancellationToken::new()).await.err().unwrap();
        assert!(matches!(error, DaemonStartError::SocketPath(_)), "{error}");
        assert_eq!(dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
    }

    #[test]
    fn only_root_can_enter_private_directories() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");
        fs::create_dir(&dir).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        make_private_dir(&dir).unwrap();
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
    }
}
