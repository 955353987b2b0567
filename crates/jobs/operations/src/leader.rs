//! Runs the unfinished operations of one kind while this manager leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use jiff::{SignedDuration, Timestamp};
use pontoon_cluster::rpc::RpcError;
use pontoon_model::stack::LogTail;
use pontoon_store::Store;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use uuid::Uuid;

use crate::records::{BACKOFF, OperationRecord, OperationRecords};
use crate::{OperationRun, StoredOperation};

/// An operation that keeps crashing its leader is given up after this many attempts.
pub(crate) const ATTEMPTS_MAX: usize = 5;
/// After a longer interruption, the app has new data that nobody asked to replace.
pub(crate) const INTERRUPTION_MAX: SignedDuration = SignedDuration::from_hours(1);
/// The pause between two writes of the log grows with the operation's duration, within this range.
const SAVE_PAUSE_MIN: Duration = Duration::from_millis(250);
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often the record of a silent operation is written, to show that it is alive.
const HEARTBEAT: Duration = Duration::from_secs(300);
/// How many finished records are kept, besides those that a submitter may not have read yet.
pub(crate) const FINISHED_KEPT: usize = 20;
const UNREAD_TIME: SignedDuration = SignedDuration::from_mins(2);

/// Runs a stored request. It hides the operation's type, so the code below is compiled only once.
type RunRequest<'h> =
    dyn Fn(Value, Arc<OperationRun>) -> BoxFuture<'h, Result<Value, RpcError>> + Sync + 'h;

/// Never returns. Drop the future when the leadership ends.
pub async fn lead<O: StoredOperation>(store: &Store, host: &O::Host) {
    let run_request = |request, run: Arc<OperationRun>| {
        let work = async move {
            let invalid = |error: serde_json::Error| RpcError::internal(&error);
            let operation: O = serde_json::from_value(request).map_err(invalid)?;
            serde_json::to_value(operation.run(host, &run).await?).map_err(invalid)
        };
        work.boxed()
    };
    run_all(&OperationRecords::of(store, O::KIND), &run_request, O::RETRY_TIME).await;
}

async fn run_all(
    records: &OperationRecords<'_>,
    run_request: &RunRequest<'_>,
    retry_time: Duration,
) {
    let (found, mut ids) = mpsc::channel(1);
    let mut finding = find_new(records, found).boxed();
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = &mut finding => return,
            Some(id) = ids.recv() => running.push(carry_out(records, id, run_request, retry_time)),
            Some(()) = running.next() => {}
        }
    }
}

/// Sends the ID of each unfinished operation once, and removes old records.
async fn find_new(records: &OperationRecords<'_>, found: mpsc::Sender<String>) {
    let mut known = BTreeSet::new();
    let mut backoff = BACKOFF.start();
    loop {
        let changed = records.changed("");
        // The limit counts from this read, so that an idle leader starts a new operation at once.
        let next_read = Instant::now() + SAVE_PAUSE_MIN;
        let Ok(all) = records.all().await else {
            sleep(backoff.next_delay()).await;
            continue;
        };
        backoff = BACKOFF.start();

        let (finished, unfinished): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|record| record.outcome.is_some());
        let unfinished = BTreeSet::from_iter(unfinished.into_iter().map(|record| record.id));
        for id in unfinished.difference(&known) {
            drop(found.send(id.clone()).await);
        }
        known = unfinished;

        for record in expired(finished, Timestamp::now()) {
            // After a failure, the next change tries again.
            drop(records.remove(&record.id).await);
        }
        changed.await;
        sleep_until(next_read).await;
    }
}

pub(crate) fn expired(mut finished: Vec<OperationRecord>, now: Timestamp) -> Vec<OperationRecord> {
    finished.sort_by_key(|record| record.updated);
    finished.truncate(finished.len().saturating_sub(FINISHED_KEPT));
    finished.retain(|record| now.duration_since(record.updated).abs() > UNREAD_TIME);
    finished
}

