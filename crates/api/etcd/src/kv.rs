//! The KV service: reads, writes, transactions, and compaction.
//!
//! The cluster's own keys, below `/pontoon/`, are hidden from clients. So a range that includes
//! them is read or deleted in two parts: the keys before them, and those after them.

mod range_options;
mod txn;

use bytes::Bytes;
use pontoon_grpc::GrpcStatus;
use pontoon_store::{
    DeleteRange, Op, OpResponse, Put, RESPONSE_MAX, Range, RangeResponse, Read, ReadError, Store,
    Txn,
};

use crate::keyspace::{KeyRange, is_internal_key};
use crate::limits::{MESSAGES, REQUEST_MAX};
use crate::proto::{self, RequestUnion};
use crate::server::{EtcdServer, to_i64, to_revision};
use crate::status::{
    COMPACTED, EMPTY_KEY, IntoStatus, LEASE_PROVIDED, PERMISSION_DENIED, TOO_LARGE, VALUE_PROVIDED,
};
use range_options::RangeOptions;

/// How often a read in two parts is tried, in case a compaction happens between them.
const READ_ATTEMPTS: usize = 4;

impl EtcdServer {
    pub(crate) async fn range(
        &self,
        request: proto::RangeRequest,
    ) -> Result<proto::RangeResponse, GrpcStatus> {
        let options = RangeOptions::parse(&request)?;
        let read = if request.serializable { Read::Local } else { self.inner.settings.read };
        let store = &self.inner.store;
        let parts = KeyRange::new(request.key, request.range_end).visible_parts();
        let (first, second) = store_ranges(parts, &options, to_revision(request.revision));
        let result = match second {
            None => store.range_within(first, read, RESPONSE_MAX).await,
            // Boxed, so that this rare case does not enlarge the future of other reads.
            Some(second) => Box::pin(read_both(store, [first, second], read)).await,
        };
        let response = match result {
            // The same error as for other responses that are too large.
            Err(ReadError::TooLarge { bytes, .. }) => {
                return Err(MESSAGES.check_response_size(bytes).err().unwrap_or(TOO_LARGE));
            }
            result => result.map_err(IntoStatus::into_status)?,
        };
        let header = self.header(response.revision);
        options.to_response(header, response)
    }

    pub(crate) async fn put(
        &self,
        request: proto::PutRequest,
    ) -> Result<proto::PutResponse, GrpcStatus> {
        let txn = Txn::new().then(translate_put(request)?);
        let mut response = self.inner.store.txn(txn).await.map_err(IntoStatus::into_status)?;
        let header = self.header(response.revision);
        let prev = match response.responses.pop() {
            Some(OpResponse::Put { prev }) => prev,
            _ => None,
        };
        Ok(proto::PutResponse { header, prev_kv: prev.map(|kv| key_value(&kv)) })
    }

    pub(crate) async fn delete_range(
        &self,
        request: proto::DeleteRangeRequest,
    ) -> Result<proto::DeleteRangeResponse, GrpcStatus> {
        if request.key.is_empty() {
            return Err(EMPTY_KEY);
        }
        let mut store_txn = Txn::new();
        store_txn.success.extend(translate_delete(request).into_iter().flatten());
        let response = self.inner.store.txn(store_txn).await.map_err(IntoStatus::into_status)?;
        let header = self.header(response.revision);
        Ok(txn::delete_response(header, response.responses))
    }

    pub(crate) async fn txn(
        &self,
        request: proto::TxnRequest,
    ) -> Result<proto::TxnResponse, GrpcStatus> {
        if prost::Message::encoded_len(&request) > REQUEST_MAX {
            return Err(TOO_LARGE);
        }
        let serializable = txn::is_serializable(&request);
        let read = if serializable { Read::Local } else { self.inner.settings.read };
        let (store_txn, shape) = txn::translate(request)?;
        let response =
            self.inner.store.txn_with(store_txn, read).await.map_err(IntoStatus::into_status)?;
        shape.to_response(self.header(response.revision), response)
    }

    /// Ignores `physical`: the store's compaction has no phase in the background.
    pub(crate) async fn compact(
        &self,
        request: proto::CompactionRequest,
    ) -> Result<proto::HeaderResponse, GrpcStatus> {
        let revision = u64::try_from(request.revision).map_err(|_| COMPACTED)?;
        self.inner.store.compact(revision).await.map_err(IntoStatus::into_status)?;
        Ok(proto::HeaderResponse { header: self.current_header() })
    }
}

/// Transactions with more operations than this are large. Large calls run in a task of their own,
/// so that they do not block the other calls of the connection
/// ([`pontoon_grpc::unary_spawn_large`]).
const LARGE_TXN_OPS: usize = 16;

/// Whether a read may take long. A range may have many keys, which take time even to count.
pub(crate) fn range_is_large(request: &proto::RangeRequest) -> bool {
    !request.range_end.is_empty()
}

