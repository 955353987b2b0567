//! Translates the labels of Traefik 2 and 3 to sites. A route that Traefik might restrict in a way
//! that is not served here is closed, so that no wider route takes its requests.
//!
//! Traefik has separate routers for HTTP and HTTPS, but the path of an Ingress serves both. So all
//! routers with the same host and path become one route.

mod guards;
mod headers;
pub(crate) mod middleware;
mod router;
pub(crate) mod rule;
mod shared;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::ingress_label::{ROUTES_MAX, Scheme, quoted};
use pontoon_model::names::ANNOTATION_CLOSED;
use pontoon_routes::ingress::own::names::REDIRECT;

use super::Labels;
use super::site::{
    FORCE_SSL_REDIRECT, REWRITE_TARGET, Site, SiteOptions, SiteRoute, Sites, USE_REGEX, restricts,
};
pub use guards::SiteGuard;
pub(super) use guards::guards;
use middleware::{PathEdit, is_true};
pub(super) use router::DOKPLOY_REDIRECT;
use router::{Router, TraefikLabels};
use rule::{RuleMatch, RulePath};
pub(super) use shared::complete;

pub(super) const PREFIX: &str = "traefik.";

/// What a router does with one host and path.
#[derive(Clone)]
struct Candidate<'l> {
    router: &'l str,
    host: String,
    path: RulePath,
    scheme: Scheme,
    port: u16,
    options: SiteOptions,
    /// Whether it is for HTTP alone, and has a middleware that redirects to HTTPS, or might.
    may_redirect: bool,
    /// Whether Traefik may prefer it to the routes below its path. It is closed then.
    may_outrank: bool,
}

/// Whether a service has `traefik.enable=true`. Whether Traefik exposes services by default is in
/// its own configuration.
pub(super) fn is_enabled(labels: &Labels) -> bool {
    labels.get("traefik.enable").is_some_and(|value| is_true(value.trim()))
}

/// The sites for the labels of a service.
pub(super) fn sites(labels: &Labels) -> Sites {
    let mut all = Sites::default();
    if !is_enabled(labels) {
        return all;
    }
    let labels = TraefikLabels::new(labels, &mut all.problems);
    let mut candidates = Vec::new();
    for (name, options) in &labels.routers {
        let router = labels.router(name, options);
        if router.matches.is_empty() {
            let name = quoted(name);
            all.problems.push(format!("Traefik's router {name} has no rule that matches anything"));
        }
        candidates.extend(candidates_of(&router));
        if candidates.len() > ROUTES_MAX {
            break;
        }
    }
    if candidates.len() <= ROUTES_MAX {
        guard_hosts(&mut candidates, &mut all.problems);
    }
    if candidates.len() > ROUTES_MAX {
        let why = format!("Traefik's labels have no effect: they have over {ROUTES_MAX} routes");
        return Sites { problems: vec![why], ..Sites::default() };
    }
    remove_redirects(&mut candidates);
    close_outranked(&mut candidates);
    let mut routes: BTreeMap<(String, RulePath), Vec<Candidate<'_>>> = BTreeMap::new();
    for candidate in candidates {
        routes.entry((candidate.host.clone(), candidate.path.clone())).or_default().push(candidate);
    }
    all.sites = group(routes.into_values().filter_map(merge));
    all
}

fn closed(router: &str, why: &str) -> SiteOptions {
    SiteOptions::from([(ANNOTATION_CLOSED, format!("Traefik's router {}: {why}", quoted(router)))])
}

