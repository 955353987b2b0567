//! Measures named volumes in the background: often while they are new, and then rarely.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use pontoon_mounts::disk_usage::disk_usage;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The first and the longest interval between two measurements of a volume.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(30 * 60);
/// An interval is at least this many times as long as the measurement before it.
const REST_FACTOR: u32 = 200;

struct Size {
    bytes: u64,
    interval: Duration,
    due: Instant,
}

/// The sizes by the paths of the volumes' records, so that new data is measured at once.
#[derive(Default)]
pub(super) struct Sizes {
    known: BTreeMap<PathBuf, Size>,
    /// The measurement in progress, with its result and its duration.
    running: JoinSet<(PathBuf, u64, Duration)>,
}

impl Sizes {
    pub(super) fn known(&self) -> BTreeMap<PathBuf, u64> {
        self.known.iter().map(|(path, size)| (path.clone(), size.bytes)).collect()
    }

    /// Starts to measure the volume that is due first. `volumes` has the directory of each by the
    /// path of its record. Returns when the next is due, or `latest`.
    pub(super) fn measure(
        &mut self,
        volumes: BTreeMap<PathBuf, PathBuf>,
        latest: Instant,
    ) -> Instant {
        self.known.retain(|path, _| volumes.contains_key(path));
        let due = |path: &PathBuf| self.known.get(path).map(|size| size.due);
        let first = volumes.into_iter().min_by_key(|(path, _)| due(path));
        let Some((path, directory)) = first.filter(|_| self.running.is_empty()) else {
            return latest;
        };
        if let Some(due) = due(&path).filter(|due| *due > Instant::now()) {
            return due.min(latest);
        }

        self.running.spawn_blocking(move || {
            let started = Instant::now();
            (path, disk_usage(&directory), started.elapsed())
        });
        latest
    }

    /// Waits for the end of a measurement. Cancel safe.
    pub(super) async fn measured(&mut self) {
        let Some(ended) = self.running.join_next().await else {
            return std::future::pending().await;
        };
        let Ok((path, bytes, took)) = ended else { return };

        let next = self.known.get(&path).map_or(INTERVAL_MIN, |size| 4 * size.interval);
        let interval = next.min(INTERVAL_MAX).max(REST_FACTOR * took);
        self.known.insert(path, Size { bytes, interval, due: Instant::now() + interval });
    }
}
