//! The rules that choose a service's backend: round robin, or session affinity.

use super::batch::{MapValues, NftBatch};
use super::element::{Data, ElementField, numgen_key, target};
use super::part::SessionAffinity;
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef, TARGET};
use pontoon_ip_family::octets;
use std::net::SocketAddr;

/// Writes the last rules of a service's chain: DNAT to one of the backends. Without backends it
/// writes none, and the packet continues.
pub(super) fn write_balance(
    batch: &mut NftBatch,
    chain: &str,
    backends: &[SocketAddr],
    affinity: Option<&SessionAffinity>,
) {
    let Some(first) = backends.first() else { return };
    match (backends, affinity) {
        (_, Some(affinity)) => write_affinity(batch, chain, backends, affinity),
        ([_], None) => {}
        (backends, None) if backends.iter().all(|backend| backend.port() == 0) => {
            let addresses = backends.iter().map(|one| Data::Value(octets(one.ip())));
            let map = add_round_robin_map(batch, MapValues::Addresses, addresses);
            batch.add_rule(chain, |rule| {
                rule.numgen_inc(backends.len() as u32, KEY)
                    .lookup(SetRef::Anonymous(map), KEY, TARGET)
                    .dnat_to_address(TARGET);
            });
        }
        (backends, None) => {
            let targets = backends.iter().map(|one| Data::Value(target(*one)));
            let map = add_round_robin_map(batch, MapValues::Targets, targets);
            batch.add_rule(chain, |rule| {
                rule.numgen_inc(backends.len() as u32, KEY)
                    .lookup(SetRef::Anonymous(map), KEY, TARGET)
                    .dnat_to(TARGET);
            });
        }
    }
    // A packet that is in the chain while a transaction replaces it still runs the old rules, but
    // finds their map empty. Without this rule, its connection would be refused.
    batch.add_rule(chain, |rule| {
        rule.dnat_to_backend(*first);
    });
}

/// Writes rules for session affinity. A client in a backend's set goes to that backend's chain;
/// others get the next backend. (One map from clients to backends would be shorter, but `nft list`
/// fails on a lookup whose key is the result of another.)
fn write_affinity(
    batch: &mut NftBatch,
    chain: &str,
    backends: &[SocketAddr],
    affinity: &SessionAffinity,
) {
    for backend in backends {
        let (clients, backend_chain) = (affinity.clients(*backend), affinity.chain(*backend));
        batch.add_rule(chain, |rule| {
            rule.address(PacketEnd::Source, KEY)
                .if_member(SetRef::Named(&clients), KEY)
                .verdict(RuleVerdict::Goto(&backend_chain));
        });
    }
    let chains = backends.iter().map(|backend| Data::Goto(affinity.chain(*backend)));
    let map = add_round_robin_map(batch, MapValues::Verdicts, chains);
    batch.add_rule(chain, |rule| {
        rule.numgen_inc(backends.len() as u32, KEY).vmap(SetRef::Anonymous(map), KEY);
    });
}

/// Writes a backend's chain, which adds the client to the backend's set.
pub(super) fn write_backend(
    batch: &mut NftBatch,
    chain: &str,
    backend: SocketAddr,
    affinity: &SessionAffinity,
) {
    batch.add_rule(chain, |rule| {
        rule.address(PacketEnd::Source, KEY)
            .add_to_set(&affinity.clients(backend), affinity.seconds)
            .dnat_to_backend(backend);
    });
}

/// Adds a map from the numbers of `numgen` to backends; returns its id.
fn add_round_robin_map(
    batch: &mut NftBatch,
    values: MapValues,
    backends: impl Iterator<Item = Data>,
) -> u32 {
    let elements: Vec<_> =
        (0..).zip(backends).map(|(position, data)| (numgen_key(position), data)).collect();
    batch.add_anonymous(&[ElementField::Integer], values, &elements)
}
