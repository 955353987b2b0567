//! Answers queries from the custom records in the setting `dns-records`. Pure.
//!
//! A record replaces only the addresses of its name. Other types, such as the TXT and SOA records
//! that an ACME client checks, still come from the upstream servers.

use std::net::IpAddr;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use pontoon_model::settings::dns::Target;

use super::answer::{DnsOutcome, Rotation, add_addresses, recursive_reply_to};
use super::question::lower_case;
use super::records::absolute_name;
use super::request::question;
use super::zone::{ClusterZone, ZoneLookup};

/// The most ExternalName Services that one lookup follows. They can lead back to a record.
const EXTERNAL_NAMES_MAX: usize = 4;

/// Where a name leads.
enum Destination {
    Addresses(Vec<IpAddr>),
    /// To a name that only the upstream servers know.
    Outside(Name),
    Error(ResponseCode),
}

/// Answers `request`; `None` if its name has no custom record.
pub(super) fn answer(
    zone: &ClusterZone,
    request: &Message,
    rotation: &Rotation,
) -> Option<DnsOutcome> {
    let query = question(request).ok()?;
    let target = zone.custom_target(query.name())?;
    let mut reply = recursive_reply_to(request);
    reply.metadata.authoritative = true;
    Some(match query.query_type() {
        RecordType::A | RecordType::AAAA | RecordType::ANY => {
            complete(zone, reply, query, target, rotation)
        }
        // These would lead clients to the public addresses.
        RecordType::CNAME | RecordType::HTTPS | RecordType::SVCB => {
            DnsOutcome::Reply(Box::new(reply))
        }
        _ => DnsOutcome::ForwardExisting,
    })
}

/// Completes the answer for an ExternalName Service whose target has a custom record. Returns any
/// other outcome as it is.
pub(super) fn follow_cname(
    zone: &ClusterZone,
    request: &Message,
    outcome: DnsOutcome,
    rotation: &Rotation,
) -> DnsOutcome {
    let DnsOutcome::FollowCname { reply, target: name } = outcome else { return outcome };
    match zone.custom_target(&name).zip(request.queries.first()) {
        Some((target, asked)) => {
            complete(zone, *reply, &Query::query(name, asked.query_type()), target, rotation)
        }
        None => DnsOutcome::FollowCname { reply, target: name },
    }
}

/// Adds the addresses of `target` to the reply, under the name in `query`.
fn complete(
    zone: &ClusterZone,
    mut reply: Message,
    query: &Query,
    target: Target,
    rotation: &Rotation,
) -> DnsOutcome {
    match locate(zone, target) {
        Destination::Addresses(addresses) => {
            add_addresses(&mut reply, query, &addresses, rotation.next(&addresses, query));
        }
        Destination::Error(code) => reply.metadata.response_code = code,
        Destination::Outside(target) => {
            let owner = query.name().clone();
            return DnsOutcome::Rewrite { reply: Box::new(reply), owner, target };
        }
    }
    DnsOutcome::Reply(Box::new(reply))
}

fn locate(zone: &ClusterZone, mut target: Target) -> Destination {
    for _ in 0..=EXTERNAL_NAMES_MAX {
        let name = match target {
            Target::Addresses(addresses) => return Destination::Addresses(addresses),
            Target::Proxy if zone.proxies().is_empty() => break,
            Target::Proxy => return Destination::Addresses(zone.proxies().to_vec()),
            Target::Name(name) => absolute_name(&name),
            Target::Upstream => None,
        };
        let Some(name) = name else { return Destination::Error(ResponseCode::NXDomain) };
        let entry = match zone.find(&name) {
            ZoneLookup::Name(entry) => entry,
            ZoneLookup::Pod(address) => return Destination::Addresses(vec![address]),
            ZoneLookup::NotInZone => return Destination::Outside(name),
            ZoneLookup::NxDomain => return Destination::Error(ResponseCode::NXDomain),
            ZoneLookup::NoData | ZoneLookup::Address(_) => {
                return Destination::Addresses(Vec::new());
            }
        };
        let Some(alias) = &entry.alias else {
            return Destination::Addresses(entry.addresses.clone());
        };
        let Some(text) = lower_case(alias) else { return Destination::Outside(alias.clone()) };
        target = zone.custom_target(alias).unwrap_or(Target::Name(text));
    }
    Destination::Error(ResponseCode::ServFail)
}
