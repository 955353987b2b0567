//! Runs KV and catalog operations as one transaction, and retries it after a conflict.

use pontoon_store::Read;

use crate::call::ConsulCall;
use crate::cas_retry::CasRetry;
use crate::entry::PENDING;
use crate::error::ApiError;
use crate::keyspace::ACL_VERSION;
use crate::op::outcome::{OpError, OpResult};
use crate::op::{TxnOp, apply};
use crate::permission::Authorizer;
use crate::server::ConsulServer;
use crate::txn_builder::{CommitOutcome, TxnBuilder};

/// The limit on the data that a transaction reads. It is as much as the operations can write, since
/// each operation could read everything.
const RESPONSE_MAX: usize = 64 << 20;

/// The outcome of a transaction.
#[derive(Debug)]
pub(crate) enum TxnOutcome {
    /// All operations were applied. These are their results.
    Done(Vec<OpResult>),
    /// None was applied. These operations failed, by position.
    Aborted(Vec<(usize, OpError)>),
}

/// Applies all operations or none.
///
/// The first attempt uses this server's copy of the store and of the ACLs, which may be stale. A
/// successful commit proves that they were current. Any other outcome is only returned after
/// catching up with the leader.
pub(crate) async fn transact(call: &ConsulCall, ops: &[TxnOp]) -> Result<TxnOutcome, ApiError> {
    let mut retry = CasRetry::new();
    let mut refreshed_authz = None;
    loop {
        let authz = refreshed_authz.as_ref().unwrap_or(&call.authz);
        let mut txn = begin(&call.server, ops, Read::Local).await?;
        txn.require_unchanged(ACL_VERSION, authz.acl_version);
        match run(&mut txn, ops, authz).await? {
            TxnOutcome::Done(results) if txn.has_writes() => match txn.commit(call).await? {
                CommitOutcome::Committed(revision) => {
                    return Ok(TxnOutcome::Done(with_indexes(revision, results)));
                }
                CommitOutcome::Conflict => retry.back_off("these keys").await?,
            },
            outcome if refreshed_authz.is_some() => return Ok(outcome),
            // The outcome of the first attempt may be due to stale data.
            _ => {}
        }
        // Also catches up with the leader: further attempts are not stale.
        refreshed_authz = Some(call.refresh_authz().await?);
    }
}

/// Runs operations that only read, with the consistency `read`.
pub(crate) async fn read_only(
    server: &ConsulServer,
    ops: &[TxnOp],
    authz: &dyn Authorizer,
    read: Read,
) -> Result<TxnOutcome, ApiError> {
    run(&mut begin(server, ops, read).await?, ops, authz).await
}

/// Begins a transaction for these operations. The catalog is only read if one of them needs it.
async fn begin<'s>(
    server: &'s ConsulServer,
    ops: &[TxnOp],
    read: Read,
) -> Result<TxnBuilder<'s>, ApiError> {
    let store = &server.inner.store;
    if ops.iter().any(|op| matches!(op, TxnOp::Catalog(_))) {
        let (catalog, revision) = server.catalog(read).await?;
        return Ok(TxnBuilder::with_catalog(store, catalog, revision));
    }
    Ok(TxnBuilder::new(store, read))
}

/// Applies the operations to a transaction, which is not committed here.
async fn run(
    txn: &mut TxnBuilder<'_>,
    ops: &[TxnOp],
    authz: &dyn Authorizer,
) -> Result<TxnOutcome, ApiError> {
    let (mut results, mut errors, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (position, op) in ops.iter().enumerate() {
        match apply(txn, op, authz).await {
            Ok(op_results) => {
                bytes += op_results.iter().map(OpResult::approximate_size).sum::<usize>();
                if bytes > RESPONSE_MAX {
                    return Err(ApiError::TooLarge(format!(
                        "the transaction reads more than {RESPONSE_MAX} bytes; read fewer keys at once, or a prefix with \
                         GET /v1/kv/PREFIX?recurse"
                    )));
                }
                results.extend(op_results);
            }
            // The request as a whole has failed, and not this operation.
            Err(OpError::Request(error)) => return Err(error),
            Err(error) => errors.push((position, error)),
        }
    }
    Ok(if errors.is_empty() { TxnOutcome::Done(results) } else { TxnOutcome::Aborted(errors) })
}

/// Sets the indexes of written records to the revision of the commit.
fn with_indexes(revision: u64, mut results: Vec<OpResult>) -> Vec<OpResult> {
    for result in &mut results {
        for index in result.indexes() {
            if *index == PENDING {
                *index = revision;
            }
        }
    }
    results
}
