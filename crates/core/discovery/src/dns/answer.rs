//! Answers queries from the zone. Pure, given the round-robin counters.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, PTR, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rand::Rng;
use rand::seq::SliceRandom;

use super::TTL_SECONDS;
use super::networks::{DnsClient, NetworkLookup, NetworkZones};
use super::records::{NameRecords, SrvRecord, absolute_name};
use super::request::{Unanswerable, question, reply_to, with_code};
use super::zone::{ClusterZone, ZoneLookup};

/// The size of the smallest answer: an address record whose name is compressed to a pointer.
const MIN_RECORD_BYTES: usize = 16;

/// What to do with a request.
#[derive(Debug)]
pub enum DnsOutcome {
    /// Send this reply.
    Reply(Box<Message>),
    /// Forward the query to the upstream servers.
    Forward,
    /// The same for a name with a custom record, which exists even if the servers deny it.
    ForwardExisting,
    /// Send this reply, which has a CNAME, after adding the addresses that the upstream servers
    /// have for its target.
    FollowCname { reply: Box<Message>, target: Name },
    /// Send this reply after adding the addresses that the upstream servers have for `target`,
    /// under the name `owner`.
    Rewrite { reply: Box<Message>, owner: Name, target: Name },
    /// Send no reply: the packet was itself a response.
    Ignore,
}

/// Round-robin counters for the order of addresses. Names with the same hash share one. Queries for
/// AAAA have their own, so that a client's pair of queries does not skip every second address.
pub struct Rotation {
    counters: [AtomicUsize; 512],
    hasher: BuildHasherDefault<DefaultHasher>,
}

impl Default for Rotation {
    fn default() -> Self {
        Self {
            counters: [const { AtomicUsize::new(0) }; 512],
            hasher: BuildHasherDefault::default(),
        }
    }
}

impl Rotation {
    /// The next value of the counter for the name with these addresses.
    pub(super) fn next(&self, addresses: &[IpAddr], query: &Query) -> usize {
        let slot = self.hasher.hash_one(addresses) % (self.counters.len() / 2) as u64;
        let is_ipv6 = query.query_type() == RecordType::AAAA;
        let slot = usize::try_from(slot).unwrap_or_default() * 2 + usize::from(is_ipv6);
        self.counters[slot].fetch_add(1, Ordering::Relaxed)
    }
}

/// Answers `request` from `zone`.
pub fn answer(zone: &ClusterZone, request: &Message, rotation: &Rotation) -> DnsOutcome {
    let query = match question(request) {
        Ok(query) => query,
        Err(Unanswerable::Ignore) => return DnsOutcome::Ignore,
        Err(Unanswerable::Refuse(reply)) => return DnsOutcome::Reply(reply),
    };
    let mut reply = recursive_reply_to(request);
    match zone.find(query.name()) {
        ZoneLookup::NotInZone => DnsOutcome::Forward,
        ZoneLookup::NxDomain => negative_reply(zone, reply, ResponseCode::NXDomain),
        ZoneLookup::NoData => answer_apex(zone, reply, query),
        ZoneLookup::Pod(address) => {
            let no_rotation = 0;
            add_addresses(&mut reply, query, &[address], no_rotation);
            finish(zone, reply)
        }
        ZoneLookup::Address(names) => {
            if asks_for(query, RecordType::PTR) {
                for name in names {
                    add_answer(&mut reply, query.name(), RData::PTR(PTR(Name::clone(name))));
                }
            }
            finish(zone, reply)
        }
        ZoneLookup::Name(entry) => answer_from_entry(zone, reply, query, entry, rotation),
    }
}

/// Answers `request` by the names in the client's networks. Several addresses are in random order,
/// as in Docker. Returns `None` if the networks do not have the name.
pub(super) fn answer_in_networks<R: Rng + ?Sized>(
    zone: &ClusterZone,
    networks: &NetworkZones,
    client: &DnsClient,
    request: &Message,
    random: &mut R,
) -> Option<DnsOutcome> {
    let query = question(request).ok()?;
    let mut reply = recursive_reply_to(request);
    match networks.find(client, query.name(), zone.domain())? {
        NetworkLookup::Addresses(mut addresses) => {
            addresses.shuffle(random);
            let no_rotation = 0;
            add_addresses(&mut reply, query, &addresses, no_rotation);
        }
        NetworkLookup::Name(name) => {
            if asks_for(query, RecordType::PTR) {
                add_answer(&mut reply, query.name(), RData::PTR(PTR(name)));
            }
        }
        NetworkLookup::NxDomain => {
            return Some(negative_reply(zone, reply, ResponseCode::NXDomain));
        }
        // The client asks again.
        NetworkLookup::Unknown => return Some(DnsOutcome::Reply(Box::new(failure(request)))),
    }
    Some(finish(zone, reply))
}

