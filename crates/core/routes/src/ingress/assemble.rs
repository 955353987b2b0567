//! Joins the Ingresses that name one host. The host belongs to the namespace of the oldest, and
//! each path to the oldest that has it. The dashboard has its host alone.
//!
//! On a host with Traefik routers, the routes are ordered by priority, as Traefik orders them. The
//! routers that were generated from an Ingress replace its own routes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_model::ingress_problem::{Problem, ProblemKind};
use pontoon_model::traefik::ANNOTATION_ROUTER;

use super::hosts::{HostTls, secret_name};
use super::own;
use super::site::{Rule, Site, Target};
use crate::claim::{Claim, Rank};
use crate::table::{ANY_HOST, Filter, Forwarding, Host, Route, WeightedBackend};

/// A host, and how it came about.
#[derive(Debug)]
pub struct Assembled<'s> {
    pub host: Host,
    pub owner: Claim,
    /// The Ingress whose certificate it has.
    pub tls: Option<(&'s Site, &'s HostTls)>,
    /// The sources of the Ingresses that may have routes here.
    pub admitted: Vec<&'s str>,
    /// What an Ingress cannot have here.
    pub conflicts: Vec<(&'s Site, Problem)>,
}

/// A rule that has won its path.
struct Chosen<'s> {
    site: &'s Site,
    rule: &'s Rule,
    canary: Option<(&'s Site, &'s Rule)>,
}

/// The host with this name; `None` if nothing claims it. `of_gateways` is the oldest claim of a
/// listener or a route of Gateway API.
#[must_use]
pub fn assemble<'s>(
    name: &str,
    mut sites: Vec<&'s Site>,
    of_gateways: Option<Claim>,
) -> Option<Assembled<'s>> {
    sites.sort_by_cached_key(|site| site.claim(name));
    let owner = sites.first().map(|site| site.claim(name)).into_iter().chain(of_gateways).min()?;
    let (mut conflicts, mut is_dashboard) = (Vec::new(), owner.rank == Rank::Dashboard);
    sites.retain(|site| {
        // Only the first can be the dashboard.
        let is_admitted = std::mem::take(&mut is_dashboard)
            || name == ANY_HOST
            || owner.admits(&site.namespace, None);
        conflicts.extend(
            (!is_admitted).then(|| (*site, ProblemKind::HostConflict.with(owner.refusal(name)))),
        );
        is_admitted
    });
    let replaced: BTreeSet<(&str, &str)> = sites
        .iter()
        .copied()
        .filter_map(|site| Some((site.namespace.as_str(), site.replaces()?)))
        .collect();
    let is_replaced = |site: &Site| {
        let uid = site.ingress.metadata.uid.as_deref().unwrap_or_default();
        replaced.contains(&(site.namespace.as_str(), uid))
    };
    let tls = sites.iter().find_map(|&site| {
        let tls = site.references.hosts.get(name)?.as_ref()?;
        // Its routers decide between an automatic certificate and Traefik's default certificate.
        let yields = is_replaced(site) && tls.secret == Some(secret_name(name));
        (!yields).then_some((site, tls))
    });
    // Canaries need the main routes.
    sites.sort_by_key(|site| site.options.canary.is_some());
    let routing = Vec::from_iter(sites.iter().copied().filter(|site| !is_replaced(site)));
    let mut chosen = choose(name, &routing, &mut conflicts);
    if routing.iter().any(|site| site.router.is_some()) {
        chosen.sort_by_cached_key(|&Chosen { site, rule, .. }| {
            let conditions = Reverse(site.conditions().len());
            (Reverse(site.priority(name, rule)), rule.rank(), conditions, site.claim(name))
        });
    }
    let routes = chosen.iter().flat_map(|chosen| routes(chosen, tls.is_some())).map(Arc::new);
    let passthrough = chosen.iter().rev().find(|chosen| {
        chosen.site.options.is_passthrough && !matches!(chosen.rule.target, Target::Redirect(..))
    });
    let host = Host {
        tenant: owner.namespace.clone(),
        certificate: tls
            .and_then(|(site, tls)| Some(format!("{}/{}", site.namespace, tls.secret.as_ref()?))),
        answers_challenges: tls.is_some_and(|(first, tls)| {
            // Often only one of the Ingresses that name a Secret asks for its certificate.
            let others = sites.iter().filter(|site| site.namespace == first.namespace);
            let mut others = others.filter_map(|site| site.references.hosts.get(name)?.as_ref());
            others.any(|other| other.is_managed && other.secret == tls.secret)
        }),
        passthrough: passthrough.map(|chosen| Arc::new(chosen.site.route(chosen.rule, true))),
        routes: routes.collect(),
        ..Host::default()
    };
    let admitted = routing.into_iter().map(|site| site.source.as_str()).collect();
    Some(Assembled { host, owner, tls, admitted, conflicts })
}

