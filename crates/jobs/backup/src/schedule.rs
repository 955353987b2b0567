//! Automatic snapshots: each manager saves one regularly on its own disk, and keeps the last few.
//! They undo mistakes, and outlive a damaged store. The cluster's settings say how often.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_config::DaemonConfig;
use pontoon_image::headroom;
use pontoon_manager::view::View;
use pontoon_model::settings::{SNAPSHOT_INTERVAL, SNAPSHOT_RETENTION};
use pontoon_store::Store;
use pontoon_supervisor::PeriodicJob;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

/// How often a manager checks whether a snapshot is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The first snapshot is due this long after the manager's start at the latest.
const FIRST_AFTER: SignedDuration = SignedDuration::from_mins(10);
/// The pause after a failure, unless the interval is shorter.
const RETRY_AFTER: SignedDuration = SignedDuration::from_mins(5);
/// The time in the name of a file, after the node and the cluster: managers may share a directory.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ.snap";

/// The automatic snapshots of one cluster on this manager. Clones share their state.
#[derive(Clone)]
pub struct SnapshotSchedule {
    dir: PathBuf,
    /// The beginning of the files' names.
    prefix: String,
    /// Why the last attempt has failed, if it has.
    failure: watch::Sender<Option<String>>,
    /// Exists after a failure, so that a restarted daemon tries at once, and gives no false all-clear.
    failure_mark: PathBuf,
}

impl SnapshotSchedule {
    pub fn new(config: &DaemonConfig, cluster: &str) -> Self {
        let (dir, prefix) = (config.backup_dir(), format!("{}-{cluster}-", config.node_name));
        let failure_mark = config.run_dir.join("snapshot-failed");
        Self { dir, prefix, failure_mark, failure: watch::Sender::new(None) }
    }

    /// Takes snapshots when they are due. Never returns.
    pub async fn run(self, store: Store, view: Arc<View>, contact: watch::Receiver<bool>) {
        view.wait_until_synced().await;
        let (started, mut retry_at) = (Instant::now(), Instant::now());
        let mut job = PeriodicJob::register("store-snapshots");
        loop {
            job.sleep(CHECK_INTERVAL).await;
            let [interval, retention] =
                [SNAPSHOT_INTERVAL, SNAPSHOT_RETENTION].map(|setting| view.read().setting(setting));
            let (interval, now) = (SignedDuration::from_secs(interval), Timestamp::now());
            if interval.is_zero() {
                self.failure.send_replace(None);
                continue;
            }
            let last = self.list(now).pop().map(|(time, _)| time).filter(|time| *time <= now);
            let is_due = match last {
                Some(last) => now.duration_since(last) >= interval,
                None => started.elapsed() >= interval.min(FIRST_AFTER).unsigned_abs(),
            };
            // Copies of a state that does not change must not replace older ones.
            if !(is_due || self.failure_mark.exists())
                || Instant::now() < retry_at
                || !*contact.borrow()
            {
                continue;
            }
            let result = self.take(&store, now, usize::try_from(retention).unwrap_or(1)).await;
            if let Err(error) = &result {
                tracing::warn!(%error, "cannot take an automatic snapshot");
                retry_at = Instant::now() + interval.min(RETRY_AFTER).unsigned_abs();
            }
            drop(match result {
                Ok(()) => fs::remove_file(&self.failure_mark),
                Err(_) => fs::write(&self.failure_mark, ""),
            });
            self.failure.send_replace(result.err().map(|error| error.to_string()));
        }
    }

    /// The newest snapshot, for `pontoon status`; null if there is none.
    pub fn describe_last(&self) -> Value {
        let last = self.list(Timestamp::now()).pop();
        last.map_or(Value::Null, |(time, file)| json!({"time": time, "file": file}))
    }

    /// A warning if the last attempt has failed.
    pub fn warning(&self) -> Option<String> {
        let failure = self.failure.borrow().clone()?;
        Some(format!("the last automatic snapshot in {} failed: {failure}", self.dir.display()))
    }

