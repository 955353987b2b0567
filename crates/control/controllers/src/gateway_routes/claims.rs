//! The hosts that Gateways and routes have, and the oldest claim to each.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, GatewayObject, Key, gateway_kind};
use pontoon_model::names::ANNOTATION_SHARE_HOSTS;
use pontoon_model::object::Meta;
use pontoon_routes::claim::{Claim, named_since};
use pontoon_routes::gateway::{Point, Served};

use super::gateway::OwnGateway;
use super::route::parents;

/// A Gateway or a route as nodes get it, but for its rules; `None` if it has no host.
pub(super) fn without_rules(cache: &Cache, key: &Key) -> Option<Served> {
    let entry = cache.entry(key)?;
    let points: BTreeSet<Point> = match entry.gateway()? {
        GatewayObject::Gateway(_) => OwnGateway::of(cache, key)?.points().collect(),
        _ => {
            let placed = parents(cache, key).into_iter().filter(|parent| parent.is_placed);
            placed.flat_map(|parent| parent.points).flatten().map(|(_, point)| point).collect()
        }
    };
    let meta = entry.meta();
    let served = Served {
        kind: gateway_kind(key)?,
        namespace: key.namespace().to_owned(),
        name: key.name.clone(),
        uid: meta.uid.clone(),
        created: meta.creation_timestamp.unwrap_or_default(),
        shares: meta.annotations.get(ANNOTATION_SHARE_HOSTS).cloned().unwrap_or_default(),
        points: points.into_iter().collect(),
        rules: Vec::new(),
        backends: BTreeSet::new(),
    };
    (!served.points.is_empty()).then_some(served)
}

/// The oldest claim of a listener or a route to a host at an address.
pub(crate) fn oldest_claim(cache: &Cache, host: &str, address: Option<IpAddr>) -> Option<Claim> {
    let named = cache.related_entries(&Relation::Host(host.to_owned()));
    let named = named.filter(|(_, entry)| entry.gateway().is_some()).map(|(key, entry)| {
        let meta = entry.meta();
        (named_since(meta.creation_timestamp, Some(&meta.annotations), host), &meta.uid, key)
    });
    let mut named = Vec::from_iter(named);
    named.sort_unstable();
    // No claim is older than its name, so the first few decide.
    let mut oldest: Option<Claim> = None;
    for (since, uid, key) in named {
        if oldest.as_ref().is_some_and(|oldest| (oldest.since, &oldest.uid) < (since, uid)) {
            break;
        }
        let claim = without_rules(cache, key).and_then(|served| served.claim(host, address));
        oldest = oldest.into_iter().chain(claim).min();
    }
    oldest
}

/// Whether an older claim has a host at the addresses of all these parents of a route.
pub(super) fn is_outranked(cache: &Cache, route: &Meta, host: &str, parents: &[Key]) -> bool {
    let age = (named_since(route.creation_timestamp, Some(&route.annotations), host), &route.uid);
    let gateways = parents.iter().filter_map(|key| OwnGateway::of(cache, key));
    let addresses = BTreeSet::from_iter(gateways.map(|gateway| gateway.address()));
    addresses.into_iter().all(|address| {
        oldest_claim(cache, host, address).is_some_and(|oldest| (oldest.since, &oldest.uid) < age)
    })
}
