//! The routes of Gateways as rows of the summary of hosts.

use std::collections::BTreeSet;

use pontoon_cache::{Cache, Key};
use pontoon_model::conditions::ConditionExt;
use pontoon_routes::gateway::objects::{BackendKey, Match, MethodMatch};
use pontoon_routes::gateway::{CONTROLLER, Served};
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
    /// `None` if the rule has no backend that it may use.
    pub(super) backend: Option<BackendKey>,
    /// Those of the whole route.
    pub(super) problems: Vec<String>,
}

/// The rows of all routes on the hosts that admit them.
pub(super) fn rows(cache: &Cache) -> BTreeSet<Row> {
    let (mut rows, mut owners) = (BTreeSet::new(), std::collections::BTreeMap::new());
    for (key, route) in all_keys(cache).filter_map(|key| Some((key, served(cache, key)?))) {
        let ((namespace, name), problems) = (route.key(), problems(cache, key));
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
                problems: problems.clone(),
            }));
        }
    }
    rows
}

/// What the status of a route says is wrong.
fn problems(cache: &Cache, key: &Key) -> Vec<String> {
    let route = cache.entry(key).and_then(|entry| entry.object.value().ok()).unwrap_or_default();
    let parents = route["status"]["parents"].as_array().into_iter().flatten();
    let own = parents.filter(|parent| parent["controllerName"] == CONTROLLER);
    let conditions = own.filter_map(|parent| parent["conditions"].as_array()).flatten();
    let faults =
        conditions.filter(|condition| condition.is_true() == condition.is("PartiallyInvalid"));
    faults.filter_map(|one| one["message"].as_str()).map(str::to_owned).collect()
}

fn targets(route: &Served) -> impl Iterator<Item = (String, Option<BackendKey>)> {
    route.rules.iter().flat_map(|rule| {
        let paths =
            rule.matches.iter().map(path).chain(rule.matches.is_empty().then(|| "/".into()));
        paths.flat_map(|path| {
            let named = rule.backend_refs.iter().map(|one| {
                one.reference.backend(&route.namespace).filter(|key| route.backends.contains(key))
            });
            let named = named.chain(rule.backend_refs.is_empty().then_some(None));
            named.map(move |key| (path.clone(), key))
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
