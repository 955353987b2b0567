//! Gives the logs of pods to the node's archive, and keeps that within the cluster's settings.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_logs::{ArchiveLimits, LogOrigin};
use pontoon_model::settings::{LOG_BUDGET, LOG_RETENTION};
use pontoon_mounts::PodDirs;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::agent::Agent;
use crate::config::AgentConfig;
use crate::kept::ContainerDirectory;
use crate::shared::WorkerContext;

/// How often full files are looked for, and how often the archive is checked without new ones.
const INTERVAL: Duration = Duration::from_secs(10);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
/// The archive takes this part of the disk at most, whatever the budget; and this part of a disk
/// that is almost full.
const DISK_SHARE: u64 = 10;
const LOW_DISK_SHARE: u64 = 100;

/// A part of a disk. A size that could not be read is 0, and must not empty the archive.
fn share(disk_bytes: u64, parts: u64) -> u64 {
    if disk_bytes == 0 { u64::MAX } else { disk_bytes / parts }
}

/// The newest file of each run that a pod's directory has. Blocking.
fn runs_of(config: &AgentConfig, pod: &Pod) -> Vec<(LogOrigin, PathBuf)> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let entries = |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten();

    let mut runs = Vec::new();
    for container in entries(&PodDirs::new(&config.data_dir, &config.run_dir, uid).logs()) {
        let origin = LogOrigin::of(pod, &container.file_name().to_string_lossy());
        let newest = entries(&container.path()).map(|file| file.path()).filter(|it| is_newest(it));
        runs.extend(newest.filter_map(|path| Some((origin.clone()?, path))));
    }
    runs
}

/// Rotated files end in their number.
fn is_newest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

impl WorkerContext {
    /// Keeps the logs of a pod that is about to be removed. Blocking.
    pub(crate) fn archive_logs(&self, pod: &Pod) {
        for (origin, newest) in runs_of(&self.config, pod) {
            self.archive(&origin, &newest);
        }
    }

    /// Keeps the files of a run that is about to be removed. Blocking.
    pub(crate) fn archive_run(&self, pod: &Pod, container: &str, files: &[PathBuf]) {
        let newest = files.iter().find(|file| is_newest(file));
        if let Some((origin, newest)) = LogOrigin::of(pod, container).zip(newest) {
            self.archive(&origin, newest);
        }
    }

    /// A failure, as on a full disk, must not keep a pod from starting or ending.
    fn archive(&self, origin: &LogOrigin, newest: &Path) {
        let is_on = LOG_BUDGET.value(self.assignments.borrow().settings()) > 0;
        if is_on && let Err(error) = self.log_archive.keep(origin, newest) {
            warn!(path = %newest.display(), %error, "cannot keep a log");
        }
    }
}

impl Agent {
    /// The newest file of each log that the node's pods have. Blocking.
    pub(crate) fn present_logs(&self) -> Vec<(LogOrigin, PathBuf)> {
        let (config, mut logs) = (self.config(), Vec::new());
        for pod in self.pod_snapshots().into_iter().map(|snapshot| snapshot.pod) {
            logs.extend(runs_of(config, &pod));
        }
        let containers = ContainerDirectory::all(&config.data_dir);
        logs.extend(containers.filter_map(|kept| Some((kept.log_origin()?, kept.log()))));
        logs
    }

    /// Keeps the log of a container of `docker run` that is about to be removed. It covers all runs,
    /// so it enters the archive only then. A failure must not keep the container. Blocking.
    pub fn archive_container_log(&self, container: &ContainerDirectory) {
        let is_on = self.log_limits(&self.newest_assignments()).is_some_and(|it| it.bytes > 0);
        if is_on
            && let Some(origin) = container.log_origin()
            && let Err(error) = self.log_archive().keep(&origin, &container.log())
        {
            warn!(path = %container.log().display(), %error, "cannot keep a log");
        }
    }

    /// Archives the files that containers have filled, and trims the archive. Never returns.
    pub(crate) async fn keep_old_logs(self, assignments: watch::Receiver<Arc<Assignments>>) {
        let (mut since, mut trimmed) = (Timestamp::UNIX_EPOCH, None);
        loop {
            tokio::time::sleep(INTERVAL).await;
            // The defaults may be less than the cluster allows.
            let Some(limits) = self.log_limits(&assignments.borrow()) else { continue };
            let is_due = trimmed.is_none_or(|(at, before): (Instant, ArchiveLimits)| {
                before != limits || at.elapsed() >= EXPIRY_INTERVAL
            });
            if is_due {
                trimmed = Some((Instant::now(), limits));
            }

            let (agent, began) = (self.clone(), Timestamp::now());
            let work = move || agent.update_archive(since, limits, is_due);
            if let Ok(Err(error)) = pontoon_blocking::spawn(work).await {
                warn!(%error, "cannot keep the old logs");
            }
            // The kernel dates files by a coarser clock.
            since = began - SignedDuration::from_secs(1);
        }
    }

    fn log_limits(&self, assignments: &Assignments) -> Option<ArchiveLimits> {
        let budget = u64::try_from(LOG_BUDGET.value(assignments.settings())).unwrap_or(0);
        let age = SignedDuration::from_secs(LOG_RETENTION.value(assignments.settings()));
        let bytes = || budget.min(share(self.facts().disk_bytes, DISK_SHARE));
        assignments.complete.then(|| ArchiveLimits { bytes: bytes(), age })
    }

    fn update_archive(
        &self,
        since: Timestamp,
        limits: ArchiveLimits,
        is_due: bool,
    ) -> std::io::Result<()> {
        let archive = self.log_archive();
        let pods = self.pod_snapshots().into_iter().filter(|_| limits.bytes > 0);
        let mut runs = pods.flat_map(|snapshot| runs_of(self.config(), &snapshot.pod));
        let kept = runs.try_for_each(|(origin, log)| archive.keep_rotated(&origin, &log, since));

        if archive.take_growth() || is_due {
            archive.trim(limits, Timestamp::now())?;
        }
        kept
    }

    /// Makes room on a disk that is almost full. The rest of the archive would not help for long,
    /// and may explain what has filled the disk.
    pub(crate) async fn shrink_old_logs(&self) {
        let (archive, bytes) =
            (self.log_archive().clone(), share(self.facts().disk_bytes, LOW_DISK_SHARE));
        let trim = move || {
            archive.trim(ArchiveLimits { bytes, age: SignedDuration::MAX }, Timestamp::now())
        };
        if let Ok(Err(error)) = pontoon_blocking::spawn(trim).await {
            warn!(%error, "cannot remove old logs");
        }
    }
}
