//! The record of a run, which clients, watchers and the nemesis share: the running members, all
//! operations, and all watched events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use pontoon_linearizability::{CallTime, Operation, WatchLog};
use tokio::time::Instant;

use super::cluster::SimulatedProcess;
use crate::{MemberId, Read};

/// The record of one run.
pub(crate) struct SimulationRecord {
    /// The consistency of the clients' reads.
    pub(crate) read: Read,
    began: Instant,
    /// The source of unique numbers.
    numbers: AtomicU64,
    inner: Mutex<SimulationRecordState>,
}

#[derive(Default)]
struct SimulationRecordState {
    processes: BTreeMap<MemberId, SimulatedProcess>,
    operations: Vec<Operation>,
    watches: Vec<WatchLog>,
    /// Number of calls that were certainly not applied.
    refused: u64,
}

impl SimulationRecord {
    pub(crate) fn new(read: Read) -> Arc<SimulationRecord> {
        let numbers = AtomicU64::new(1);
        Arc::new(SimulationRecord { read, began: Instant::now(), numbers, inner: Mutex::default() })
    }

    fn inner(&self) -> MutexGuard<'_, SimulationRecordState> {
        self.inner.lock()
    }

    /// A unique number.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// The current time of the run.
    pub(crate) fn now(&self) -> CallTime {
        CallTime { seq: self.number(), ns: self.nanos(Instant::now()) }
    }

    /// Nanoseconds from the beginning of the run to `at`.
    pub(crate) fn nanos(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// The running members.
    pub(crate) fn processes(&self) -> BTreeMap<MemberId, SimulatedProcess> {
        self.inner().processes.clone()
    }

    pub(crate) fn set_processes(&self, processes: Vec<(MemberId, SimulatedProcess)>) {
        self.inner().processes = processes.into_iter().collect();
    }

    pub(crate) fn add(&self, operation: Operation) {
        self.inner().operations.push(operation);
    }

    pub(crate) fn count_refused(&self) {
        self.inner().refused += 1;
    }

    pub(crate) fn add_watch(&self, watch: WatchLog) {
        self.inner().watches.push(watch);
    }

    /// Takes the recorded operations and watches, and the number of refused calls.
    pub(crate) fn take(&self) -> (Vec<Operation>, Vec<WatchLog>, u64) {
        let inner = std::mem::take(&mut *self.inner());
        (inner.operations, inner.watches, inner.refused)
    }
}
