//! The allocated cluster IPs, node ports, addresses in `Network`s and pod ranges of nodes. Each has
//! a key in the store, which is written in the same transaction as its object, so that no two get
//! the same one.

pub(crate) mod allocator;
pub(crate) mod external_ips;
pub(crate) mod families;
pub(crate) mod networks;
pub(crate) mod ranges;
pub(crate) mod service;
mod widening;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use ipnet::Ipv4Net;
use pontoon_model::names;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::status::Status;
use pontoon_store::{Compare, DeleteRange, KeyValue, Op, OpResponse, Put, Range, Read};
use serde_json::Value;
use uuid::Uuid;

use crate::error::read_error;
use crate::storage::Storage;

/// The key prefixes of allocations.
pub(crate) const PREFIX: &str = "/pontoon/reservations/";
pub(crate) const ADDRESS_PREFIX: &str = "/pontoon/reservations/service-address/";
pub(crate) const PORT_PREFIX: &str = "/pontoon/reservations/node-port/";
const NETWORK_PREFIX: &str = "/pontoon/reservations/network-address/";
/// That of the nodes' pod ranges.
pub const POD_RANGES_PREFIX: &str = "/pontoon/reservations/pod-range/";
/// How many candidates are looked up one by one before all allocations are listed, which is slow if
/// there are many.
const LOOKUPS: usize = 8;
/// How many of the lowest addresses are allocated last, as in Kubernetes: they stay free for
/// services that ask for a certain address.
const LOWER_BAND: u32 = 256;

/// A cluster IP, a node port, an address in the `Network` with this uid, or a node's pod range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Allocation {
    Address(Ipv4Addr),
    /// For this protocol, such as `TCP`.
    NodePort(u16, &'static str),
    Member(Uuid, Ipv4Addr),
    PodRange(Ipv4Net),
}

impl Allocation {
    /// The key in the store.
    pub(crate) fn key(self) -> String {
        match self {
            Self::Address(address) => format!("{ADDRESS_PREFIX}{address}"),
            Self::NodePort(port, protocol) => format!("{PORT_PREFIX}{port}/{protocol}"),
            Self::Member(network, address) => format!("{NETWORK_PREFIX}{network}/{address}"),
            Self::PodRange(range) => format!("{POD_RANGES_PREFIX}{range}"),
        }
    }
}

/// Reads which of these new allocations others have. [`taken`] evaluates the responses.
pub(crate) fn lookups(added: &BTreeSet<Allocation>) -> impl Iterator<Item = Op> {
    added.iter().map(|new| Op::Range(Range { keys_only: true, ..Range::key(new.key()) }))
}

/// The first of these new allocations that another object has.
pub(crate) fn taken(added: &BTreeSet<Allocation>, responses: &[OpResponse]) -> Option<Allocation> {
    let mut lookups = added.iter().zip(responses);
    lookups.find(|(_, response)| has_keys(response)).map(|(allocation, _)| *allocation)
}

/// Whether a range was read that has keys.
pub(crate) fn has_keys(response: &OpResponse) -> bool {
    matches!(response, OpResponse::Range(range) if !range.kvs.is_empty())
}

/// The pod range of a node, if it has one. A controller chooses it from its cache, which may lack
/// the last writes of a former leader.
pub(crate) fn pod_range(node: &Value) -> Option<Allocation> {
    node["spec"]["podCIDR"].as_str()?.parse().ok().map(Allocation::PodRange)
}

/// The key prefix of the addresses in the `Network` with this uid.
pub(crate) fn members_prefix(network: &str) -> String {
    format!("{NETWORK_PREFIX}{network}/")
}

/// The allocations that a write adds and releases.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllocationChanges {
    pub(crate) added: BTreeSet<Allocation>,
    pub(crate) released: BTreeSet<Allocation>,
    /// Further conditions: what the allocations depend on has not changed.
    pub(crate) conditions: Vec<Compare>,
}

impl AllocationChanges {
    /// The changes between two sets of allocations.
    pub(crate) fn between(old: &BTreeSet<Allocation>, new: &BTreeSet<Allocation>) -> Self {
        Self {
            added: new.difference(old).copied().collect(),
            released: old.difference(new).copied().collect(),
            conditions: Vec::new(),
        }
    }

    /// Adds other changes of the same object.
    pub(crate) fn extend(&mut self, other: Self) {
        self.added.extend(other.added);
        self.released.extend(other.released);
        self.conditions.extend(other.conditions);
    }

    /// The conditions of the transaction: above all, nobody else has the new allocations.
    pub(crate) fn compares(&self) -> impl Iterator<Item = Compare> {
        let absent = self.added.iter().map(|allocation| Compare::absent(allocation.key()));
        absent.chain(self.conditions.iter().cloned())
    }

