//! Applies the entry points of a Traefik service to the labels of its namespace.
//!
//! Users remove Traefik once the proxy reads their labels, so the namespace keeps a record of what
//! each Traefik service applied.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key, config_use};
use pontoon_model::ingress_label::{Scheme, quoted};
use pontoon_model::resource::{CONFIG_MAPS, INGRESSES, NAMESPACES};
use serde_json::json;

use super::Labels;
use super::neighbours::is_of_docker;
use super::traefik::DOKPLOY_REDIRECT;
use super::traefik::middleware::{is_false, list};
use super::workload::previewed_stack;
use crate::entry_points::{EntryPoints, StaticOptions};
use crate::existing_sites;
use crate::ingress::handover::traefik_container;
use crate::plan::{PatchedPart, PlanAction};

/// On a namespace: a [`Record`] as JSON.
const ANNOTATION: &str = "pontoon.io/traefik-entry-points";
pub(super) const EXEMPT: &str = "these routes were live before an upgrade, so the middlewares and \
    TLS options of Traefik's entry points don't protect them; to apply those, rename the routers";
const ROUTERS: &str = "traefik.http.routers.";

/// By the name of the Traefik service.
type Record = BTreeMap<String, EntryPoints>;

fn record(namespace: &CachedObject) -> Record {
    let text = namespace.meta().annotations.get(ANNOTATION);
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Whether a change alters the record of a namespace.
pub(super) fn changes_record(change: &CacheChange) -> bool {
    let [old, new] = [&change.old, &change.new]
        .map(|state| state.as_ref().and_then(|entry| entry.meta().annotations.get(ANNOTATION)));
    old != new
}

/// Whoever pushes a branch chooses the services of its preview, so those don't count.
pub(super) fn is_traefik_service(workload: &CachedObject) -> bool {
    traefik_container(workload).is_some()
        && is_of_docker(workload)
        && previewed_stack(workload).is_none()
}

/// Reads the flags, variables and configs of a Traefik service. `None` while a config is missing.
fn configured(cache: &Cache, workload: &CachedObject) -> Option<EntryPoints> {
    let container = traefik_container(workload)?;
    let mut options = StaticOptions::default();
    for variable in container.env.iter().flatten() {
        options.add_variable(&variable.name, variable.value.as_deref().unwrap_or_default());
    }
    let flags = container.command.iter().chain(&container.args).flatten();
    options.add_flags(flags.map(String::as_str));

    let volumes = config_use::template(workload)?.spec.as_ref()?.volumes.iter().flatten();
    for source in volumes.filter_map(|volume| volume.config_map.as_ref()) {
        let key = Key::new(CONFIG_MAPS, workload.meta().namespace.as_deref(), &source.name);
        let config = cache.entry(&key)?.object.typed::<ConfigMap>().ok()?;
        for (_, text) in config.data.iter().flatten() {
            options.add_file(text);
        }
        for (_, bytes) in config.binary_data.iter().flatten() {
            options.add_file(&String::from_utf8_lossy(&bytes.0));
        }
    }
    Some(options.entry_points())
}

/// Updates the record if the workload is a Traefik service.
pub(super) fn remember(cache: &Cache, workload: &CachedObject) -> Option<PlanAction> {
    let found = is_traefik_service(workload).then(|| configured(cache, workload))??;
    let meta = workload.meta();
    let key = Key::new(NAMESPACES, None, meta.namespace.as_deref()?);
    let namespace = cache.entry(&key)?;
    let old = record(namespace);
    let mut new = old.clone();
    new.insert(meta.name.clone(), found);
    new.retain(|_, entry_points| !entry_points.is_empty());

    let text = (!new.is_empty()).then(|| json!(new).to_string());
    let version = namespace.meta().resource_version.to_string();
    let patch =
        json!({"metadata": {"resourceVersion": version, "annotations": {ANNOTATION: text}}});
    (new != old).then_some(PlanAction::Patch { key, sub: PatchedPart::Whole, patch })
}

/// Whether the workload's routes were live before an upgrade.
pub(super) fn is_exempt(cache: &Cache, workload: &CachedObject) -> bool {
    let ingresses = cache.dependents(&workload.meta().uid).filter(|(key, _)| key.is(INGRESSES));
    let live_since: Option<Timestamp> =
        ingresses.filter_map(|(_, entry)| entry.meta().creation_timestamp).min();
    existing_sites::is_exempt(cache, live_since)
}

/// The entry points of the Traefik services in a workload's namespace.
pub(super) fn of_workload(cache: &Cache, workload: &CachedObject) -> EntryPoints {
    let namespace = workload.meta().namespace.as_deref();
    let key = Key::new(NAMESPACES, None, namespace.unwrap_or_default());
    let mut all = EntryPoints::default();
    for entry_points in cache.entry(&key).into_iter().flat_map(|it| record(it).into_values()) {
        all.merge(entry_points);
    }
    all
}

/// The name under which labels can define a middleware of any provider, such as `auth@file`.
fn in_labels(name: &str) -> &str {
    if name == DOKPLOY_REDIRECT { name } else { name.split('@').next().unwrap_or(name) }
}

/// The label with an option of a router, whatever its case.
fn option<'l>(labels: &'l Labels, router: &str, name: &str) -> Option<(&'l String, &'l String)> {
    let wanted = format!("{ROUTERS}{router}.{name}");
    labels.iter().find(|(label, _)| label.eq_ignore_ascii_case(&wanted))
}

