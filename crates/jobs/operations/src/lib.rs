//! Operations with several steps, such as moving a volume. Any manager stores one as a record and
//! watches it. The leader runs it, and the next leader runs it again if it hasn't finished.

mod leader;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_admin_types::operations::OperationSummary;
use pontoon_cluster::rpc::RpcError;
use pontoon_store::Store;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

pub use leader::lead;
use records::{OperationRecord, OperationRecords};
pub use records::{PREFIX, is_unfinished, list};

/// Says what an operation is doing.
pub type ReportStep = dyn Fn(String) + Send + Sync;

/// A request that the leader carries out. It is stored as plain JSON, so it must hold no secret.
pub trait StoredOperation: Serialize + DeserializeOwned + Send + Sync {
    /// Part of the record's key.
    const KIND: &'static str;
    /// How long a resumed operation is retried. Nodes may still be starting, or busy with the last
    /// try.
    const RETRY_TIME: Duration = Duration::from_secs(60);
    /// What it uses of a manager.
    type Host: Sync;
    type Output: Serialize + DeserializeOwned + Send;

    /// Describes it to users, such as `move default/db to node b`.
    fn title(&self, host: &Self::Host) -> String;

    /// The future can be dropped at any `await`, even after its last step. The next run must then
    /// finish the work without repeating a step that changes user data.
    fn run<'a>(
        &'a self,
        host: &'a Self::Host,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<Self::Output, RpcError>>;
}

/// One attempt to carry out an operation.
pub struct OperationRun {
    /// The same in every attempt.
    pub id: String,
    /// Whether an earlier attempt may have done some of the work.
    pub is_resumed: bool,
    pub report: Arc<ReportStep>,
}

/// Submits an operation and waits for its result. Dropping the future doesn't cancel it.
///
/// # Errors
/// The operation's error, or that it couldn't be stored or watched.
pub async fn perform<O: StoredOperation>(
    store: &Store,
    host: &O::Host,
    operation: O,
    report: Arc<ReportStep>,
) -> Result<O::Output, RpcError> {
    let id = Uuid::new_v4().simple().to_string();
    // A full store must not prevent a backup.
    if store.status().is_over_quota() {
        return operation.run(host, &OperationRun { id, is_resumed: false, report }).await;
    }

    let records = OperationRecords::of(store, O::KIND);
    let request = serde_json::to_value(&operation).map_err(|error| RpcError::internal(&error))?;
    records.create(&OperationRecord::new(&id, operation.title(host), request)).await?;
    follow::<O>(store, &id, &*report).await
}

/// Reports all steps of a stored operation, and waits for its result.
///
/// # Errors
/// The operation's error, or that it couldn't be watched.
pub async fn follow<O: StoredOperation>(
    store: &Store,
    id: &str,
    report: &ReportStep,
) -> Result<O::Output, RpcError> {
    let output = OperationRecords::of(store, O::KIND).follow(id, report).await?;
    serde_json::from_value(output).map_err(|error| RpcError::internal(&error))
}

/// The running and recent operations of one kind, in the order in which they were stored.
///
/// # Errors
/// When the store can't be read.
pub async fn recent<O: StoredOperation>(
    store: &Store,
) -> Result<Vec<(O, OperationSummary)>, RpcError> {
    let records = OperationRecords::of(store, O::KIND).all().await?;
    let parse = |mut record: OperationRecord| {
        Some((serde_json::from_value(record.request.take()).ok()?, record.summary()))
    };
    Ok(records.into_iter().filter_map(parse).collect())
}

/// The IDs of the unfinished operations of all kinds. An operation that has ended never runs again.
///
/// # Errors
/// When the store can't be read.
pub async fn unfinished_ids(store: &Store) -> Result<BTreeSet<String>, RpcError> {
    let records = OperationRecords::of_all_kinds(store).all().await?;
    Ok(records.into_iter().filter(|it| it.outcome.is_none()).map(|record| record.id).collect())
}

/// The unfinished operations of one kind with their IDs, in the order in which they were stored.
///
/// # Errors
/// When the store can't be read.
pub async fn unfinished<O: StoredOperation>(store: &Store) -> Result<Vec<(String, O)>, RpcError> {
    let records = OperationRecords::of(store, O::KIND).all().await?;
    let running = records.into_iter().filter(|record| record.outcome.is_none());
    let parse =
        |record: OperationRecord| Some((record.id, serde_json::from_value(record.request).ok()?));
    Ok(running.filter_map(parse).collect())
}