    /// The write operations. The value of an allocation is the key of the object that has it.
    pub(crate) fn writes(&self, holder: &str) -> impl Iterator<Item = Op> {
        let put =
            move |allocation: &Allocation| Op::Put(Put::new(allocation.key(), holder.to_owned()));
        let delete = |allocation: &Allocation| Op::from(DeleteRange::key(allocation.key()));
        self.added.iter().map(put).chain(self.released.iter().map(delete))
    }
}

/// The annotations that have the cluster's settings.
pub(crate) async fn settings(storage: &Storage) -> Result<BTreeMap<String, String>, Status> {
    match storage.load(NAMESPACES, None, names::NAMESPACE_SYSTEM, Read::Linearizable).await {
        Err(status) if status.is_not_found() => Ok(BTreeMap::new()),
        system => Ok(system?.meta.annotations.clone()),
    }
}

/// The keys of all allocations with this prefix.
async fn allocated(storage: &Storage, prefix: &str) -> Result<BTreeSet<Bytes>, Status> {
    let range = Range { keys_only: true, ..Range::prefix(prefix.to_owned()) };
    let response = storage.store().range(range, Read::Local).await.map_err(|e| read_error(&e))?;
    Ok(response.kvs.iter().map(|kv| kv.key.clone()).collect())
}

/// The stored record of an allocation, if an object has it.
pub(crate) async fn stored_allocation(
    storage: &Storage,
    allocation: Allocation,
    read: Read,
) -> Result<Option<Arc<KeyValue>>, Status> {
    let response = storage.store().range(Range::key(allocation.key()), read).await;
    Ok(response.map_err(|e| read_error(&e))?.kvs.pop())
}

/// The first candidate that is not allocated, as far as this member knows. `allocation` makes
/// the [`Allocation`] of a candidate, whose key begins with `prefix`.
pub(crate) async fn first_free<T: Copy + Send>(
    storage: &Storage,
    prefix: &str,
    candidates: impl Iterator<Item = T> + Clone + Send,
    allocation: impl Fn(T) -> Allocation + Send,
) -> Result<Option<T>, Status> {
    for candidate in candidates.clone().take(LOOKUPS) {
        if stored_allocation(storage, allocation(candidate), Read::Local).await?.is_none() {
            return Ok(Some(candidate));
        }
    }
    let allocated = allocated(storage, prefix).await?;
    let is_free = |candidate: &T| !allocated.contains(allocation(*candidate).key().as_bytes());
    Ok(candidates.skip(LOOKUPS).find(is_free))
}

/// The order in which addresses are tried: all of the upper band, beginning at a random one, then
/// the lower band. A small range has no lower band.
pub(crate) fn address_candidates(
    range: &Ipv4Net,
    random: u64,
) -> impl Iterator<Item = Ipv4Addr> + Clone + use<> {
    // All other numbers are offsets from this.
    let network = u32::from(range.network());
    let broadcast = u32::from(range.broadcast()) - network;
    let dns_server = u32::from(names::DNS_ADDRESS) & 0xff;
    let api_server = 1;
    let reserved = [0, api_server, dns_server];
    let upper_start = if broadcast > 2 * LOWER_BAND { LOWER_BAND } else { 1 };
    let upper_size = u64::from(broadcast.saturating_sub(upper_start).max(1));
    let in_upper_band =
        move |i: u64| upper_start + u32::try_from((random + i) % upper_size).unwrap_or(0);
    let offsets = (0..upper_size).map(in_upper_band).chain(1..upper_start);
    offsets
        .filter(move |offset| *offset < broadcast && !reserved.contains(offset))
        .map(move |offset| Ipv4Addr::from(network + offset))
}

/// The protocol of one of a service's ports.
pub(crate) fn protocol(port: &Value) -> &'static str {
    match port["protocol"].as_str() {
        Some("UDP") => "UDP",
        Some("SCTP") => "SCTP",
        _ => "TCP",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_are_all_unreserved_addresses_once() {
        let random = 77_777;
        for (range, size) in [("10.96.0.0/24", 256), ("10.96.0.0/22", 1024), ("10.0.0.0/29", 8)] {
            let range: Ipv4Net = range.parse().unwrap();
            let all: Vec<Ipv4Addr> = address_candidates(&range, random).collect();
            let distinct: BTreeSet<_> = all.iter().collect();
            assert_eq!(all.len(), distinct.len(), "{range}");
            assert!(all.iter().all(|a| range.contains(a) && *a != range.broadcast()));
            // Network, API server, broadcast and, if the range contains it, the DNS server.
            let reserved = if size > 10 { 4 } else { 3 };
            assert_eq!(all.len(), size - reserved, "{range}");
        }
    }
}