/// Whether the response to a delete may be large.
pub(crate) fn delete_is_large(request: &proto::DeleteRangeRequest) -> bool {
    request.prev_kv && !request.range_end.is_empty()
}

/// Whether a transaction may take long or have a large response.
pub(crate) fn txn_is_large(request: &proto::TxnRequest) -> bool {
    let ops = request.success.iter().chain(&request.failure);
    request.success.len() + request.failure.len() > LARGE_TXN_OPS
        || ops.filter_map(|op| op.request.as_ref()).any(|op| match op {
            RequestUnion::Range(range) => range_is_large(range),
            RequestUnion::DeleteRange(delete) => delete_is_large(delete),
            // It may have many operations of its own.
            RequestUnion::Txn(_) => true,
            RequestUnion::Put(_) => false,
        })
}

/// The reads for the visible parts of a range: one or two.
fn store_ranges(
    parts: [Option<KeyRange>; 2],
    options: &RangeOptions,
    revision: u64,
) -> (Range, Option<Range>) {
    let in_two_parts = parts.iter().all(Option::is_some);
    let template = options.store_range(revision, in_two_parts);
    let with_keys = |KeyRange { key, end }, template| Range { key, end, ..template };
    match parts {
        [Some(first), Some(second)] => {
            (with_keys(first, template.clone()), Some(with_keys(second, template)))
        }
        // If all keys are internal, an empty range is read: the response still has a revision.
        [first, second] => {
            (with_keys(first.or(second).unwrap_or_else(KeyRange::empty), template), None)
        }
    }
}

/// Reads both visible parts of a range, at the same revision.
async fn read_both(
    store: &Store,
    [first, second]: [Range; 2],
    read: Read,
) -> Result<RangeResponse, ReadError> {
    for attempt in 1.. {
        let mut response = store.range_within(first.clone(), read, RESPONSE_MAX).await?;
        let wants_newest = first.revision == 0;
        let revision = if wants_newest { response.revision } else { first.revision };
        // In key order, what the first part has returned counts towards the limit. In another
        // order, all results may be from the second part.
        let is_in_key_order = first.order.is_none();
        let returned = if is_in_key_order { response.kvs.len() as u64 } else { 0 };
        let limit = first.limit.saturating_sub(returned);
        // Once the limit is reached, the second part only adds to the count, which covers all keys.
        // The store would take a limit of 0 as no limit.
        let has_reached_limit = first.limit > 0 && limit == 0;
        let count_only = first.count_only || has_reached_limit;
        let second = Range { limit, count_only, ..second.clone() }.at(revision);
        // A local read suffices: this member has already applied the revision of the first read.
        match store.range_within(second, Read::Local, RESPONSE_MAX).await {
            Ok(second_response) => {
                response.count += second_response.count;
                response.kvs.extend(second_response.kvs);
                return Ok(response);
            }
            // The revision was compacted after the first read. Both are read again, at a newer one.
            Err(ReadError::Compacted { .. }) if wants_newest && attempt < READ_ATTEMPTS => {}
            Err(error) => return Err(error),
        }
    }
    unreachable!("the last attempt returns")
}

/// Validates a put and translates it to the store's.
fn translate_put(request: proto::PutRequest) -> Result<Put, GrpcStatus> {
    if request.key.is_empty() {
        return Err(EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(LEASE_PROVIDED);
    }
    if is_internal_key(&request.key) {
        return Err(PERMISSION_DENIED);
    }
    if request.key.len() + request.value.len() > REQUEST_MAX {
        return Err(TOO_LARGE);
    }
    Ok(Put {
        key: copy_bytes(&request.key),
        value: copy_bytes(&request.value),
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    })
}

/// Translates a delete to the store's: one operation for each visible part of the range.
fn translate_delete(request: proto::DeleteRangeRequest) -> [Option<Op>; 2] {
    let prev_kv = request.prev_kv;
    let range = KeyRange::new(copy_bytes(&request.key), copy_bytes(&request.range_end));
    range.visible_parts().map(|part| {
        part.map(|KeyRange { key, end }| Op::DeleteRange(DeleteRange { key, end, prev_kv }))
    })
}

/// Copies bytes of a request. Otherwise, stored keys and values would keep the whole receive buffer
/// in memory.
pub(crate) fn copy_bytes(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Converts a key-value pair to etcd's message.
pub(crate) fn key_value(kv: &pontoon_store::KeyValue) -> proto::KeyValue {
    proto::KeyValue { value: kv.value.clone(), ..key_without_value(kv) }
}

/// Like [`key_value`], but without the value.
fn key_without_value(kv: &pontoon_store::KeyValue) -> proto::KeyValue {
    proto::KeyValue {
        key: kv.key.clone(),
        value: Bytes::new(),
        create_revision: to_i64(kv.create_revision),
        mod_revision: to_i64(kv.mod_revision),
        version: to_i64(kv.version),
        lease: kv.lease,
    }
}