/// Answers `request` by the cluster's search domains, for a client whose `resolv.conf` does not
/// have them. Returns `None` if none of them has the name.
pub(super) fn answer_by_search(
    zone: &ClusterZone,
    client: &DnsClient,
    request: &Message,
    rotation: &Rotation,
) -> Option<DnsOutcome> {
    let query = question(request).ok().filter(|_| client.searches)?;
    let (namespace, domain) = (&client.namespace, zone.domain());
    let searches =
        [format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()];
    searches.iter().find_map(|search| {
        let name = query.name().clone().append_domain(&absolute_name(search)?).ok()?;
        let mut reply = recursive_reply_to(request);
        match zone.find(&name) {
            ZoneLookup::Name(entry) => Some(answer_from_entry(zone, reply, query, entry, rotation)),
            ZoneLookup::Pod(address) => {
                let no_rotation = 0;
                add_addresses(&mut reply, query, &[address], no_rotation);
                Some(finish(zone, reply))
            }
            _ => None,
        }
    })
}

/// The reply after the upstream servers did not answer.
pub(super) fn failure(request: &Message) -> Message {
    with_code(recursive_reply_to(request), ResponseCode::ServFail)
}

/// A reply with recursion available.
pub(super) fn recursive_reply_to(request: &Message) -> Message {
    let mut reply = reply_to(request);
    reply.metadata.recursion_available = true;
    reply
}

/// A reply with the SOA record instead of an answer.
fn negative_reply(zone: &ClusterZone, mut reply: Message, code: ResponseCode) -> DnsOutcome {
    reply.metadata.authoritative = true;
    reply.metadata.response_code = code;
    let soa = soa(zone);
    reply.add_authority(soa);
    DnsOutcome::Reply(Box::new(reply))
}

/// The reply, with the SOA record if it has no answer (NODATA).
fn finish(zone: &ClusterZone, mut reply: Message) -> DnsOutcome {
    if reply.answers.is_empty() {
        return negative_reply(zone, reply, ResponseCode::NoError);
    }
    reply.metadata.authoritative = true;
    DnsOutcome::Reply(Box::new(reply))
}

/// Answers a query for the domain itself or for a name that has only subdomains.
fn answer_apex(zone: &ClusterZone, mut reply: Message, query: &Query) -> DnsOutcome {
    if asks_for(query, RecordType::SOA) && zone.apex().eq_ignore_root(query.name()) {
        let soa = soa(zone);
        reply.add_answer(soa);
    }
    finish(zone, reply)
}

/// Answers a query for a name that has records.
fn answer_from_entry(
    zone: &ClusterZone,
    mut reply: Message,
    query: &Query,
    entry: &NameRecords,
    rotation: &Rotation,
) -> DnsOutcome {
    if let Some(target) = &entry.alias {
        add_answer(&mut reply, query.name(), RData::CNAME(CNAME(target.clone())));
        return follow_alias(zone, reply, query, target, rotation);
    }
    if asks_for(query, RecordType::A) || asks_for(query, RecordType::AAAA) {
        add_addresses(&mut reply, query, &entry.addresses, rotation.next(&entry.addresses, query));
    }
    if asks_for(query, RecordType::SRV) {
        add_ports(&mut reply, query, &entry.ports);
    }
    finish(zone, reply)
}

