//! The allocated cluster IPs, node ports, addresses in `Network`s and pod ranges of nodes. Each has
//! a key in the store, which is written in the same transaction as its object, so that no two get
//! the same one.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use ipnet::Ipv4Net;
use pontoon_model::names;
use pontoon_model::resource::{Admission, Resource};
use pontoon_model::status::Status;
use pontoon_store::{Compare, DeleteRange, KeyValue, Op, OpResponse, Put, Range, Read};
use serde_json::Value;
use uuid::Uuid;

use crate::clock;
use crate::error::read_error;
use crate::objects::Objects;

/// The key prefixes of allocations.
pub(crate) const PREFIX: &str = "/pontoon/reservations/";
const ADDRESS_PREFIX: &str = "/pontoon/reservations/service-address/";
const PORT_PREFIX: &str = "/pontoon/reservations/node-port/";
const NETWORK_PREFIX: &str = "/pontoon/reservations/network-address/";
const RANGE_PREFIX: &str = "/pontoon/reservations/pod-range/";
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
    /// For this protocol, such as `TCP`. `None` is all of them: before [`crate::DOCKER_PROTOCOL`],
    /// a Service gets a port for all protocols.
    NodePort(u16, Option<&'static str>),
    Member(Uuid, Ipv4Addr),
    PodRange(Ipv4Net),
}

impl Allocation {
    /// The key in the store.
    pub(crate) fn key(self) -> String {
        match self {
            Self::Address(address) => format!("{ADDRESS_PREFIX}{address}"),
            Self::NodePort(port, None) => format!("{PORT_PREFIX}{port}"),
            Self::NodePort(port, Some(protocol)) => format!("{PORT_PREFIX}{port}/{protocol}"),
            Self::Member(network, address) => format!("{NETWORK_PREFIX}{network}/{address}"),
            Self::PodRange(range) => format!("{RANGE_PREFIX}{range}"),
        }
    }

    /// The keys of which none may exist when this is allocated.
    pub(crate) fn conflicting_keys(self) -> Vec<Range> {
        let key = self.key();
        match self {
            Self::NodePort(port, Some(_)) => {
                vec![Range::key(Self::NodePort(port, None).key()), Range::key(key)]
            }
            // With those for one protocol: `0` follows `/`.
            Self::NodePort(_, None) => {
                vec![Range { end: Some(format!("{key}0").into()), ..Range::key(key) }]
            }
            Self::Address(_) | Self::Member(..) | Self::PodRange(_) => vec![Range::key(key)],
        }
    }
}

/// Reads which of these new allocations others have. [`taken`] evaluates the responses.
pub(crate) fn lookups(added: &BTreeSet<Allocation>) -> impl Iterator<Item = Op> {
    let lookup = |range: Range| Op::Range(Range { keys_only: true, ..range });
    added.iter().flat_map(|allocation| allocation.conflicting_keys()).map(lookup)
}

/// The first of these new allocations that another object has.
pub(crate) fn taken(added: &BTreeSet<Allocation>, responses: &[OpResponse]) -> Option<Allocation> {
    // One for each lookup.
    let copies = |allocation: &Allocation| vec![*allocation; allocation.conflicting_keys().len()];
    let mut lookups = added.iter().flat_map(copies).zip(responses);
    lookups.find(|(_, response)| has_keys(response)).map(|(allocation, _)| allocation)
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
        let absent = |range: Range| Compare { end: range.end, ..Compare::absent(range.key) };
        let conflicting = self.added.iter().flat_map(|allocation| allocation.conflicting_keys());
        conflicting.map(absent).chain(self.conditions.iter().cloned())
    }

    /// The write operations. The value of an allocation is the key of the object that has it.
    pub(crate) fn writes(&self, holder: &str) -> impl Iterator<Item = Op> {
        let put =
            move |allocation: &Allocation| Op::Put(Put::new(allocation.key(), holder.to_owned()));
        let delete = |allocation: &Allocation| Op::from(DeleteRange::key(allocation.key()));
        self.added.iter().map(put).chain(self.released.iter().map(delete))
    }
}

/// Whether [`Objects::allocate`] has anything to do for a new object.
pub(crate) fn may_allocate(resource: &Resource, object: &Value) -> bool {
    let always = [Admission::ServiceAllocation, Admission::PodRange, Admission::NetworkAllocation];
    always.into_iter().any(|admission| resource.admits(admission))
        || (resource.admits(Admission::Networks)
            && !object["metadata"]["annotations"][names::ANNOTATION_NETWORKS].is_null())
}