fn candidates_of<'l>(router: &Router<'l>) -> Vec<Candidate<'l>> {
    let is_plain = router.scheme == Scheme::Http;
    let leads_to_https = router.options.get(REDIRECT).is_some_and(|rules| {
        rules.trim_start_matches('^').starts_with("http:") && rules.contains(" https://")
    });
    // What another alternative matches anyway needs no check of an unknown condition.
    let is_needed = |one: &&RuleMatch| {
        let covers = |other: &RuleMatch| {
            other.unsupported.is_none() && other.host == one.host && other.path.covers(&one.path)
        };
        one.unsupported.is_none() || !router.matches.iter().any(covers)
    };
    let candidate = |one: &RuleMatch| {
        let problem = (one.unsupported.clone().or_else(|| router.bad_middleware.clone()))
            .or_else(|| {
                let why = "it redirects to HTTPS, which needs a router with `tls` for the host";
                (is_plain && router.redirects).then(|| why.to_owned())
            })
            .or_else(|| router.problem.clone());
        let target = problem.map_or_else(|| rewrite_target(&one.path, &router.edits), Err);
        let options = match target {
            Ok(None) => router.options.clone(),
            Ok(Some(target)) => {
                router.options.clone().into_iter().chain([(REWRITE_TARGET, target)]).collect()
            }
            Err(why) => closed(router.name, &why),
        };
        Candidate {
            router: router.name,
            host: one.host.clone(),
            path: one.path.clone(),
            scheme: router.scheme,
            port: router.port,
            options,
            may_redirect: is_plain
                && (router.redirects || router.bad_middleware.is_some() || leads_to_https),
            may_outrank: one.unsupported.is_some() || router.has_priority,
        }
    };
    router.matches.iter().filter(is_needed).map(candidate).collect()
}

/// What the path becomes; `None` if it stays. `$1` is what follows a prefix, and `$2` the same
/// without its leading slash.
pub(crate) fn rewrite_target(
    path: &RulePath,
    edits: &[PathEdit<'_>],
) -> Result<Option<String>, String> {
    let (RulePath::Exact(original) | RulePath::Prefix(original)) = path;
    let mut start = original.clone();
    let mut rest = if matches!(path, RulePath::Exact(_)) { "" } else { "$1" };
    for edit in edits {
        let prefixes = match edit {
            PathEdit::Add(prefix) => {
                start.insert_str(0, prefix);
                continue;
            }
            PathEdit::Strip(prefixes) => prefixes,
        };
        let may_match = |prefix: &&&str| {
            start.starts_with(**prefix) || (!rest.is_empty() && prefix.starts_with(&start))
        };
        let Some(prefix) = prefixes.iter().find(may_match) else { continue };
        let Some(left) = start.strip_prefix(*prefix) else {
            return Err(format!("it strips {prefix}, which needs PathPrefix(`{prefix}`)"));
        };
        if left.is_empty() && !rest.is_empty() {
            rest = "$2";
        }
        start = format!("/{}", left.strip_prefix('/').unwrap_or(left));
    }
    Ok((start != *original).then(|| format!("{start}{rest}")))
}

/// The expression for a plain prefix, with the groups of [`rewrite_target`].
pub(crate) fn prefix_pattern(prefix: &str) -> String {
    format!("{}(/?(.*))", prefix.replace('.', "\\.").replace('+', "\\+"))
}

/// Lets a restricted route without a host restrict the hosts of the service's other routers. If it
/// is closed, it applies to those alone: other services have the remaining hosts.
fn guard_hosts(candidates: &mut Vec<Candidate<'_>>, problems: &mut Vec<String>) {
    let (mut guards, mut guarded) = (Vec::new(), BTreeSet::new());
    for (index, guard) in candidates.iter().enumerate() {
        if !guard.host.is_empty() || !restricts(&guard.options) {
            continue;
        }
        problems.extend(guard.options.get(ANNOTATION_CLOSED).cloned());
        for other in candidates.iter().filter(|other| other.router != guard.router) {
            let is_covered =
                other.host.is_empty() && !guard.options.contains_key(ANNOTATION_CLOSED);
            if !is_covered && guarded.insert((index, other.host.clone())) {
                guards.push(Candidate { host: other.host.clone(), ..guard.clone() });
            }
        }
    }
    candidates.retain(|one| !one.host.is_empty() || !one.options.contains_key(ANNOTATION_CLOSED));
    candidates.extend(guards);
}

/// Removes the routers that only lead to the host's routes for HTTPS, which redirect anyway.
/// They stay closed if another router for HTTP would get their requests.
fn remove_redirects(candidates: &mut Vec<Candidate<'_>>) {
    let is_redirect = |one: &Candidate<'_>| {
        let of_host = || candidates.iter().filter(|other| other.host == one.host);
        let takes_over = |other: &Candidate<'_>| {
            other.scheme == Scheme::Http && !other.may_redirect && other.path.covers(&one.path)
        };
        one.may_redirect
            && of_host().any(|other| other.scheme != Scheme::Http)
            && !of_host().any(takes_over)
    };
    let (redirects, mut others): (Vec<_>, Vec<_>) =
        candidates.iter().cloned().partition(|one| is_redirect(one));
    for one in others.iter_mut().filter(|one| one.scheme == Scheme::Both) {
        if redirects.iter().any(|redirect| redirect.host == one.host) {
            one.scheme = Scheme::Https;
        }
    }
    *candidates = others;
}

