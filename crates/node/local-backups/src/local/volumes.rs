//! Saves a set of volumes: runs the hooks of their pods, and pauses these for the last changes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_agent::{Agent, PausedPods, UsedVolumes};
use pontoon_backup_types::FailureKind;
use pontoon_data_wire::backup::directories::Scan;
use pontoon_data_wire::backup::requests::{JobError, Outcome, SnapshotJob};
use pontoon_data_wire::backup::staging::scratch_in;
use pontoon_data_wire::backup_layout::volume_path;
use pontoon_data_wire::volume_files::{Place, VolumeFiles};
use pontoon_data_wire::{ClaimName, ReportStep};
use pontoon_model::names::{ANNOTATION_BACKUP, ANNOTATION_BACKUP_DUMP};
use pontoon_restic::{Backup, Pause, Paused, Source};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::hook::Hook;
use super::{LocalBackups, hook_output};

/// How often it is checked that a volume on other storage is still mounted.
const MOUNT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Host directories that haven't changed for this long are saved without a pause. It exceeds the
/// kernel's writeback delay, after which a write to a mapped file changes the file's times again.
const IDLE_TIME: Duration = Duration::from_mins(2);

/// A volume, with the path at which it is read.
#[derive(Clone)]
pub(super) struct Located {
    claim: ClaimName,
    files: VolumeFiles,
    pub path: PathBuf,
}

/// What a backup may do to the pods.
pub(super) struct Interruptions {
    pub pause: Duration,
    pub skips_hooks: bool,
}

impl LocalBackups {
    pub(super) async fn save_volumes(
        self: &Arc<Self>,
        job: SnapshotJob,
        volumes: Vec<(ClaimName, VolumeFiles)>,
        filled: Vec<ClaimName>,
        Interruptions { pause, skips_hooks }: Interruptions,
        report: &Arc<ReportStep>,
    ) -> Result<Outcome, JobError> {
        let locate = move |this: &Self| this.locate(volumes, &filled);
        let volumes = self.block("find the volumes", locate).await?;
        let used = used_volumes(&volumes);
        let client = self.client(&job, report);

        let wanted = used.clone();
        let pods =
            self.block("find the pods", move |this| this.agent.running_users(&wanted)).await?;
        let hooks =
            pods.iter().filter(|_| !skips_hooks).filter_map(|pod| Hook::of(pod, &used).transpose());
        let hooks: Vec<Hook> = hooks.collect::<Result<_, _>>()?;
        // A dump is expensive, and would be repeated in vain while the target is down.
        if !hooks.is_empty() {
            client.open().await?;
        }
        let started = SystemTime::now();
        for hook in &hooks {
            report(format!("running the hook of {}", hook.owner));
            hook.run(&self.agent).await?;
        }
        let hooks_ran = started..SystemTime::now();

        // A hook may have replaced the path of a bind with a link.
        let again =
            volumes.iter().map(|volume| (volume.claim.clone(), volume.files.clone())).collect();
        self.block("find the volumes", move |this| this.locate(again, &[])).await?;

        let source = |volume: &Located| Source::new(&volume.path, volume_path(&volume.claim));
        let backup = Backup {
            tags: job.tags.to_strings(),
            spool: Some(scratch_in(&self.data_dir)),
            pause_limit: Some(pause),
            ..Backup::new(&job.host, volumes.iter().map(source).collect())
        };
        let are_binds = volumes.iter().all(|volume| matches!(volume.files.0, Place::Bind(_)));
        let pauser = Pauser {
            agent: self.agent.clone(),
            volumes: used,
            limit: pause,
            may_be_idle: AtomicBool::new(are_binds),
            has_paused: AtomicBool::new(false),
        };

        let saved = tokio::select! {
            saved = client.backup(&backup, (!pause.is_zero()).then_some(&pauser as &dyn Pause)) => saved,
            error = self.until_unmounted(volumes.clone()) => return Err(error),
        };
        let mut error = match saved {
            Ok(saved) if pauser.has_paused.load(Ordering::Relaxed) => return Ok(saved.into()),
            Ok(saved) => return Ok(Outcome { paused_milliseconds: 0, ..saved.into() }),
            Err(error) => with_advice(error.into(), pause),
        };

        if error.kind == FailureKind::Pause && !hooks.is_empty() {
            let is_output = move |volume: &Located| hook_output::is_in(&volume.path, &hooks_ran);
            let output = volumes.into_iter().filter(is_output).map(|volume| volume.claim);
            error.hook_output =
                self.block("find the hook's output", |_| Ok(output.collect())).await?;
        }
        Err(error)
    }

