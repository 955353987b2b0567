//! What is wrong with an Ingress: in itself, beside the others on its hosts, in the objects that it
//! names, and on the nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Secret, Service};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, Key};
use pontoon_model::ingress_problem::{self, Problem, ProblemKind};
use pontoon_model::names::{CLUSTER_DOMAIN, LABEL_INGRESS};
use pontoon_model::resource::SECRETS;
use pontoon_model::traefik::ANNOTATION_PREFIX;
use pontoon_routes::certificate::inspect;
use pontoon_routes::ingress::{HostTls, Site, age_on, assemble};
use pontoon_routes::table::ANY_HOST;

use super::certificates::{is_left_to_cert_manager, names_secret};
use super::served::{
    expected_nodes, is_up, may_serve, proxy_problem, reads_annotations, secret, served, site,
};
use super::wildcards;
use crate::gateway_routes::oldest_claim;
use crate::plan::Plan;

/// The most nodes whose problems an Ingress repeats.
const NODES_MAX: usize = 3;
/// Longer problems are cut.
const PROBLEM_BYTES_MAX: usize = 500;
/// How long cert-manager may take for the certificate of a new host before that is a problem.
const ISSUING_TIME: Duration = Duration::from_mins(2);
/// The names of the Services that cert-manager creates for its challenges begin with this.
const SOLVER_SERVICES: &str = "cm-acme-http-solver-";
const MISSING: &str =
    "is missing; create the Secret, or omit secretName to get a certificate automatically";
const NOT_ISSUED: &str = "is missing; see `kubectl describe certificates`, or, if only \
    cert-manager's definitions are left, run `pontoon settings set defer-to-cert-manager=false`";

/// Why the proxy answers 503 on some route that an Ingress of the namespace has on a host.
#[must_use]
pub fn closed_route_on<'c>(cache: &'c Cache, namespace: &str, host: &str) -> Option<&'c str> {
    let ingresses = served(cache, &Relation::Host(host.to_owned()));
    let mut own =
        ingresses.filter(|ingress| ingress.metadata.namespace.as_deref() == Some(namespace));
    own.find_map(|ingress| {
        let mut problems = written(ingress).into_iter();
        let closed = problems.find(|problem| problem.kind.closes_a_route());
        let closed = closed.map(|problem| problem.text);
        closed.or_else(|| site(cache, ingress).is_in_maintenance().then_some("maintenance is on"))
    })
}

/// The problems in an Ingress's annotations.
pub(super) fn written(ingress: &Ingress) -> Vec<Problem<&str>> {
    ingress.metadata.annotations.as_ref().map(ingress_problem::read).unwrap_or_default()
}

/// Those of them that come from [`of_nodes`].
pub(super) fn written_of_nodes(ingress: &Ingress) -> impl Iterator<Item = Problem<&str>> {
    written(ingress).into_iter().filter(|problem| {
        matches!(problem.kind, ProblemKind::NodeUnavailable | ProblemKind::NoNode)
    })
}

/// The problems of a served Ingress, a line each. The plan gets the time at which one may arise.
pub(super) fn find(
    now: Timestamp,
    ingress: &Arc<Ingress>,
    cache: &Cache,
    plan: &mut Plan,
) -> Vec<Problem> {
    let own = site(cache, ingress);
    // The Ingresses that replace its routes report the problems of those routes.
    let mut annotations = ingress.metadata.annotations.iter().flatten();
    let is_replaced = annotations.any(|(name, _)| name.starts_with(ANNOTATION_PREFIX))
        && reads_annotations(cache, ingress);
    let mut problems = if is_replaced { Vec::new() } else { own.problems.clone() };
    // What closes a route matters most.
    problems.sort_by_key(|problem| !problem.kind.closes_a_route());
    for (host, tls) in &own.references.hosts {
        let rivals = rivals(cache, host, ingress);
        let assembled =
            assemble(host, rivals.iter().chain([&own]).collect(), oldest_claim(cache, host, None));
        let conflicts = assembled.into_iter().flat_map(|assembled| assembled.conflicts);
        let conflicts =
            conflicts.filter(|(_, why)| !is_replaced || why.kind == ProblemKind::HostConflict);
        problems
            .extend(conflicts.filter(|(site, _)| site.source == own.source).map(|(_, why)| why));
        problems.extend(
            tls.as_ref().and_then(|tls| of_certificate(now, cache, &own, (host, tls), plan)),
        );
    }

    for port in own.backends().filter(|_| !is_replaced) {
        let (namespace, name) = &port.service;
        let is_external = |service: &Service| {
            service.spec.as_ref().is_some_and(|spec| spec.external_name.is_some())
        };
        let missing = match cache.get::<Service>(Some(namespace), name) {
            // Such a Service comes and goes a moment apart from its route.
            None if name.starts_with(SOLVER_SERVICES) => None,
            None => Some(format!("the Service {name} does not exist")),
            Some(service) if port.find(service).is_some() => None,
            Some(service) if is_external(service) && port.port.parse::<u16>().is_ok() => None,
            Some(_) => Some(format!("the Service {name} has no TCP port {}", port.port)),
        };
        let texts = missing.into_iter().chain(crossing(cache, namespace, name));
        problems.extend(texts.map(|text| ProblemKind::BackendNotFound.with(text)));
    }
    problems.extend(of_nodes(cache));

    let mut seen = BTreeSet::new();
    let lines = problems.iter().map(|problem| problem.kind.with(line(&problem.text)));
    lines.filter(|problem| seen.insert(problem.text.clone())).collect()
}

