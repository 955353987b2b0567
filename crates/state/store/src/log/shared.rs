//! The state that the log shares with its writer thread.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::entries::EntryIndex;
use super::job::WriterJob;
use super::recycle::RecyclePool;
use crate::runtime::watch;

/// Retry interval while the disk is full.
pub(super) const RETRY: Duration = Duration::from_millis(100);

/// Whether the log can be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum LogHealth {
    #[default]
    Good,
    /// The disk is full; pending writes continue when there is space.
    Full,
    /// A write failed for good and must not be retried.
    Failed(String),
}

/// The size of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSize {
    /// Bytes on disk now.
    pub(crate) bytes: u64,
    /// Bytes appended since the store was opened.
    pub(crate) appended: u64,
}

/// State shared by the log's owner and its writer thread.
pub(crate) struct SharedLog {
    pub(super) dir: PathBuf,
    pub(super) queue: Mutex<WriterQueue>,
    pub(crate) wakeup: WriterWakeup,
    pub(super) entries: Mutex<EntryIndex>,
    pub(super) health: watch::Sender<LogHealth>,
    pub(super) size: Mutex<LogSize>,
    pub(super) recycle_pool: RecyclePool,
    #[cfg(test)]
    pub(crate) faults: super::disk::Faults,
}

/// The jobs for the writer thread.
#[derive(Default)]
pub(super) struct WriterQueue {
    pub(super) jobs: VecDeque<WriterJob>,
    /// The log is closed: the writer finishes the queue and stops.
    pub(super) stop: bool,
    /// Jobs fail instead of waiting for space.
    pub(super) gives_up: bool,
}

impl SharedLog {
    pub(super) fn queue(&self) -> MutexGuard<'_, WriterQueue> {
        self.queue.lock()
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, EntryIndex> {
        self.entries.lock()
    }
}

/// Wakes the writer thread.
#[derive(Default)]
pub(crate) struct WriterWakeup {
    condvar: Condvar,
    pub(crate) simulated_wake: tokio::sync::Notify,
}

impl WriterWakeup {
    pub(super) fn wake(&self) {
        self.condvar.notify_all();
        self.simulated_wake.notify_one();
    }

    pub(super) fn wait(&self, mut queue: MutexGuard<'_, WriterQueue>) {
        let idle = |queue: &mut WriterQueue| queue.jobs.is_empty() && !queue.stop;
        self.condvar.wait_while(&mut queue, idle);
    }

    pub(super) fn wait_for_space(&self, mut queue: MutexGuard<'_, WriterQueue>) {
        self.condvar.wait_while_for(&mut queue, |queue| !queue.stop, RETRY);
    }
}