impl Objects {
    /// Allocates what a new or updated object lacks, and returns the changes to write. Most kinds
    /// have no allocations. `old` is the stored object that `new` replaces, if any; `read` says how
    /// others are read.
    pub(crate) async fn allocate(
        &self,
        resource: &'static Resource,
        name: &str,
        new: &mut Value,
        old: Option<&Value>,
        read: Read,
    ) -> Result<AllocationChanges, Status> {
        let mut changes = AllocationChanges::default();
        if resource.admits(Admission::ServiceAllocation) {
            changes = self.allocate_to_service(name, new, old).await?;
        }
        if resource.admits(Admission::PodRange) {
            let range =
                |node: &Value| -> BTreeSet<Allocation> { pod_range(node).into_iter().collect() };
            let old_range = old.map(range).unwrap_or_default();
            changes = AllocationChanges::between(&old_range, &range(new));
        }
        // A network keeps what it has got.
        if resource.admits(Admission::NetworkAllocation) && old.is_none() {
            changes = self.allocate_to_network(name, new, read).await?;
        }
        if resource.admits(Admission::Networks) {
            changes.extend(self.join_networks(resource, name, new, old, read).await?);
        }
        Ok(changes)
    }

    /// The keys of all allocations with this prefix.
    async fn allocated(&self, prefix: &str) -> Result<BTreeSet<Bytes>, Status> {
        let range = Range { keys_only: true, ..Range::prefix(prefix.to_owned()) };
        let response = self.store().range(range, Read::Local).await.map_err(|e| read_error(&e))?;
        Ok(response.kvs.iter().map(|kv| kv.key.clone()).collect())
    }

    /// The stored allocations that exclude this one.
    pub(crate) async fn conflicting_allocations(
        &self,
        allocation: Allocation,
        read: Read,
    ) -> Result<Vec<Arc<KeyValue>>, Status> {
        let mut stored = Vec::new();
        for range in allocation.conflicting_keys() {
            let response = self.store().range(range, read).await.map_err(|e| read_error(&e))?;
            stored.extend(response.kvs);
        }
        Ok(stored)
    }

    /// The first candidate that is not allocated, as far as this member knows. `allocation` makes
    /// the [`Allocation`] of a candidate, whose key begins with `prefix`.
    pub(crate) async fn first_free<T: Copy + Send>(
        &self,
        prefix: &str,
        candidates: impl Iterator<Item = T> + Clone + Send,
        allocation: impl Fn(T) -> Allocation + Send,
    ) -> Result<Option<T>, Status> {
        for candidate in candidates.clone().take(LOOKUPS) {
            if self.conflicting_allocations(allocation(candidate), Read::Local).await?.is_empty() {
                return Ok(Some(candidate));
            }
        }
        let allocated = self.allocated(prefix).await?;
        let is_free = |candidate: &T| {
            allocation(*candidate)
                .conflicting_keys()
                .iter()
                .all(|range| !allocated.contains(&range.key))
        };
        Ok(candidates.skip(LOOKUPS).find(is_free))
    }

    /// A free cluster IP, as far as this member knows.
    pub(crate) async fn free_address(&self) -> Result<Option<Ipv4Addr>, Status> {
        let candidates = address_candidates(&self.config().service_cidr, clock::random());
        self.first_free(ADDRESS_PREFIX, candidates, Allocation::Address).await
    }

    /// A free node port for this protocol, as far as this member knows, that is not in `used`
    /// either: those that the service has, or is about to get.
    pub(crate) async fn free_port(
        &self,
        protocol: Option<&'static str>,
        used: &BTreeSet<u16>,
    ) -> Result<Option<u16>, Status> {
        let (first, last) = self.config().node_ports;
        let count = u64::from(last.saturating_sub(first)) + 1;
        let start = clock::random() % count;
        // All ports of the range, beginning at a random one.
        let port = |i: u64| first + u16::try_from((start + i) % count).unwrap_or(0);
        let is_used = |port: &u16| {
            used.contains(port)
                || self.config().listeners.iter().any(|listener| listener.port == *port)
        };
        let candidates = (0..count).map(port).filter(|port| !is_used(port));
        self.first_free(PORT_PREFIX, candidates, |port| Allocation::NodePort(port, protocol)).await
    }
}

/// The order in which addresses are tried: all of the upper band, beginning at a random one, then
/// the lower band. A small range has no lower band.
fn address_candidates(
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
