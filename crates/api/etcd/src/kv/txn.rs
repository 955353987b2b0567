//! Translates transactions: etcd's requests to the store's, and the store's responses back. A read
//! or delete of a range can become two operations in the store: one for the keys before the
//! cluster's own, which are hidden from clients, and one for those after them.

use bytes::Bytes;
use pontoon_grpc::{Code, GrpcStatus};
use pontoon_store::TxnResponse;
use pontoon_store::{Compare, CompareOp, Op, OpResponse, Operand, Range, RangeResponse, Txn};

use super::range_options::RangeOptions;
use super::{copy_bytes, key_value, translate_delete, translate_put};
use crate::keyspace::KeyRange;
use crate::proto::{
    self, CompareResult, CompareTarget, RequestUnion, ResponseHeader, ResponseUnion,
};
use crate::server::{to_i64, to_revision};
use crate::status::{EMPTY_KEY, KEY_NOT_FOUND, PERMISSION_DENIED, TOO_MANY_OPS};

/// The maximum number of operations, including nested ones, as in etcd.
const OPS_MAX: usize = 128;

/// The requested operations of both branches, which are needed to assemble the response.
pub(super) struct TxnShape {
    success: Vec<OpShape>,
    failure: Vec<OpShape>,
}

/// A requested operation. `parts` is the number of the store's operations that it became.
enum OpShape {
    Range { options: RangeOptions, parts: usize },
    Put,
    Delete { parts: usize },
    Txn(TxnShape),
}

/// Whether all operations are serializable reads, as in etcd. Then the local copy suffices.
pub(super) fn is_serializable(request: &proto::TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(&op.request, Some(RequestUnion::Range(range)) if range.serializable))
}

/// Translates a transaction to the store's. The shape is needed to translate the response.
pub(super) fn translate(request: proto::TxnRequest) -> Result<(Txn, TxnShape), GrpcStatus> {
    translate_nested(request, OPS_MAX)
}

/// Translates a transaction that may have `ops_max` operations. As in etcd, only the longest of its
/// lists counts.
fn translate_nested(
    request: proto::TxnRequest,
    ops_max: usize,
) -> Result<(Txn, TxnShape), GrpcStatus> {
    let proto::TxnRequest { compare, success, failure } = request;
    let longest = compare.len().max(success.len()).max(failure.len());
    let nested_max = ops_max.checked_sub(longest).ok_or(TOO_MANY_OPS)?;
    let mut txn = Txn::new();
    txn.compare = compare.into_iter().map(translate_compare).collect::<Result<_, _>>()?;
    let success = translate_branch(success, nested_max, &mut txn.success)?;
    let failure = translate_branch(failure, nested_max, &mut txn.failure)?;
    Ok((txn, TxnShape { success, failure }))
}

fn translate_branch(
    requests: Vec<proto::RequestOp>,
    nested_max: usize,
    ops: &mut Vec<Op>,
) -> Result<Vec<OpShape>, GrpcStatus> {
    requests.into_iter().map(|request| translate_op(request, nested_max, ops)).collect()
}

/// Adds the store's operations for one requested operation to `ops`.
fn translate_op(
    request: proto::RequestOp,
    nested_max: usize,
    ops: &mut Vec<Op>,
) -> Result<OpShape, GrpcStatus> {
    let ops_before = ops.len();
    // For an empty operation, etcd returns this error.
    match request.request.ok_or(KEY_NOT_FOUND)? {
        RequestUnion::Range(request) => {
            let options = RangeOptions::parse(&request)?;
            let range = KeyRange::new(copy_bytes(&request.key), copy_bytes(&request.range_end));
            let parts = range.visible_parts();
            let in_two_parts = parts.iter().all(Option::is_some);
            let template = options.store_range(to_revision(request.revision), in_two_parts);
            let to_op = |KeyRange { key, end }| Op::Range(Range { key, end, ..template.clone() });
            ops.extend(parts.into_iter().flatten().map(to_op));
            Ok(OpShape::Range { options, parts: ops.len() - ops_before })
        }
        RequestUnion::Put(request) => {
            ops.push(Op::Put(translate_put(request)?));
            Ok(OpShape::Put)
        }
        RequestUnion::DeleteRange(request) => {
            if request.key.is_empty() {
                return Err(EMPTY_KEY);
            }
            ops.extend(translate_delete(request).into_iter().flatten());
            Ok(OpShape::Delete { parts: ops.len() - ops_before })
        }
        RequestUnion::Txn(request) => {
            let (txn, shape) = translate_nested(request, nested_max)?;
            ops.push(Op::Txn(Box::new(txn)));
            Ok(OpShape::Txn(shape))
        }
    }
}

