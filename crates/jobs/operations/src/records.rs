//! The records of operations in the store.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_admin_types::operations::{OperationList, OperationSummary};
use pontoon_backoff::Schedule;
use pontoon_cluster::records::{decode, encode};
use pontoon_cluster::rpc::RpcError;
use pontoon_model::stack::LogTail;
use pontoon_store::{Compare, Put, Range, Read, Store, Txn, WatchRequest};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::ReportStep;

/// `KIND/ID` follows.
pub const PREFIX: &str = "/pontoon/operations/";

/// The most unfinished operations of one kind.
pub(crate) const UNFINISHED_MAX: usize = 200;
pub(crate) const BACKOFF: Schedule =
    Schedule::new(Duration::from_millis(100), Duration::from_secs(5));
/// How long a submitter waits for a store that has no leader.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// How often a submitter checks that it still reaches the leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct OperationRecord {
    pub id: String,
    pub title: String,
    pub request: Value,
    pub submitted: Timestamp,
    /// When a leader last worked on it.
    pub updated: Timestamp,
    /// Identifies each attempt so far. Only the last one may write the record.
    pub attempts: Vec<String>,
    /// One line per step.
    pub log: LogTail,
    pub outcome: Option<Result<Value, RpcError>>,
}

impl OperationRecord {
    pub(crate) fn new(id: &str, title: String, request: Value) -> Self {
        let now = Timestamp::now();
        Self { id: id.to_owned(), title, request, submitted: now, updated: now, ..Self::default() }
    }

    pub(crate) fn summary(self) -> OperationSummary {
        let (state, detail) = match self.outcome {
            None => ("running", self.log.text.lines().last().unwrap_or_default().to_owned()),
            Some(Ok(_)) => ("finished", String::new()),
            Some(Err(error)) => ("failed", error.message),
        };
        OperationSummary {
            id: self.id,
            title: self.title,
            state: state.to_owned(),
            detail,
            submitted: self.submitted,
            attempts: self.attempts.len(),
        }
    }
}

/// The running and recent operations of all kinds, the oldest first.
///
/// # Errors
/// When the store can't be read.
pub async fn list(store: &Store) -> Result<OperationList, RpcError> {
    let mut all = OperationRecords::of_all_kinds(store).all().await?;
    all.sort_by_key(|record| record.submitted);
    Ok(OperationList { operations: all.into_iter().map(OperationRecord::summary).collect() })
}

/// Whether an operation is stored and has no outcome yet.
///
/// # Errors
/// When the store can't be read.
pub async fn is_unfinished(store: &Store, kind: &str, id: &str) -> Result<bool, RpcError> {
    let found = OperationRecords::of(store, kind).get(id).await?;
    Ok(found.is_some_and(|(record, _)| record.outcome.is_none()))
}

/// The records of one kind.
pub(crate) struct OperationRecords<'s> {
    store: &'s Store,
    prefix: String,
}

fn unavailable(error: impl std::error::Error) -> RpcError {
    RpcError::unavailable(error.to_string())
}

impl<'s> OperationRecords<'s> {
    pub(crate) fn of(store: &'s Store, kind: &str) -> Self {
        Self { store, prefix: format!("{PREFIX}{kind}/") }
    }

    pub(crate) fn of_all_kinds(store: &'s Store) -> Self {
        Self { store, prefix: PREFIX.to_owned() }
    }

    fn key(&self, id: &str) -> String {
        format!("{}{id}", self.prefix)
    }

    /// In the order in which they were stored.
    pub(crate) async fn all(&self) -> Result<Vec<OperationRecord>, RpcError> {
        let range = Range::prefix(self.prefix.clone());
        let mut found = self.store.range(range, Read::Linearizable).await.map_err(unavailable)?;
        found.kvs.sort_by_key(|stored| stored.create_revision);
        Ok(found.kvs.iter().filter_map(|stored| decode(&stored.value).ok()).collect())
    }

    /// A record with its revision.
    async fn get(&self, id: &str) -> Result<Option<(OperationRecord, u64)>, RpcError> {
        let range = Range::key(self.key(id));
        let found = self.store.range(range, Read::Linearizable).await.map_err(unavailable)?;
        let Some(stored) = found.kvs.first() else { return Ok(None) };
        Ok(Some((decode(&stored.value)?, stored.mod_revision)))
    }

    /// Returns once a record whose ID begins with `id` may have changed since this call.
    pub(crate) fn changed(&self, id: &str) -> impl Future<Output = ()> + use<> {
        let watch = self.store.watch(WatchRequest::prefix(self.key(id)));
        async move {
            if let Ok(mut watch) = watch
                && let Some(Ok(_)) = watch.next().await
            {
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    pub(crate) async fn create(&self, record: &OperationRecord) -> Result<(), RpcError> {
        let all = self.all().await?;
        if all.iter().filter(|other| other.outcome.is_none()).count() >= UNFINISHED_MAX {
            return Err(RpcError::conflict(format!(
                "{UNFINISHED_MAX} operations of this kind are already running; see `pontoon operations`"
            )));
        }
        let written = self.store.put(self.key(&record.id), encode(record)).await;
        written.map(drop).map_err(|error| lost_track(&unavailable(error)))
    }

    pub(crate) async fn remove(&self, id: &str) -> Result<(), RpcError> {
        self.store.delete(self.key(id)).await.map(drop).map_err(unavailable)
    }

    /// Changes an unfinished record if `change` returns true, and retries until the store responds.
    /// Returns the changed record.
    pub(crate) async fn update(
        &self,
        id: &str,
        change: &(dyn Fn(&mut OperationRecord) -> bool + Sync),
    ) -> Option<OperationRecord> {
        let mut backoff = BACKOFF.start();
        loop {
            match self.try_update(id, change).await {
                Ok(record) => return record,
                Err(error) => tracing::warn!(id, error = error.message, "cannot save an operation"),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn try_update(
        &self,
        id: &str,
        change: &(dyn Fn(&mut OperationRecord) -> bool + Sync),
    ) -> Result<Option<OperationRecord>, RpcError> {
        let Some((mut record, revision)) = self.get(id).await? else { return Ok(None) };
        if record.outcome.is_some() || !change(&mut record) {
            return Ok(None);
        }
        record.updated = Timestamp::now();
        let txn = Txn::new()
            .when(Compare::unchanged(self.key(id), revision))
            .then(Put::new(self.key(id), encode(&record)));
        if !self.store.txn(txn).await.map_err(unavailable)?.succeeded {
            return Err(RpcError::conflict("another manager has changed it"));
        }
        Ok(Some(record))
    }

    /// Reports the steps of an operation until it has an outcome.
    pub(crate) async fn follow(&self, id: &str, report: &ReportStep) -> Result<Value, RpcError> {
        let mut position = 0;
        let mut last_read = Instant::now();
        loop {
            let changed = self.changed(id);
            match self.get(id).await {
                Ok(Some((record, _))) => {
                    record.log.read(&mut position).lines().for_each(|line| report(line.to_owned()));
                    if let Some(outcome) = record.outcome {
                        return outcome;
                    }
                    last_read = Instant::now();
                }
                Ok(None) => return Err(RpcError::not_found("the operation's record was removed")),
                Err(error) if last_read.elapsed() > OUTAGE_MAX => return Err(lost_track(&error)),
                Err(_) => report("waiting for a leader".to_owned()),
            }
            drop(timeout(CHECK_INTERVAL, changed).await);
        }
    }
}

fn lost_track(cause: &RpcError) -> RpcError {
    RpcError::unavailable(format!(
        "{}; the operation may still finish, so check `pontoon operations` before you try again",
        cause.message
    ))
}