/// The problem of an ExternalName whose name tells that it leads to another namespace. The proxy
/// judges by the address, and so also refuses other names.
fn crossing(cache: &Cache, namespace: &str, name: &str) -> Option<String> {
    let spec = cache.get::<Service>(Some(namespace), name)?.spec.as_ref()?;
    let target = spec.external_name.as_deref()?.trim_end_matches('.');
    let other = target.strip_suffix(CLUSTER_DOMAIN)?.strip_suffix(".svc.")?.rsplit('.').next()?;
    (other != namespace).then(|| {
        format!(
            "the Service {name} leads to the namespace {other}, so its requests are refused; \
             create the Ingress there"
        )
    })
}

fn line(text: &str) -> String {
    text[..text.floor_char_boundary(PROBLEM_BYTES_MAX)].replace(char::is_control, " ")
}

/// What is wrong with the certificate of a host. The leader reports on those that it orders.
fn of_certificate(
    now: Timestamp,
    cache: &Cache,
    site: &Site,
    (host, tls): (&str, &HostTls),
    plan: &mut Plan,
) -> Option<Problem> {
    let name = tls.secret.as_ref()?;
    let key = Key::new(SECRETS, Some(&site.namespace), name);
    let is_issued = is_left_to_cert_manager(cache, &key);
    if !is_issued && tls.is_managed {
        let refusal = wildcards::check(cache, &site.namespace, host).err()?;
        return Some(ProblemKind::InvalidCertificate.with(refusal.to_string()));
    }
    if !is_issued && !names_secret(&site.ingress, name) {
        return None;
    }

    let why = match secret(cache, &site.namespace, name) {
        Some(secret) => check_certificate(now, &secret, host, plan).err()?,
        None if is_issued => {
            let waited = age_on(&site.ingress, host).0.map(|since| now.duration_since(since));
            let waited = waited.and_then(|waited| Duration::try_from(waited).ok());
            if let Some(waited) = waited.filter(|waited| *waited < ISSUING_TIME) {
                plan.requeue_in(ISSUING_TIME - waited);
                return None;
            }
            NOT_ISSUED.to_owned()
        }
        None => MISSING.to_owned(),
    };
    Some(
        ProblemKind::InvalidCertificate.with(format!("the certificate in the Secret {name} {why}")),
    )
}

/// The other Ingresses on a host that can take something from this one: the oldest, and those with
/// one of its paths. A host may have thousands.
fn rivals(cache: &Cache, host: &str, ingress: &Ingress) -> Vec<Site> {
    fn paths(ingress: &Ingress) -> impl Iterator<Item = &str> {
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let paths = rules.flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
        let paths =
            paths.map(|path| path.path.as_deref().unwrap_or_default().trim_end_matches(['/', '*']));
        paths.chain(ingress.spec.iter().flat_map(|spec| &spec.default_backend).map(|_| "*"))
    }
    let others = served(cache, &Relation::Host(host.to_owned()));
    let others = Vec::from_iter(others.filter(|other| other.metadata.uid != ingress.metadata.uid));
    let (oldest, own) =
        (others.iter().map(|other| age_on(other, host)).min(), BTreeSet::from_iter(paths(ingress)));
    let is_rival = |other: &&&Arc<Ingress>| {
        Some(age_on(other, host)) == oldest || paths(other).any(|path| own.contains(path))
    };
    others.iter().filter(is_rival).map(|other| site(cache, other)).collect()
}

fn check_certificate(
    now: Timestamp,
    secret: &Secret,
    host: &str,
    plan: &mut Plan,
) -> Result<(), String> {
    let info = inspect(secret).map_err(|why| format!("is unusable: {why}"))?;
    let left = Duration::try_from(info.not_after.duration_since(now));
    let left = left.map_err(|_| format!("expired on {}", info.not_after.strftime("%F")))?;
    // Further off, the periodic resync is soon enough.
    if left < Duration::from_secs(3_600) {
        plan.requeue_in(left + Duration::from_secs(1));
    }
    (host == ANY_HOST || info.covers(host)).then_some(()).ok_or(format!("is not for {host}"))
}

/// The problems that all served Ingresses have.
pub(super) fn of_nodes(cache: &Cache) -> Vec<Problem> {
    if expected_nodes(cache).next().is_none() {
        return vec![ProblemKind::NoNode.with(format!(
            "no node serves Ingresses; see the nodes' versions, and their label {LABEL_INGRESS}"
        ))];
    }
    let problems = cache.related::<Node>(&Relation::WithoutProxy).filter_map(|node| {
        let name =
            node.metadata.name.as_ref().filter(|name| is_up(node) && may_serve(cache, name))?;
        let text = format!("node {name}: {}", proxy_problem(node)?);
        Some(ProblemKind::NodeUnavailable.with(line(&text)))
    });
    problems.take(NODES_MAX).collect()
}
