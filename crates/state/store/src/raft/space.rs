//! Tracks the snapshots that wait for disk space or file descriptors, for warnings and the store's
//! status.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::disk;
use crate::error::Shortage;
use crate::mvcc::ReplicatedState;
use crate::runtime::Instant;
use crate::snapshot::SnapshotFiles;

/// How often the warning about a waiting snapshot is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(300);

/// The tasks that write or open snapshots, and may have to wait for space.
#[derive(Default)]
pub(crate) struct SpaceWaiters(Mutex<WaitingTasks>);

#[derive(Default)]
struct WaitingTasks {
    /// The waiting tasks, by number.
    waiting: BTreeMap<u64, WaitingTask>,
    /// The number of the last registered task.
    last_number: u64,
    last_warning: Option<Instant>,
    /// The store shuts down.
    gives_up: bool,
}

/// A task that waits, and what it lacks.
struct WaitingTask {
    shortage: Shortage,
    since: Instant,
    last_attempt: Instant,
}

impl SpaceWaiters {
    /// The current shortage.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let inner = self.lock();
        inner.waiting.values().next().map(|task| task.shortage.clone())
    }

    /// The shortage at the last attempt, if that was since `began`; an older one may be over.
    pub(crate) fn shortage_since(&self, began: Instant) -> Option<Shortage> {
        let inner = self.lock();
        let recent = inner.waiting.values().find(|task| task.last_attempt >= began);
        recent.map(|task| task.shortage.clone())
    }

    /// From now on tasks fail instead of waiting.
    pub(crate) fn give_up(&self) {
        self.lock().gives_up = true;
    }

    /// Whether a task that has failed with this error should wait and try again.
    pub(crate) fn waits_after(&self, error: &io::Error) -> bool {
        crate::log::is_full(error) && !self.lock().gives_up
    }

    /// Registers a task that may have to wait.
    pub(crate) fn register(&self) -> SpaceWaiter<'_> {
        let mut inner = self.lock();
        inner.last_number += 1;
        SpaceWaiter { space: self, number: inner.last_number }
    }

    fn lock(&self) -> MutexGuard<'_, WaitingTasks> {
        self.0.lock()
    }
}

/// A registered task. It counts as waiting from its first shortage until this is dropped.
pub(crate) struct SpaceWaiter<'r> {
    space: &'r SpaceWaiters,
    number: u64,
}

impl SpaceWaiter<'_> {
    /// Reports that a snapshot of `needed` bytes could not be written or opened.
    pub(crate) fn report_shortage(&self, dir: &Path, needed: u64, error: &io::Error) {
        let shortage = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Shortage::Space {
                dir: dir.to_owned(),
                needed,
                free: disk::free_space(dir).ok(),
                error: Some(error.to_string()),
            },
            _ => Shortage::Files { error: error.to_string() },
        };
        let now = Instant::now();
        let mut inner = self.space.lock();
        if inner.last_warning.is_none_or(|last_warning| last_warning.elapsed() >= WARN_INTERVAL) {
            tracing::warn!("a snapshot is retried until it succeeds: {shortage}");
            inner.last_warning = Some(now);
        }
        let since = inner.waiting.get(&self.number).map_or(now, |task| task.since);
        inner.waiting.insert(self.number, WaitingTask { shortage, since, last_attempt: now });
    }
}

impl Drop for SpaceWaiter<'_> {
    fn drop(&mut self) {
        let mut inner = self.space.lock();
        let Some(task) = inner.waiting.remove(&self.number) else { return };
        if inner.waiting.is_empty() {
            inner.last_warning = None;
            let waited_ms = u64::try_from(task.since.elapsed().as_millis()).unwrap_or(u64::MAX);
            tracing::info!(waited_ms, "snapshots no longer wait for space");
        }
    }
}

/// The estimated size of a snapshot, rather too large than too small. `history_bytes` counts each
/// value twice, as the new and as a previous one, and a snapshot stores it once.
pub(crate) fn snapshot_bytes(state: &ReplicatedState) -> u64 {
    state.live_bytes() + state.history_bytes() / 2
}

/// The missing space for a snapshot of `needed` bytes. `None` if there is enough, or if that is
/// unknown. Unfinished snapshots count as free space: they become this snapshot or are removed.
pub(crate) fn expected_shortage(snapshots: &SnapshotFiles, needed: u64) -> Option<Shortage> {
    let dir = snapshots.dir();
    let free = disk::free_space(dir).ok()?.saturating_add(snapshots.unfinished_bytes());
    let shortage = Shortage::Space { dir: dir.to_owned(), needed, free: Some(free), error: None };
    (free < needed).then_some(shortage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_shortage_is_reported_until_it_ends() {
        let (space, dir) = (SpaceWaiters::default(), tempfile::tempdir().unwrap());
        assert_eq!(space.shortage(), None);
        let (one, other) = (space.register(), space.register());
        for _ in 0..3 {
            one.report_shortage(dir.path(), u64::MAX, &io::ErrorKind::StorageFull.into());
            tokio::time::advance(WARN_INTERVAL / 2).await;
        }
        let words = space.shortage().unwrap().to_string();
        assert!(words.contains(&u64::MAX.to_string()) && words.contains("are missing"), "{words}");
        // The shortage may be over, so a new request waits for the next attempt.
        assert_eq!(space.shortage_since(Instant::now()), None);
        other.report_shortage(dir.path(), 1, &rustix::io::Errno::MFILE.into());
        assert!(space.shortage_since(Instant::now()).is_some());
        drop(one);
        let words = space.shortage().expect("the other snapshot still waits").to_string();
        assert!(words.contains("too many files") && !words.contains("space"), "{words}");
        drop(other);
        assert_eq!(space.shortage(), None);
        let snapshots = SnapshotFiles::open(dir.path().to_owned()).unwrap();
        assert_eq!(expected_shortage(&snapshots, 0), None);
        assert!(expected_shortage(&snapshots, u64::MAX).is_some());
    }
}
