//! `/v1/txn`: transactions on keys, nodes, services and checks.

mod decode;

use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;

use crate::call::ConsulCall;
use crate::catalog::op::CatalogRecord;
use crate::catalog::views::{CheckView, NodeView, ServiceView};
use crate::error::ApiError;
use crate::kv::KvView;
use crate::op::outcome::{OpError, OpResult};
use crate::op::{KvVerb, TxnOp};
use crate::permission::Permission;
use crate::response::{ApiResponse, QueryMetaBody};
use crate::transact::{TxnOutcome, read_only, transact};

/// The limit on the operations of a transaction, as in later versions. Consul 1.8 has half of it.
const OPS_MAX: usize = 128;

/// The body of a response.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnResponseBody<'r> {
    /// `None` if an operation has failed.
    results: Option<Vec<TxnResult<'r>>>,
    /// `None` if all operations have succeeded.
    errors: Option<Vec<TxnError>>,
    /// `None` if the transaction writes.
    #[serde(flatten)]
    query_meta: Option<QueryMetaBody>,
}

/// The result of an operation.
#[derive(Serialize)]
enum TxnResult<'r> {
    #[serde(rename = "KV")]
    Key(KvView<'r>),
    Node(NodeView<'r>),
    Service(ServiceView<'r>),
    Check(CheckView<'r>),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnError {
    /// The position of the operation in the request.
    op_index: usize,
    what: String,
}

/// The key or node that a transaction writes first, and whether it writes only single keys, for the
/// audit log; `None` if it only reads.
pub(crate) fn first_write(body: &[u8]) -> Option<(Bytes, bool)> {
    let decoded = decode::operations(body, OPS_MAX).ok()?;
    let name = |op: TxnOp| match op {
        TxnOp::Key(op) => op.key,
        TxnOp::Catalog(op) => Bytes::from(match op.target {
            CatalogRecord::Node(node) => node.name,
            CatalogRecord::Service(node, _) | CatalogRecord::Check(node, _) => node,
        }),
    };
    let mut writes = decoded.into_iter().flatten().filter(|op| !op.only_reads());
    let is_of_key = |op: &TxnOp| matches!(op, TxnOp::Key(op) if op.verb != KvVerb::DeleteTree);
    let first = writes.next()?;
    let writes_only_keys = is_of_key(&first) && writes.all(|op| is_of_key(&op));
    Some((name(first), writes_only_keys))
}

pub(crate) async fn handle(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let decoded = decode::operations(&call.body, OPS_MAX)?;
    let is_write = decoded.iter().flatten().any(|op| !op.only_reads());
    let options = call.options()?;
    let no_index = None;
    let meta = call.meta(&options, no_index);
    // Consul leaves the consistency empty in this body.
    let query_meta = (!is_write).then(|| meta.in_body(""));
    let outcome = match all_valid(decoded) {
        Err(invalid) => TxnOutcome::Aborted(invalid),
        Ok(ops) if is_write => transact(&call, &ops).await?,
        Ok(ops) => read_only(&call.server, &ops, &call.authz, options.consistency.read()).await?,
    };
    let response = respond(&call, outcome, query_meta)?;
    Ok(if is_write { response } else { response.with_meta(meta) })
}

/// The operations if all of them are valid, or else the errors of the invalid ones by position.
fn all_valid(decoded: Vec<Result<TxnOp, String>>) -> Result<Vec<TxnOp>, Vec<(usize, OpError)>> {
    let (mut ops, mut invalid) = (Vec::with_capacity(decoded.len()), Vec::new());
    for (position, op) in decoded.into_iter().enumerate() {
        match op {
            Ok(op) => ops.push(op),
            Err(message) => invalid.push((position, OpError::Failed(message))),
        }
    }
    if invalid.is_empty() { Ok(ops) } else { Err(invalid) }
}

fn respond(
    call: &ConsulCall,
    outcome: TxnOutcome,
    // None if the transaction writes.
    query_meta: Option<QueryMetaBody>,
) -> Result<ApiResponse, ApiError> {
    match outcome {
        TxnOutcome::Done(results) => {
            let datacenter = &call.server.inner.settings.datacenter;
            let readable = results.iter().filter(|result| can_read(call, result));
            let views = readable.map(|result| result_view(result, datacenter)).collect();
            call.json(&TxnResponseBody { results: Some(views), errors: None, query_meta })
        }
        TxnOutcome::Aborted(errors) => {
            let failure = |(op_index, error): (usize, OpError)| TxnError {
                op_index,
                what: error.to_string(),
            };
            let errors = Some(errors.into_iter().map(failure).collect());
            let response = TxnResponseBody { results: None, errors, query_meta };
            ApiResponse::json_with(StatusCode::CONFLICT, &response, call.pretty())
        }
    }
}

/// Whether the token can read a result. Unreadable ones are omitted, as in all lists.
fn can_read(call: &ConsulCall, result: &OpResult) -> bool {
    match result {
        OpResult::Kv { key, .. } => call.authz.allows(Permission::KeyRead(key)),
        OpResult::Node(node) => call.authz.allows(Permission::NodeRead(&node.name)),
        OpResult::Service(service) => call.authz.allows(Permission::ServiceRead(&service.name)),
        OpResult::Check(check) => call.authz.allows(match &check.service {
            Some(service) => Permission::ServiceRead(&service.name),
            None => Permission::NodeRead(&check.node),
        }),
    }
}

fn result_view<'r>(result: &'r OpResult, datacenter: &'r str) -> TxnResult<'r> {
    match result {
        OpResult::Kv { key, entry, shows_value } => {
            let view = KvView::of(key, entry);
            TxnResult::Key(if *shows_value { view } else { view.without_value() })
        }
        OpResult::Node(node) => TxnResult::Node(NodeView::of(node, datacenter)),
        OpResult::Service(service) => TxnResult::Service(ServiceView::of(service).with_null_tags()),
        OpResult::Check(found) => {
            let view = CheckView::with_service(&found.node, found.service.as_ref(), &found.check);
            TxnResult::Check(view.with_null_tags())
        }
    }
}