fn translate_compare(compare: proto::Compare) -> Result<Compare, GrpcStatus> {
    if compare.key.is_empty() {
        return Err(EMPTY_KEY);
    }
    let unknown_enum = |_| {
        GrpcStatus::new(Code::InvalidArgument, "etcdserver: unknown result or target of a compare")
    };
    let op = match CompareResult::try_from(compare.result).map_err(unknown_enum)? {
        CompareResult::Equal => CompareOp::Equal,
        CompareResult::Greater => CompareOp::Greater,
        CompareResult::Less => CompareOp::Less,
        CompareResult::NotEqual => CompareOp::NotEqual,
    };
    let target = CompareTarget::try_from(compare.target).map_err(unknown_enum)?;
    let (op, operand) = translate_operand(target, op, compare.operand);
    let range = KeyRange::new(copy_bytes(&compare.key), copy_bytes(&compare.range_end));
    // Otherwise, repeated compares would reveal a hidden value.
    if range.overlaps_internal() {
        return Err(PERMISSION_DENIED);
    }
    Ok(Compare { key: range.key, end: range.end, op, operand })
}

/// Translates an operand. If its type does not match the target, it counts as zero, as in etcd.
fn translate_operand(
    target: CompareTarget,
    op: CompareOp,
    operand: Option<proto::TargetUnion>,
) -> (CompareOp, Operand) {
    use proto::TargetUnion;
    match target {
        CompareTarget::Version => {
            let number = if let Some(TargetUnion::Version(n)) = operand { n } else { 0 };
            unsigned_operand(op, number, Operand::Version)
        }
        CompareTarget::Create => {
            let number = if let Some(TargetUnion::Create(n)) = operand { n } else { 0 };
            unsigned_operand(op, number, Operand::Create)
        }
        CompareTarget::Mod => {
            let number = if let Some(TargetUnion::Mod(n)) = operand { n } else { 0 };
            unsigned_operand(op, number, Operand::Mod)
        }
        CompareTarget::Value => {
            let value = if let Some(TargetUnion::Value(v)) = operand {
                copy_bytes(&v)
            } else {
                Bytes::new()
            };
            (op, Operand::Value(value))
        }
        CompareTarget::Lease => {
            let number = if let Some(TargetUnion::Lease(n)) = operand { n } else { 0 };
            (op, Operand::Lease(number))
        }
    }
}

/// Converts the operand of a compare with a version or revision. These are never negative, so the
/// result of a compare with a negative operand is certain. A compare with the maximum, which no
/// version or revision reaches, has the same result.
fn unsigned_operand(
    op: CompareOp,
    number: i64,
    make: impl FnOnce(u64) -> Operand,
) -> (CompareOp, Operand) {
    match u64::try_from(number) {
        Ok(number) => (op, make(number)),
        Err(_) => match op {
            // Never true.
            CompareOp::Equal | CompareOp::Less => (CompareOp::Equal, make(u64::MAX)),
            // Always true.
            CompareOp::Greater | CompareOp::NotEqual => (CompareOp::NotEqual, make(u64::MAX)),
        },
    }
}

impl TxnShape {
    /// Translates the store's response.
    pub(super) fn to_response(
        &self,
        header: Option<ResponseHeader>,
        response: TxnResponse,
    ) -> Result<proto::TxnResponse, GrpcStatus> {
        let ops = if response.succeeded { &self.success } else { &self.failure };
        let mut store_responses = response.responses.into_iter();
        let to_response = |op: &OpShape| {
            let response = Some(op.to_response(header, &mut store_responses)?);
            Ok(proto::ResponseOp { response })
        };
        let responses = ops.iter().map(to_response).collect::<Result<_, GrpcStatus>>()?;
        Ok(proto::TxnResponse { header, succeeded: response.succeeded, responses })
    }
}

impl OpShape {
    /// Takes the store's responses to this operation from the iterator, and combines them.
    fn to_response(
        &self,
        header: Option<ResponseHeader>,
        store_responses: &mut impl Iterator<Item = OpResponse>,
    ) -> Result<ResponseUnion, GrpcStatus> {
        Ok(match self {
            OpShape::Range { options, parts } => {
                let mut combined = RangeResponse::default();
                for response in store_responses.take(*parts) {
                    let OpResponse::Range(part) = response else { continue };
                    combined.count += part.count;
                    combined.kvs.extend(part.kvs);
                }
                ResponseUnion::Range(options.to_response(header, combined)?)
            }
            OpShape::Put => {
                let prev = match store_responses.next() {
                    Some(OpResponse::Put { prev }) => prev,
                    _ => None,
                };
                let prev_kv = prev.map(|kv| key_value(&kv));
                ResponseUnion::Put(proto::PutResponse { header, prev_kv })
            }
            OpShape::Delete { parts } => {
                ResponseUnion::DeleteRange(delete_response(header, store_responses.take(*parts)))
            }
            OpShape::Txn(shape) => {
                let response = match store_responses.next() {
                    Some(OpResponse::Txn(response)) => response,
                    _ => TxnResponse::default(),
                };
                ResponseUnion::Txn(shape.to_response(header, response)?)
            }
        })
    }
}

/// The response to a delete, combined from the store's responses for its parts.
pub(super) fn delete_response(
    header: Option<ResponseHeader>,
    parts: impl IntoIterator<Item = OpResponse>,
) -> proto::DeleteRangeResponse {
    let mut count = 0;
    let mut prev_kvs = Vec::new();
    for part in parts {
        let OpResponse::DeleteRange { deleted, prev } = part else { continue };
        count += deleted;
        prev_kvs.extend(prev.iter().map(|kv| key_value(kv)));
    }
    proto::DeleteRangeResponse { header, deleted: to_i64(count), prev_kvs }
}