    /// Blocking.
    pub(super) fn locate(
        &self,
        volumes: Vec<(ClaimName, VolumeFiles)>,
        filled: &[ClaimName],
    ) -> io::Result<Vec<Located>> {
        let locate = |(claim, files): (ClaimName, VolumeFiles)| -> io::Result<Located> {
            let path = self.volumes.paths_of(&claim, &files)?.into_iter().next();
            let path =
                path.ok_or_else(|| io::Error::other(format!("no pod has {claim} mounted")))?;
            if filled.contains(&claim) {
                check_filled(&claim, &path)?;
            }
            if files.mounted_claim(&claim) != claim.name {
                check_clone(&path, &self.agent.mounts_of_claim(&claim.namespace, &claim.name))?;
            }
            Ok(Located { claim, files, path })
        };
        volumes.into_iter().map(locate).collect()
    }

    /// Returns when the pod is gone through which a volume is read. Open files would keep its
    /// driver from unmounting the volume, and so from giving it to another node.
    async fn until_unmounted(self: &Arc<Self>, mut volumes: Vec<Located>) -> JobError {
        volumes.retain(|volume| volume.files.needs_pod());
        if volumes.is_empty() {
            return std::future::pending().await;
        }

        loop {
            tokio::time::sleep(MOUNT_CHECK_INTERVAL).await;
            let volumes = volumes.clone();
            let check = move |this: &Self| -> io::Result<()> {
                for Located { claim, files, path } in &volumes {
                    if !this.volumes.paths_of(claim, files)?.contains(path) {
                        return Err(io::Error::other(format!(
                            "the pod that mounts {claim} has stopped"
                        )));
                    }
                }
                Ok(())
            };
            if let Err(error) = self.block("read the volume", check).await {
                return error;
            }
        }
    }
}

/// Fails if a directory is empty, as a mount point without its disk is. Its backups would
/// displace those of the data. The backup itself reports a path that cannot be read.
fn check_filled(claim: &ClaimName, path: &Path) -> io::Result<()> {
    if fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()) {
        return Err(io::Error::other(format!(
            "{} is empty, but had data at its last backup; check that its disk is mounted. If it \
             is meant to be empty, run `pontoon backup now {claim}`",
            path.display()
        )));
    }
    Ok(())
}

/// Fails if a driver has provided a blank disk for the snapshot of a volume with these mounts.
fn check_clone(clone: &Path, originals: &[PathBuf]) -> io::Result<()> {
    let is_blank = |path: &Path| {
        fs::read_dir(path)
            .is_ok_and(|entries| entries.flatten().all(|entry| entry.file_name() == "lost+found"))
    };
    if is_blank(clone) && !originals.iter().any(|original| is_blank(original)) {
        return Err(io::Error::other("the snapshot is empty, although the volume contains files"));
    }
    Ok(())
}

pub(super) fn used_volumes(volumes: &[Located]) -> UsedVolumes {
    let on_disk = volumes.iter().filter(|volume| !volume.files.needs_pod());
    let claim = |volume: &Located| {
        (volume.claim.namespace.clone(), volume.files.mounted_claim(&volume.claim).to_owned())
    };
    UsedVolumes {
        directories: on_disk.map(|volume| volume.path.clone()).collect(),
        claims: volumes.iter().map(claim).collect(),
    }
}

fn with_advice(mut error: JobError, pause: Duration) -> JobError {
    if error.kind == FailureKind::Pause {
        let seconds = pause.as_secs();
        error.message += &format!(
            "; the limit is {seconds} s. To allow a longer pause (up to 10m), set \
             `{ANNOTATION_BACKUP}: pause=DURATION` on the volume. For a database, you can avoid \
             the pause by setting {ANNOTATION_BACKUP_DUMP}. To retry before the next scheduled \
             backup, run `pontoon backup now`"
        );
    }
    error
}

