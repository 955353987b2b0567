//! Gives the sites of a preview host names of its own, and keeps strangers away from them.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::Routes;
use pontoon_model::ingress_label::{LabelRoute, Scheme};
use pontoon_routes::ingress::own::names::{
    BASIC_AUTH, BASIC_AUTH_SECRET, REDIRECT, RESPONSE_HEADERS,
};
use pontoon_stack_types::previews::{Preview, SITE_USER, slug};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

const NO_INDEX: &str = "X-Robots-Tag: noindex";

/// The path, the service and the port of each route of a host.
type Targets<'t> = BTreeSet<(String, &'t str, u16)>;

/// Returns a variable with the URL of each service that has a site.
pub(super) fn rename(desired: &mut DesiredStack, preview: &Preview) -> Result<Vec<String>, String> {
    let (hosts, mut urls) = (new_hosts(&desired.services, preview), Vec::new());
    for service in &mut desired.services {
        let mut routes = service.spec.routes.to_vec();
        for route in &mut routes {
            route.host = hosts[&route.host].clone();
            if !preview.password.is_empty() {
                route.scheme = Scheme::Https;
            }
        }

        let Some(first) = routes.first() else { continue };
        let name = slug(&service.name).replace('-', "_").to_uppercase();
        urls.push(format!("PONTOON_URL_{name}={}://{}", schemes(first)[0], place(first)));

        let items = BTreeSet::from_iter(routes.iter().flat_map(label_items));
        service.spec.routes = Routes::parse(&Vec::from_iter(items).join(","))?;
        set_options(&mut service.spec.labels, &preview.password);
    }

    if urls.is_empty() {
        let advice = "previews don't publish ports, so give a service a hostname with `x-ports`";
        desired.notices.push(format!("the preview has no URL: {advice}"));
    }
    Ok(urls)
}

/// The new name of each host, after the service with its shortest path. Hosts with the same routes,
/// such as a domain and its `www`, become one.
fn new_hosts(services: &[DesiredService], preview: &Preview) -> BTreeMap<String, String> {
    let mut old: BTreeMap<String, Targets<'_>> = BTreeMap::new();
    for service in services {
        for LabelRoute { host, path, port, .. } in service.spec.routes.iter().cloned() {
            old.entry(host).or_default().insert((path, service.name.as_str(), port));
        }
    }

    let (mut new, mut taken) = (BTreeMap::new(), BTreeSet::new());
    for (position, targets) in BTreeSet::from_iter(old.values()).into_iter().enumerate() {
        let service = targets.first().map_or("", |(_, service, _)| service);
        let (mut host, mut number) = (preview.host(service), position);
        while !taken.insert(host.clone()) {
            number += 1;
            host = preview.host(&format!("{service}-{number}"));
        }
        new.insert(targets, host);
    }
    old.iter().map(|(host, targets)| (host.clone(), new[targets].clone())).collect()
}

fn schemes(route: &LabelRoute) -> &'static [&'static str] {
    match route.scheme {
        Scheme::Http => &["http"],
        Scheme::Https => &["https"],
        Scheme::Both => &["https", "http"],
    }
}

fn place(route: &LabelRoute) -> String {
    format!("{}{}", route.host, route.path.trim_end_matches('/'))
}

fn label_items(route: &LabelRoute) -> Vec<String> {
    let item = |scheme| format!("{}:{}/{scheme}", place(route), route.port);
    schemes(route).iter().map(item).collect()
}

fn set_options(labels: &mut BTreeMap<String, String>, password: &str) {
    // It would lead visitors to the parent's site.
    labels.remove(REDIRECT);
    let headers = labels.entry(RESPONSE_HEADERS.to_owned()).or_default();
    *headers = Vec::from_iter(headers.lines().chain([NO_INDEX])).join("\n");

    if !password.is_empty() {
        // The password is random, so a slow hash would add nothing.
        let hash = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes()));
        labels.insert(BASIC_AUTH.to_owned(), format!("{SITE_USER}:{{SHA}}{hash}"));
        labels.remove(BASIC_AUTH_SECRET);
    }
}
