//! The routes of Gateways as rows of the summary of hosts.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_routes::gateway::Served;
use pontoon_routes::gateway::objects::{BackendKey, Match, MethodMatch};
use pontoon_routes::table::{ANY_HOST, host_key};

use super::served::owner_of;
use crate::gateway_routes::{all_keys, served};

/// A path of a route on a host, with one of its backends.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    /// `*` for all, and with `@ADDRESS` at a Gateway's own address.
    pub(super) host: String,
    pub(super) path: String,
    /// As `NAMESPACE/KIND/NAME`.
    pub(super) source: String,
    pub(super) backend: BackendKey,
}

/// The rows of all routes on the hosts that admit them.
pub(super) fn rows(cache: &Cache) -> BTreeSet<Row> {
    let (mut rows, mut owners) = (BTreeSet::new(), std::collections::BTreeMap::new());
    for route in all_keys(cache).filter_map(|key| served(cache, key)) {
        let (namespace, name) = route.key();
        let admitted = route.points.iter().filter(|point| {
            let owner = owners.entry((point.host.clone(), point.address));
            let owner = owner.or_insert_with(|| owner_of(cache, &point.host, point.address));
            point.host == ANY_HOST || point.is_admitted(&namespace, owner.as_ref())
        });
        let hosts = BTreeSet::from_iter(admitted.map(|point| {
            host_key(if point.host == ANY_HOST { "*" } else { &point.host }, point.address)
        }));
        for host in hosts {
            rows.extend(targets(&route).map(|(path, backend)| Row {
                host: host.to_string(),
                path,
                source: format!("{namespace}/{name}"),
                backend,
            }));
        }
    }
    rows
}

fn targets(route: &Served) -> impl Iterator<Item = (String, BackendKey)> {
    route.rules.iter().flat_map(|rule| {
        let paths =
            rule.matches.iter().map(path).chain(rule.matches.is_empty().then(|| "/".into()));
        paths.flat_map(|path| {
            let named = rule.backend_refs.iter();
            let named = named.filter_map(|one| one.reference.backend(&route.namespace));
            named.filter(|key| route.backends.contains(key)).map(move |key| (path.clone(), key))
        })
    })
}

fn path(one: &Match) -> String {
    match (&one.method, &one.path) {
        (Some(MethodMatch::Grpc { service, method, .. }), _) => format!("/{service}/{method}"),
        (_, Some(path)) => path.value.clone(),
        (_, None) => "/".to_owned(),
    }
}