/// The rules of a host in their order, one for each path.
fn choose<'s>(
    name: &str,
    sites: &[&'s Site],
    conflicts: &mut Vec<(&'s Site, Problem)>,
) -> Vec<Chosen<'s>> {
    let mut chosen: BTreeMap<_, Chosen<'s>> = BTreeMap::new();
    for &site in sites {
        for rule in site.rules.get(name).into_iter().flatten() {
            let path = || {
                format!(
                    "{}{}",
                    if name == ANY_HOST { "*" } else { name },
                    rule.text.trim_start_matches('*')
                )
            };
            let conflict = |text: String| (site, ProblemKind::PathConflict.with(text));
            let is_canary = site.options.canary.is_some();
            // Routers with other conditions or priorities can share a path.
            let key = (rule.rank(), own::value(&site.ingress, ANNOTATION_ROUTER));
            let Some(main) = chosen.get_mut(&key) else {
                match is_canary {
                    true => conflicts
                        .push(conflict(format!("the canary of {} has no main Ingress", path()))),
                    false => drop(chosen.insert(key, Chosen { site, rule, canary: None })),
                }
                continue;
            };
            // On a host that nobody owns, a canary could take another namespace's requests.
            let is_admitted = || main.site.claim(name).admits(&site.namespace, None);
            if is_canary && main.canary.is_none() && is_admitted() {
                // Its requests pass the filters of the main route.
                let is_weaker = site
                    .options
                    .guards()
                    .any(|one| !main.site.options.guards().any(|other| other == one));
                let why = || {
                    format!(
                        "the canary of {} gets no requests: it restricts access, and {} does not in the same way",
                        path(),
                        main.site.source
                    )
                };
                conflicts.extend(is_weaker.then(|| conflict(why())));
                main.canary = (!is_weaker).then_some((site, rule));
            } else if main.site.source != site.source {
                let other = main.canary.filter(|_| is_canary).map_or(main.site, |(site, _)| site);
                conflicts.push(conflict(format!(
                    "the older Ingress {} has {}",
                    other.source,
                    path()
                )));
            }
        }
    }
    chosen.into_values().collect()
}

/// The routes of a rule: one, and before it one for each condition of its canary.
fn routes(chosen: &Chosen<'_>, has_tls: bool) -> Vec<Route> {
    let has_tls = has_tls || chosen.site.options.is_passthrough;
    let main = chosen.site.route(chosen.rule, has_tls);
    if let Target::Service(port) = &chosen.rule.target
        && main.path.is_of_challenge()
    {
        // A solver may add its path to an Ingress whose annotations are meant for the site.
        let backends = vec![WeightedBackend { name: port.to_string(), weight: 1, filters: vec![] }];
        let (filters, forwarding) = (Vec::new(), Forwarding::default());
        return vec![Route { filters, backends, forwarding, ..main }];
    }

    let canary =
        chosen.canary.filter(|(site, _)| !site.is_closed && main.filters != [Filter::Closed]);
    let canary =
        canary.and_then(|(site, rule)| Some((site.options.canary.as_ref()?, &rule.target)));
    let (Some((canary, Target::Service(port))), [backend]) = (canary, main.backends.as_slice())
    else {
        return vec![main];
    };
    let split = |(canary, rest): (u32, u32)| {
        let backends = [(port.to_string(), canary), (backend.name.clone(), rest)].into_iter();
        backends.filter(|(_, weight)| *weight > 0).map(|(name, weight)| WeightedBackend {
            name,
            weight,
            filters: Vec::new(),
        })
    };
    let mut routes = Vec::new();
    for (condition, is_for_canary) in &canary.conditions {
        let backends = split(if *is_for_canary { (1, 0) } else { (0, 1) }).collect();
        let conditions = main.conditions.iter().chain([condition]).cloned().collect();
        routes.push(Route { conditions, backends, ..main.clone() });
    }
    routes.push(Route { backends: split(canary.weights).collect(), ..main.clone() });
    routes
}