/// Follows a CNAME whose target is in the zone, but only once, so that loops end.
fn follow_alias(
    zone: &ClusterZone,
    mut reply: Message,
    query: &Query,
    target: &Name,
    rotation: &Rotation,
) -> DnsOutcome {
    if !matches!(query.query_type(), RecordType::A | RecordType::AAAA) {
        return finish(zone, reply);
    }
    match zone.find(target) {
        ZoneLookup::NotInZone => {
            reply.metadata.authoritative = true;
            DnsOutcome::FollowCname { reply: Box::new(reply), target: target.clone() }
        }
        ZoneLookup::Name(entry) => {
            let turn = rotation.next(&entry.addresses, query);
            let query = Query::query(target.clone(), query.query_type());
            add_addresses(&mut reply, &query, &entry.addresses, turn);
            finish(zone, reply)
        }
        _ => finish(zone, reply),
    }
}

/// Whether the query asks for records of this type.
fn asks_for(query: &Query, kind: RecordType) -> bool {
    query.query_type() == kind || query.query_type() == RecordType::ANY
}

fn add_answer(reply: &mut Message, name: &Name, data: RData) {
    reply.add_answer(Record::from_rdata(name.clone(), TTL_SECONDS, data));
}

/// Adds the addresses that the query asks for, rotated by `turn`.
pub(super) fn add_addresses(reply: &mut Message, query: &Query, addresses: &[IpAddr], turn: usize) {
    let records = addresses.iter().copied().map(address_record);
    let mut records: Vec<_> = records.filter(|data| asks_for(query, data.record_type())).collect();
    let first = turn.checked_rem(records.len()).unwrap_or_default();
    records.rotate_left(first);
    records.into_iter().for_each(|data| add_answer(reply, query.name(), data));
}

fn address_record(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    }
}

/// Adds the SRV records, and the addresses of their targets as additional records.
fn add_ports(reply: &mut Message, query: &Query, ports: &[SrvRecord]) {
    // With dual stack, a target has two addresses.
    let mut seen = HashSet::new();
    let distinct = Vec::from_iter(ports.iter().filter(|it| seen.insert((&it.target, it.number))));

    // All ports have the same weight, together about 100.
    let weight = 100_usize.checked_div(distinct.len()).and_then(|w| u16::try_from(w.max(1)).ok());
    for port in distinct {
        let (priority, weight) = (0, weight.unwrap_or(1));
        let data = SRV::new(priority, weight, port.number, port.target.clone());
        add_answer(reply, query.name(), RData::SRV(data));
    }

    let mut added = HashSet::new();
    for port in ports.iter().filter(|port| added.insert((&port.target, port.address.is_ipv4()))) {
        let data = address_record(port.address);
        reply.add_additional(Record::from_rdata(port.target.clone(), TTL_SECONDS, data));
    }
}

fn soa(zone: &ClusterZone) -> Record {
    let below = |label: &str| zone.apex().prepend_label(label).unwrap_or_else(|_| Name::root());
    // For secondary servers, which do not exist.
    let (serial, refresh, retry, expire) = (1, 7200, 1800, 86_400);
    let negative_ttl = TTL_SECONDS;
    let (server, mailbox) = (below("ns"), below("hostmaster"));
    let data = SOA::new(server, mailbox, serial, refresh, retry, expire, negative_ttl);
    Record::from_rdata(zone.apex().clone(), TTL_SECONDS, RData::SOA(data))
}

/// Encodes the reply in at most `limit` bytes: records that do not fit are left out, and the reply
/// is marked as truncated. `None` if even that cannot be encoded.
pub(super) fn encode(reply: &mut Message, limit: usize) -> Option<Vec<u8>> {
    let max_answers = limit / MIN_RECORD_BYTES + 1;
    if reply.answers.len() > max_answers {
        reply.answers.truncate(max_answers);
        reply.metadata.truncation = true;
    }
    let mut bytes = reply.to_vec().ok()?;
    if bytes.len() > limit && !reply.additionals.is_empty() {
        // Additional records are dropped first, without truncation.
        reply.additionals.clear();
        bytes = reply.to_vec().ok()?;
    }
    while bytes.len() > limit {
        if reply.answers.is_empty() && reply.authorities.is_empty() {
            return None;
        }
        reply.metadata.truncation = true;
        reply.authorities.clear();
        // As many as would fit if all answers had the same size, but at least one less than before.
        let keep = reply.answers.len() * limit / bytes.len();
        reply.answers.truncate(keep.min(reply.answers.len().saturating_sub(1)));
        bytes = reply.to_vec().ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests;