fn scheme_of(labels: &Labels, router: &str) -> Scheme {
    let has_tls = option(labels, router, "tls").is_some_and(|(_, value)| !is_false(value.trim()))
        || option(labels, router, "tls.certresolver").is_some();
    let named = option(labels, router, "entrypoints").map(|(_, names)| list(names));
    let schemes = named.into_iter().flatten().map(|name| match name {
        "web" | "http" => Scheme::Http,
        _ => Scheme::Https,
    });
    if has_tls { Scheme::Https } else { schemes.reduce(Scheme::and).unwrap_or(Scheme::Both) }
}

/// Gives each router the options of its entry points.
pub(super) fn apply(entry_points: &EntryPoints, mut labels: Labels) -> Labels {
    let router_of = |label: &String| {
        let (start, rest) = label.split_at_checked(ROUTERS.len())?;
        let (name, option) = rest.split_once('.')?;
        let is_rule = start.eq_ignore_ascii_case(ROUTERS) && option.eq_ignore_ascii_case("rule");
        is_rule.then(|| name.to_owned())
    };
    for router in Vec::from_iter(labels.keys().filter_map(router_of)) {
        let scheme = scheme_of(&labels, &router);
        let redirect = entry_points.redirects_to_https && scheme != Scheme::Https;
        let mut names = Vec::from_iter(redirect.then_some(DOKPLOY_REDIRECT));
        names.extend(entry_points.middlewares(scheme).into_iter().map(in_labels));
        if !names.is_empty() {
            let own = option(&labels, &router, "middlewares");
            let default = || format!("{ROUTERS}{router}.middlewares");
            let label = own.map_or_else(default, |(label, _)| label.clone());
            let own = own.map(|(_, own)| list(own)).unwrap_or_default();
            let value = [names, own].concat().join(",");
            labels.insert(label, value);
        }
        if let Some(name) = entry_points.tls_options.as_ref().filter(|_| scheme != Scheme::Http) {
            labels.insert(format!("{ROUTERS}{router}.tls.options"), name.clone());
        }
    }
    labels
}

/// Explains the routes that are closed by something that their own labels don't name. `labels` have
/// the definitions from other services.
pub(super) fn problems(entry_points: &EntryPoints, labels: &Labels) -> Vec<String> {
    let is_missing = |name: &&str| {
        let part = format!(".middlewares.{}.", in_labels(name));
        *name != DOKPLOY_REDIRECT && !labels.keys().any(|label| label.contains(&part))
    };
    let way_out = format!(
        "remove it from the Traefik service, or, if that's gone, remove the annotation \
         {ANNOTATION} from the namespace"
    );
    let missing = entry_points.middlewares(Scheme::Both).into_iter().filter(is_missing);
    let missing = missing.map(|name| {
        let name = quoted(in_labels(name));
        format!("Traefik's entry points need the middleware {name}; define it in labels, {way_out}")
    });
    let tls = entry_points.tls_options.iter().map(|name| {
        format!("Traefik's entry point has the unsupported tls.options {}; {way_out}", quoted(name))
    });
    missing.chain(tls).collect()
}
