//! Checks that the disks of a pod's volumes respond. If the server of a network disk is down, every
//! access blocks, and not even SIGKILL ends that. So a separate thread accesses the paths first.
//! After `umount -l` the path responds again, but the thread stays blocked: further threads notice
//! that.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use pontoon_backoff::{Backoff, Schedule};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::docker;
use crate::error::{Cause, VolumeError};
use crate::named::NamedVolumes;
use crate::spec::{PodVolumeSpec, Storage, VolumeSource, VolumeSpec};

/// The timeout for the disk of a volume to respond.
pub const DISK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the first thread may be blocked until another one is started. This time doubles with
/// each thread up to the longest, so that a disk blocks few of them.
const RETRY_SCHEDULE: Schedule =
    Schedule::new(Duration::from_secs(60), Duration::from_secs(24 * 3600));

/// The volume and path that a thread is accessing; `None` when all have responded.
type AccessedPath = Option<(String, PathBuf)>;

/// A check in progress: a thread accesses the paths one by one.
pub(crate) struct DiskCheck {
    /// All volumes with their paths.
    volumes: Vec<(String, PathBuf)>,
    /// The progress of the newest thread.
    current: watch::Receiver<AccessedPath>,
    backoff: Backoff,
    /// When another thread is started.
    retry_at: Instant,
}

/// The volumes of a pod on the node's disks, those of its claims included, with their paths.
pub(crate) fn paths(spec: &PodVolumeSpec, named: &NamedVolumes) -> Vec<(String, PathBuf)> {
    let with_path = |volume: &VolumeSpec| {
        let path = match &volume.source {
            VolumeSource::HostPath { source, .. } => PathBuf::from(&source.path),
            VolumeSource::Persistent { storage: Ok(Storage::Local(local)), .. } => {
                local.path().to_owned()
            }
            VolumeSource::Docker(settings) => docker::bound_path(named, settings)?,
            _ => return None,
        };
        Some((volume.name.clone(), path))
    };
    spec.volumes.iter().filter_map(with_path).collect()
}

impl DiskCheck {
    /// Starts a check of these volumes.
    pub(crate) fn start(volumes: Vec<(String, PathBuf)>) -> Self {
        let (current, mut backoff) = (access_all(volumes.clone()), RETRY_SCHEDULE.start());
        let retry_at = Instant::now() + backoff.next_exact_delay();
        Self { volumes, current, backoff, retry_at }
    }

    /// Waits until all disks have responded to one of the threads.
    async fn all_responded(&mut self) {
        while timeout_at(self.retry_at, self.current.wait_for(Option::is_none)).await.is_err() {
            self.retry_at = Instant::now() + self.backoff.next_exact_delay();
            self.current = access_all(self.volumes.clone());
        }
    }

    /// Waits until all disks have responded. The error after the timeout names the one that has
    /// not; the check continues.
    pub(crate) async fn wait(&mut self, timeout: Duration) -> Result<(), VolumeError> {
        if tokio::time::timeout(timeout, self.all_responded()).await.is_ok() {
            return Ok(());
        }
        let current = self.current.borrow().clone();
        current.map_or(Ok(()), |(volume, path)| {
            Err(VolumeError { volume, cause: Cause::Unresponsive { path } })
        })
    }

    /// Waits until all disks of a check have responded. Without a check, this never returns.
    pub(crate) async fn responded(check: &mut Option<Self>) {
        match check {
            Some(check) => check.all_responded().await,
            None => std::future::pending().await,
        }
    }
}

/// Accesses the paths on a new thread.
fn access_all(volumes: Vec<(String, PathBuf)>) -> watch::Receiver<AccessedPath> {
    let (progress, current) = watch::channel(volumes.first().cloned());
    if volumes.is_empty() {
        return current;
    }
    let access = move || {
        for (volume, path) in volumes {
            progress.send_replace(Some((volume, path.clone())));
            // Only the response matters: whether the path exists is checked later.
            drop(fs::metadata(path));
        }
        progress.send_replace(None);
    };
    if let Err(error) = thread::Builder::new().name("disk-check".to_owned()).spawn(access) {
        tracing::warn!(%error, "cannot check whether a pod's disks respond");
    }
    current
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use k8s_openapi::api::core::v1::HostPathVolumeSource;
    use pontoon_test_support::{SilentDisk, is_root};
    use rustix::mount::{UnmountFlags, unmount};

    use super::*;

    #[tokio::test]
    async fn an_unresponsive_disk_is_reported_with_its_path() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let Some(disk) = SilentDisk::mount(dir.path()) else { return };
        let volume = |path: &str| VolumeSource::HostPath {
            source: HostPathVolumeSource { path: path.to_owned(), type_: None },
            must_exist: false,
        };
        let pod = |sources: Vec<VolumeSource>| {
            let volumes = sources.into_iter().map(|source| VolumeSpec { name: "v".into(), source });
            PodVolumeSpec { volumes: volumes.collect(), ..PodVolumeSpec::default() }
        };
        let timeout = Duration::from_secs(20);
        // Pods without a volume on this disk are not affected.
        let others = pod(vec![volume("/"), volume("/missing"), VolumeSource::EmptyDir]);
        let none = NamedVolumes::new(Path::new("/missing"));
        DiskCheck::start(paths(&others, &none)).wait(timeout).await.unwrap();
        DiskCheck::start(Vec::new()).wait(timeout).await.unwrap();

        // The check stops at this path until the disk is gone.
        let path = dir.path().join("data").display().to_string();
        let blocked = pod(vec![volume("/"), volume(&path)]);
        let start = || DiskCheck::start(paths(&blocked, &none));
        let (mut check, mut second_check) = (start(), start());
        for check in [&mut check, &mut second_check] {
            let is_at_path = |current: &AccessedPath| {
                current.as_ref().is_some_and(|(_, at)| at == Path::new(&path))
            };
            check.current.wait_for(is_at_path).await.unwrap();
        }
        let error = check.wait(Duration::ZERO).await.unwrap_err().to_string();
        assert!(error.contains(&format!("{path} does not respond")), "{error}");
        // After `umount -l` the path responds, but the first thread stays blocked.
        unmount(dir.path(), UnmountFlags::DETACH).unwrap();
        check.retry_at = Instant::now();
        tokio::time::timeout(timeout, DiskCheck::responded(&mut Some(check))).await.unwrap();
        drop(disk);
        tokio::time::timeout(timeout, DiskCheck::responded(&mut Some(second_check))).await.unwrap();
    }
}