/// Pauses the pods of volumes, never for longer than the limit.
struct Pauser {
    agent: Agent,
    volumes: UsedVolumes,
    limit: Duration,
    /// Whether the next attempt may do without a pause. Only the first one for binds may.
    may_be_idle: AtomicBool,
    has_paused: AtomicBool,
}

/// Takes the place of a pause for directories that nothing writes to. If something does after all,
/// the backup tries again with a real pause.
#[derive(Clone)]
struct IdleDirectories {
    directories: Vec<PathBuf>,
    since: SystemTime,
}

impl IdleDirectories {
    async fn are_unchanged(self) -> bool {
        let since = self.since.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let is_unchanged = move |directory: &PathBuf| {
            Scan::of(directory).last_change.is_some_and(|it| it < since.as_secs().cast_signed())
        };
        let scan = pontoon_blocking::spawn(move || self.directories.iter().all(is_unchanged));
        scan.await.unwrap_or(false)
    }
}

impl Paused for IdleDirectories {
    fn resume(self: Box<Self>) -> BoxFuture<'static, bool> {
        (*self).are_unchanged().boxed()
    }
}

/// The pods are taken out when the limit is reached, and continue when this is dropped.
struct LimitedPause {
    pods: Arc<Mutex<Option<PausedPods>>>,
    _timer: Option<AbortOnDropHandle<()>>,
}

fn take(pods: &Mutex<Option<PausedPods>>) -> Option<PausedPods> {
    pods.lock().take()
}

impl Pause for Pauser {
    fn pause(&self) -> BoxFuture<'_, Result<Box<dyn Paused>, String>> {
        Box::pin(async move {
            if self.may_be_idle.swap(false, Ordering::Relaxed) {
                let directories = self.volumes.directories.clone();
                let idle = IdleDirectories { directories, since: SystemTime::now() - IDLE_TIME };
                if idle.clone().are_unchanged().await {
                    return Ok(Box::new(idle) as Box<dyn Paused>);
                }
            }

            self.has_paused.store(true, Ordering::Relaxed);
            let deadline = Instant::now() + self.limit;
            let paused = self.agent.pause_users_of(self.volumes.clone(), self.limit).await;
            let paused = paused.map_err(|error| error.to_string())?;

            // If the application is not running, the backup can take its time.
            let has_limit = !paused.is_empty();
            let pods = Arc::new(Mutex::new(Some(paused)));
            let shared = Arc::downgrade(&pods);
            let end = async move {
                tokio::time::sleep_until(deadline).await;
                drop(shared.upgrade().and_then(|pods| take(&pods)));
            };
            let timer = has_limit.then(|| AbortOnDropHandle::new(tokio::spawn(end.boxed())));
            Ok(Box::new(LimitedPause { pods, _timer: timer }) as Box<dyn Paused>)
        })
    }
}

impl Paused for LimitedPause {
    fn resume(self: Box<Self>) -> BoxFuture<'static, bool> {
        let has_lasted = take(&self.pods).is_some_and(|pods| pods.is_complete());
        std::future::ready(has_lasted).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blank_clone_stands_only_for_a_blank_volume() {
        let [clone, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let check = || check_clone(clone.path(), &[volume.path().to_owned()]);
        fs::create_dir(clone.path().join("lost+found")).unwrap();
        check().unwrap();

        fs::write(volume.path().join("rows"), "").unwrap();
        check().unwrap_err();
        fs::write(clone.path().join("rows"), "").unwrap();
        check().unwrap();
    }

    #[tokio::test]
    async fn a_recent_change_makes_a_pause_necessary() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("rows"), "").unwrap();
        let idle = |since| IdleDirectories { directories: vec![dir.path().to_owned()], since };

        assert!(idle(SystemTime::now() + IDLE_TIME).are_unchanged().await);
        assert!(!Box::new(idle(SystemTime::now() - IDLE_TIME)).resume().await);
    }

    #[test]
    fn an_empty_mount_point_is_not_saved() {
        let dir = tempfile::tempdir().unwrap();
        let claim = ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() };
        let refusal = check_filled(&claim, dir.path()).unwrap_err().to_string();
        assert!(refusal.contains("`pontoon backup now shop/db`"), "{refusal}");

        fs::write(dir.path().join("rows"), "").unwrap();
        check_filled(&claim, dir.path()).unwrap();
    }
}