/// Closes the routes whose requests may be those of a closed router with a shorter path.
fn close_outranked(candidates: &mut [Candidate<'_>]) {
    let closed = Vec::from_iter(candidates.iter().filter(|one| one.may_outrank).cloned());
    for one in candidates.iter_mut().filter(|one| !one.options.contains_key(ANNOTATION_CLOSED)) {
        let outranks =
            |other: &&Candidate<'_>| other.host == one.host && other.path.covers(&one.path);
        if let Some(other) = closed.iter().find(outranks) {
            one.options = other.options.clone();
        }
    }
}

/// Makes one route of all with the same host and path.
fn merge(mut all: Vec<Candidate<'_>>) -> Option<Candidate<'_>> {
    all.sort_by_key(|one| {
        (!one.options.contains_key(ANNOTATION_CLOSED), one.scheme == Scheme::Http)
    });
    let mut all = all.into_iter();
    let mut route = all.next()?;
    for other in all {
        let is_same = (other.port, &other.options) == (route.port, &route.options);
        if is_same || route.options.contains_key(ANNOTATION_CLOSED) {
            route.scheme = route.scheme.and(other.scheme);
        } else if route.scheme != Scheme::Https || other.scheme != Scheme::Http {
            let why = format!("{} has the same host and path", quoted(other.router));
            route.options = closed(route.router, &why);
        }
    }
    Some(route)
}

/// Puts the routes of a router that have the same options into one site.
fn group<'l>(routes: impl Iterator<Item = Candidate<'l>>) -> Vec<Site> {
    let mut groups: BTreeMap<(&str, Scheme, SiteOptions), Vec<SiteRoute>> = BTreeMap::new();
    for Candidate { router, host, path, scheme, port, mut options, .. } in routes {
        let (path, path_type) = match path {
            RulePath::Exact(path) => (path, "Exact"),
            RulePath::Prefix(path) if path == "/" && !options.contains_key(REWRITE_TARGET) => {
                (path, "Prefix")
            }
            // The longest expression wins, so that all must have the same end.
            RulePath::Prefix(path) => {
                options.insert(USE_REGEX, "true".to_owned());
                (prefix_pattern(&path), "ImplementationSpecific")
            }
        };
        if host.is_empty() && scheme == Scheme::Https {
            options.insert(FORCE_SSL_REDIRECT, "true".to_owned());
        }
        let route = SiteRoute { host, path, path_type, port };
        groups.entry((router, scheme, options)).or_default().push(route);
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut sites = Vec::new();
    for ((router, scheme, options), routes) in groups {
        let count = counts.entry(router).or_default();
        *count += 1;
        sites.push(Site {
            routes,
            ..Site::new(format!("traefik {router} {count}"), scheme, options)
        });
    }
    sites
}
