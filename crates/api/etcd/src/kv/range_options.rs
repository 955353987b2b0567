//! The options of range requests: limit, sort order, and filters by revision.

use std::sync::Arc;

use pontoon_grpc::GrpcStatus;
use pontoon_store::{KeyValue, Order, OrderBy, Range, RangeResponse, Revisions};

use super::{key_value, key_without_value};
use crate::limits::MESSAGES;
use crate::proto::{self, ResponseHeader, SortOrder, SortTarget};
use crate::server::to_i64;
use crate::status::{EMPTY_KEY, INVALID_SORT};

/// The options of a range request.
#[derive(Clone, Debug)]
pub(super) struct RangeOptions {
    /// 0 means no limit.
    limit: u64,
    /// `None` sorts by key, ascending, which is the store's order.
    sort: Option<(SortTarget, SortOrder)>,
    /// Only keys whose last write has one of these revisions are returned.
    modified: Revisions,
    /// Only keys that were created at one of these revisions are returned.
    created: Revisions,
    /// Whether to sort before applying the limit, and not after it. As in etcd, the limit comes
    /// first if the request has neither an order nor a filter by revision. A sort target without an
    /// order then only sorts the keys within the limit.
    sorts_before_limit: bool,
    keys_only: bool,
    count_only: bool,
}