/// Begins an attempt, or ends an operation that must not be resumed.
pub(crate) fn claim(record: &mut OperationRecord, attempt: &str, now: Timestamp) {
    // The response to an earlier write may have been lost.
    if is_owner(record, attempt) {
        return;
    }
    let how = if record.attempts.len() >= ATTEMPTS_MAX {
        format!("{ATTEMPTS_MAX} times")
    } else if now.duration_since(record.updated) > INTERRUPTION_MAX {
        "for more than an hour".to_owned()
    } else {
        return record.attempts.push(attempt.to_owned());
    };
    record.outcome = Some(Err(RpcError::unavailable(format!(
        "the operation was interrupted {how}, so it wasn't resumed; check its result, and run the \
         command again if you still need it"
    ))));
}

fn is_owner(record: &OperationRecord, attempt: &str) -> bool {
    record.attempts.last().is_some_and(|last| last == attempt)
}

async fn carry_out(
    records: &OperationRecords<'_>,
    id: String,
    run_request: &RunRequest<'_>,
    retry_time: Duration,
) {
    let attempt = Uuid::new_v4().simple().to_string();
    let begin = |record: &mut OperationRecord| {
        claim(record, &attempt, Timestamp::now());
        true
    };
    let Some(record) = records.update(&id, &begin).await else { return };
    let title = &record.title;
    if let Some(Err(error)) = &record.outcome {
        return tracing::warn!(id, title, error = error.message, "gave up an operation");
    }
    tracing::info!(id, title, attempt = record.attempts.len(), "running an operation");

    let (run, log) = new_run(&record);
    let outcome = tokio::select! {
        outcome = run_with_retries(&record.request, &run, run_request, retry_time) => outcome,
        () = save_steps(records, &id, &attempt, log.clone()) => return,
    };
    match &outcome {
        Ok(_) => tracing::info!(id, title, "an operation finished"),
        Err(error) => tracing::warn!(id, title, error = error.message, "an operation failed"),
    }
    let finish = |record: &mut OperationRecord| {
        record.log = log.borrow().clone();
        record.outcome = Some(outcome.clone());
        is_owner(record, &attempt)
    };
    records.update(&id, &finish).await;
}

/// A run, and the log to which it adds its steps.
fn new_run(record: &OperationRecord) -> (Arc<OperationRun>, watch::Receiver<LogTail>) {
    let (steps, log) = watch::channel(record.log.clone());
    let id = record.id.clone();
    let report = move |step: String| {
        // Byte counts arrive every second, and would flood the daemon's log.
        let first_word = |line: &str| line.split(' ').next().map(str::to_owned);
        if steps.borrow().text.lines().last().and_then(first_word) != first_word(&step) {
            tracing::info!(id, step, "an operation continues");
        }
        steps.send_modify(|log| log.push(&format!("{step}\n")));
    };
    let is_resumed = record.attempts.len() > 1;
    if is_resumed {
        report("resuming after an interruption".to_owned());
    }
    (Arc::new(OperationRun { id: record.id.clone(), is_resumed, report: Arc::new(report) }), log)
}

async fn run_with_retries(
    request: &Value,
    run: &Arc<OperationRun>,
    run_request: &RunRequest<'_>,
    retry_time: Duration,
) -> Result<Value, RpcError> {
    let began = Instant::now();
    let mut backoff = BACKOFF.start();
    loop {
        match run_request(request.clone(), Arc::clone(run)).await {
            Err(error) if run.is_resumed && began.elapsed() < retry_time => {
                (run.report)(format!("retrying: {}", error.message));
            }
            outcome => return outcome,
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Saves the log as it grows. Returns if another leader has taken over the operation.
async fn save_steps(
    records: &OperationRecords<'_>,
    id: &str,
    attempt: &str,
    mut log: watch::Receiver<LogTail>,
) {
    let began = Instant::now();
    loop {
        drop(timeout(HEARTBEAT, log.changed()).await);
        let save = |record: &mut OperationRecord| {
            record.log = log.borrow().clone();
            is_owner(record, attempt)
        };
        if records.update(id, &save).await.is_none() {
            return;
        }
        sleep((began.elapsed() / 20).clamp(SAVE_PAUSE_MIN, SAVE_PAUSE_MAX)).await;
    }
}