    /// Deletes the snapshots, which have the key of the certificate authority. Other files in their
    /// directory stay.
    pub fn delete_all(&self) -> Result<(), RpcError> {
        let files = self.list(Timestamp::now()).into_iter().map(|(_, file)| file);
        let mut files = files.chain(Some(self.partial_file()).filter(|file| file.exists()));
        files.try_for_each(|file| {
            fs::remove_file(&file).map_err(|e| super::io_error("delete", &file, &e))
        })
    }

    fn partial_file(&self) -> PathBuf {
        self.dir.join(format!("{}partial", self.prefix))
    }

    /// The snapshots, oldest first. Those from the future count as the oldest: the clock was wrong.
    pub(crate) fn list(&self, now: Timestamp) -> Vec<(Timestamp, PathBuf)> {
        let time_of = |path: &Path| {
            let time = path.file_name()?.to_str()?.strip_prefix(&self.prefix)?;
            TimeZone::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()
        };
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|file| file.path());
        let mut snapshots: Vec<_> =
            files.filter_map(|file| Some((time_of(&file)?, file))).collect();
        snapshots.sort_by_key(|(time, _)| (*time <= now, *time));
        snapshots
    }

    /// Saves a snapshot, and only then deletes those beyond `retention`.
    async fn take(&self, store: &Store, now: Timestamp, retention: usize) -> io::Result<()> {
        tokio::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir).await?;
        let partial = self.partial_file();
        if let Err(error) = save(store, &partial).await {
            drop(tokio::fs::remove_file(&partial).await);
            return Err(error);
        }
        let file = self.dir.join(format!("{}{}", self.prefix, now.strftime(TIME_FORMAT)));
        let schedule = self.clone();
        let publish = move || {
            fs::rename(&partial, &file)?;
            schedule.dir.ancestors().take(2).try_for_each(pontoon_files::sync_dir)?;
            tracing::info!(file = %file.display(), "took an automatic snapshot");
            let mut surplus = schedule.list(now).into_iter().rev().skip(retention);
            surplus.try_for_each(|(_, file)| fs::remove_file(file))
        };
        pontoon_blocking::spawn(publish).await?
    }
}

/// Writes a snapshot into a file, syncs it and reads it back.
pub(crate) async fn save(store: &Store, path: &Path) -> io::Result<()> {
    let mut options = tokio::fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path).await?;
    let stream = store.snapshot_stream().await;
    let mut stream = stream.map_err(|error| io::Error::other(error_chain(&error)))?;
    headroom::check(path, stream.remaining())?;
    while let Some(chunk) = stream.next().await {
        file.write_all(&chunk?).await?;
    }
    file.flush().await?;
    file.sync_all().await?;
    let path = path.to_owned();
    let inspected = pontoon_blocking::spawn(move || super::inspect(&path)).await?;
    inspected.map(drop).map_err(|error| io::Error::other(error.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_snapshots_of_this_cluster_are_listed_and_those_from_the_future_first() {
        let dir = tempfile::tempdir().unwrap();
        let config = pontoon_config::testing(dir.path());
        let schedule = SnapshotSchedule::new(&config, "c1");
        let path = |name: &str| schedule.dir.join(format!("{}-{name}", config.node_name));
        fs::create_dir_all(&schedule.dir).unwrap();
        let own =
            ["c1-20990101T000000Z.snap", "c1-20200101T000000Z.snap", "c1-20210101T000000Z.snap"];
        for name in own.iter().chain(&["c2-20190101T000000Z.snap", "c1-mine.snap", "c1-"]) {
            fs::write(path(name), "").unwrap();
        }
        let listed = schedule.list("2022-01-01T00:00:00Z".parse().unwrap());
        let files: Vec<PathBuf> = listed.into_iter().map(|(_, file)| file).collect();
        assert_eq!(files, own.map(path));
        schedule.delete_all().unwrap();
        assert_eq!(fs::read_dir(&schedule.dir).unwrap().count(), 3);
    }
}