impl RangeOptions {
    /// Validates a request and returns its options.
    pub(super) fn parse(request: &proto::RangeRequest) -> Result<RangeOptions, GrpcStatus> {
        if request.key.is_empty() {
            return Err(EMPTY_KEY);
        }
        let order = SortOrder::try_from(request.sort_order).map_err(|_| INVALID_SORT)?;
        let target = SortTarget::try_from(request.sort_target).map_err(|_| INVALID_SORT)?;
        let revision_filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let has_revision_filter = revision_filters != [0; 4];
        Ok(RangeOptions {
            limit: u64::try_from(request.limit).unwrap_or(0),
            sort: match (target, order) {
                (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
                (target, SortOrder::None) => Some((target, SortOrder::Ascend)),
                sort => Some(sort),
            },
            modified: revisions(request.min_mod_revision, request.max_mod_revision),
            created: revisions(request.min_create_revision, request.max_create_revision),
            sorts_before_limit: has_revision_filter
                || order != SortOrder::None
                || request.limit <= 0,
            keys_only: request.keys_only,
            count_only: request.count_only,
        })
    }

    /// The store's read at `revision`, without the key range. `in_two_parts` tells whether the
    /// range is read in two parts, around the internal keys. [`RangeOptions::to_response`] then
    /// merges and sorts the two results, so sorting by value needs the values even for `keys_only`.
    /// The values then count towards the maximum response size.
    pub(super) fn store_range(&self, revision: u64, in_two_parts: bool) -> Range {
        // One more than the limit, to find out whether there are more.
        let limit = if self.limit == 0 { 0 } else { self.limit + 1 };
        let order = self.sort.filter(|_| self.sorts_before_limit).map(order);
        let sorts_by_value = matches!(self.sort, Some((SortTarget::Value, _)));
        let store_sorts = order.is_some() && !in_two_parts;
        Range {
            revision,
            limit,
            count_only: self.count_only,
            keys_only: self.keys_only && (store_sorts || !sorts_by_value),
            order,
            modified: self.modified,
            created: self.created,
            ..Range::default()
        }
    }

    /// Converts the store's response; an error if it is too large.
    pub(super) fn to_response(
        &self,
        header: Option<ResponseHeader>,
        response: RangeResponse,
    ) -> Result<proto::RangeResponse, GrpcStatus> {
        let mut kvs = response.kvs;
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        if !self.sorts_before_limit && limit > 0 {
            // In a transaction, each of two parts was read up to the limit, so together they may
            // exceed it. One more key than the limit stays, which shows that there are more.
            kvs.truncate(limit.saturating_add(1));
        }
        if let Some((target, order)) = self.sort {
            sort(&mut kvs, target, order);
        }
        let more = limit > 0 && kvs.len() > limit;
        if more {
            kvs.truncate(limit);
        }
        let omitted_bytes = |kv: &KeyValue| if self.keys_only { kv.value.len() } else { 0 };
        MESSAGES.check_response_size(kvs.iter().map(|kv| kv.weight() - omitted_bytes(kv)).sum())?;
        let convert = |kv: &Arc<KeyValue>| match self.keys_only {
            true => key_without_value(kv),
            false => key_value(kv),
        };
        let kvs = kvs.iter().map(convert).collect();
        Ok(proto::RangeResponse { header, kvs, more, count: to_i64(response.count) })
    }
}

/// Converts inclusive bounds. 0 means no bound, as in etcd; negative ones are below every revision.
fn revisions(least: i64, most: i64) -> Revisions {
    let bound = |revision| u64::try_from(revision).unwrap_or(0);
    Revisions { least: bound(least), most: if most == 0 { u64::MAX } else { bound(most) } }
}

/// Converts a sort order to the store's.
fn order((target, order): (SortTarget, SortOrder)) -> Order {
    let by = match target {
        SortTarget::Key => OrderBy::Key,
        SortTarget::Version => OrderBy::Version,
        SortTarget::Create => OrderBy::Create,
        SortTarget::Mod => OrderBy::Mod,
        SortTarget::Value => OrderBy::Value,
    };
    Order { by, descending: order == SortOrder::Descend }
}

/// Sorts results that the store has not sorted: those of two parts, or of a limit applied first.
/// Ties keep their order, even if descending. Results that the store has already sorted by value
/// stay unchanged if they have no values, as they are all ties.
fn sort(kvs: &mut [Arc<KeyValue>], target: SortTarget, order: SortOrder) {
    kvs.sort_by(|a, b| {
        let ascending = match target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if order == SortOrder::Descend { ascending.reverse() } else { ascending }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_grpc::Code;

    #[test]
    fn the_maximum_response_size_is_checked_after_the_limit() {
        let kv = Arc::new(KeyValue {
            key: "key".into(),
            value: vec![1; 1 << 20].into(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: 0,
        });
        let respond = |request: proto::RangeRequest| {
            let response =
                RangeResponse { kvs: vec![Arc::clone(&kv); 300], ..RangeResponse::default() };
            let request = proto::RangeRequest { key: "key".into(), ..request };
            RangeOptions::parse(&request)?.to_response(None, response)
        };
        let all = proto::RangeRequest::default();
        assert_eq!(respond(all.clone()).unwrap_err().code, Code::ResourceExhausted);
        let sorted = proto::RangeRequest {
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Mod.into(),
            ..all.clone()
        };
        assert!(respond(sorted.clone()).is_err());
        let first = proto::RangeRequest { limit: 1, ..sorted };
        assert_eq!(respond(first).expect("a single value is small enough").kvs.len(), 1);
        let keys = proto::RangeRequest { keys_only: true, ..all };
        assert_eq!(respond(keys).expect("keys are small enough").kvs.len(), 300);
    }

    #[test]
    fn keys_only_reads_values_only_to_sort_them_here() {
        let by_value = |limit, sort_order: SortOrder| {
            let (keys_only, sort_target) = (true, SortTarget::Value.into());
            let request = proto::RangeRequest {
                key: "key".into(),
                limit,
                sort_order: sort_order.into(),
                sort_target,
                keys_only,
                ..proto::RangeRequest::default()
            };
            RangeOptions::parse(&request).unwrap()
        };
        let newest = 0;
        let (in_one_part, in_two_parts) = (false, true);
        for (limit, order) in
            [(0, SortOrder::None), (0, SortOrder::Ascend), (5, SortOrder::Descend)]
        {
            let options = by_value(limit, order);
            assert!(options.store_range(newest, in_one_part).keys_only);
            assert!(!options.store_range(newest, in_two_parts).keys_only);
        }
        // With a limit but no order, the limit is applied first, and the sorting happens here.
        let limited = by_value(5, SortOrder::None);
        assert!(!limited.store_range(newest, in_one_part).keys_only);
    }
}
