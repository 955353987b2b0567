//! The record of a run: the calls of all clients with their times and results, from which the
//! history to check is made.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use pontoon_linearizability::{CallTime, Completion, History, Operation};

use super::client::WRITE_ONCE_PREFIX;

/// The record of one run, which all clients share.
pub(super) struct NemesisRecord {
    started_at: Instant,
    /// The next unique number, see [`NemesisRecord::unique_number`].
    next_number: AtomicU64,
    /// See the methods of these names.
    not_applied_count: AtomicU64,
    write_count: AtomicU64,
    newest_revision: AtomicU64,
    calls: Mutex<FinishedCalls>,
}

/// The finished calls.
#[derive(Default)]
struct FinishedCalls {
    /// Those that were applied, or may have been.
    operations: Vec<Operation>,
    /// The error messages of all calls that failed or got no response, with their counts.
    error_counts: BTreeMap<String, u64>,
}

impl NemesisRecord {
    pub(super) fn new() -> NemesisRecord {
        NemesisRecord {
            started_at: Instant::now(),
            next_number: AtomicU64::new(1),
            not_applied_count: AtomicU64::new(0),
            write_count: AtomicU64::new(0),
            newest_revision: AtomicU64::new(0),
            calls: Mutex::default(),
        }
    }

    fn calls(&self) -> MutexGuard<'_, FinishedCalls> {
        self.calls.lock()
    }

    /// A unique number: the id of a client or lease, a value that only one call writes, or the
    /// position of an event in the history.
    pub(super) fn unique_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::SeqCst)
    }

    /// The time since the start, with a unique number that orders simultaneous events.
    pub(super) fn now(&self) -> CallTime {
        let ns = u64::try_from(self.started_at.elapsed().as_nanos()).unwrap();
        CallTime { seq: self.unique_number(), ns }
    }

    /// The number of finished calls.
    pub(super) fn call_count(&self) -> u64 {
        self.calls().operations.len() as u64 + self.not_applied_count()
    }

    /// The number of calls that were definitely not applied.
    pub(super) fn not_applied_count(&self) -> u64 {
        self.not_applied_count.load(Ordering::Relaxed)
    }

    /// The number of acknowledged writes.
    pub(super) fn write_count(&self) -> u64 {
        self.write_count.load(Ordering::Relaxed)
    }

    /// The newest revision of an acknowledged write.
    pub(super) fn newest_revision(&self) -> u64 {
        self.newest_revision.load(Ordering::Relaxed)
    }

    /// Counts a call that was definitely not applied. It does not belong to the history.
    pub(super) fn add_not_applied(&self) {
        self.not_applied_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an error message.
    pub(super) fn add_error(&self, message: String) {
        *self.calls().error_counts.entry(message).or_default() += 1;
    }

    /// Records a call that was applied, or may have been.
    pub(super) fn add(&self, operation: Operation) {
        if let Some(revision) = operation.wrote_at() {
            self.write_count.fetch_add(1, Ordering::Relaxed);
            self.newest_revision.fetch_max(revision, Ordering::Relaxed);
        }
        self.calls().operations.push(operation);
    }

    /// The keys of all recorded calls.
    pub(super) fn keys(&self) -> BTreeSet<String> {
        let calls = self.calls();
        let keys = calls.operations.iter().flat_map(|operation| operation.call.keys());
        keys.map(str::to_owned).collect()
    }

    /// The write-once keys whose write was acknowledged.
    pub(super) fn acknowledged_write_once_keys(&self) -> BTreeSet<String> {
        let calls = self.calls();
        let writes = calls.operations.iter().filter(|operation| operation.wrote_at().is_some());
        let keys = writes.flat_map(|operation| operation.call.keys());
        keys.filter(|key| key.starts_with(WRITE_ONCE_PREFIX)).map(str::to_owned).collect()
    }

    /// The error messages with their counts.
    pub(super) fn error_counts(&self) -> BTreeMap<String, u64> {
        self.calls().error_counts.clone()
    }

    /// Takes the recorded history. Call it after the last call has finished.
    pub(super) fn take_history(&self) -> History {
        let operations = std::mem::take(&mut self.calls().operations);
        // By default, a lease may expire as soon as its TTL has passed, and not before.
        History { operations, expiry: None }
    }
}

/// Describes the operations on the keys that the message about an anomaly names, a line for each,
/// in the order in which they were invoked.
pub(super) fn related_operations(history: &History, anomaly: &str) -> String {
    let is_named = |key: &str| anomaly.contains(&format!("\"{key}\""));
    let mut operations: Vec<&Operation> =
        history.operations.iter().filter(|operation| operation.call.keys().any(is_named)).collect();
    operations.sort_by_key(|operation| operation.invoked);
    let mut text = String::new();
    for Operation { client, invoked, call, completion } in operations {
        // `invoked.seq` and `end` are positions in the history.
        let (end, result) = match completion {
            Completion::Answered(time, result) => (format!("{}", time.seq), format!("{result:?}")),
            Completion::Unknown => ("never".to_owned(), "unknown".to_owned()),
        };
        let ms = invoked.ns / 1_000_000;
        writeln!(text, "{ms} ms, {} to {end}, client {client}: {call:?} => {result}", invoked.seq)
            .unwrap();
    }
    text
}
