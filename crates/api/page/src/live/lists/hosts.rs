//! The list `hosts`: a row for each host of an Ingress.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_acme::{PROBLEM_ACME_IS_OFF, PROBLEM_PRIVATE_NAME};
use pontoon_cache::{CachedObject, Key};
use pontoon_controllers::ingress::{self, CertificateSummary, HostSummary};
use pontoon_model::names::ANNOTATION_INGRESS_PROBLEMS;
use pontoon_model::resource::{ENDPOINTS, SECRETS, SERVICES};

use super::context::{Context, Rows, created};
use crate::live::fields::{Certificate, Fields, HostFields, Ref};
use crate::live::row::{Finding, List, Row, Show, State, id_of};
use crate::live::words::{ITEMS_MAX, clause, cut, items, sentence, text};

/// The most hosts of one Ingress that have a row, and the most of its problems that are read.
const HOSTS_MAX: usize = 200;
const PROBLEMS_MAX: usize = 3;
/// How long a new Ingress may wait for endpoints and its certificate.
const SETTLING_SECONDS: i64 = 60;
/// A certificate is a warning this long before its end, but at most for a quarter of its life:
/// those that the cluster orders are renewed before that.
const EXPIRY_SECONDS: i64 = 14 * 86_400;

pub(super) fn rows(context: &Context, key: &Key, entry: &CachedObject) -> Option<Rows> {
    let object = entry.get::<Ingress>()?;
    let is_served = ingress::is_served(context.cache, object);
    let row = |(summary, secret): (HostSummary, Option<String>)| {
        let fields = Fields::Host(Box::new(fields(context, key, &summary)));
        let (status, mut findings) = match (is_served, &secret) {
            (false, _) => ("Not served", vec![Finding::new(State::Unknown, Show::Yaml, UNSERVED)]),
            (true, None) => ("HTTP", findings(context, entry, &summary, None)),
            (true, Some(secret)) => ("HTTPS", findings(context, entry, &summary, Some(secret))),
        };
        findings.extend(of_requests(context, key, &summary.host));
        // The Ingress of a label has a generated name.
        let title = entry.meta().controller().map(|_| summary.host.clone());
        let row = Row::new(List::Hosts, key, status, fields).part(&summary.host).titled(title);
        row.created(entry.meta()).finish(findings)
    };
    let own: Vec<Arc<Row>> =
        ingress::hosts_of(context.cache, object, HOSTS_MAX).into_iter().map(row).collect();
    Some(Rows { own, changes: Vec::new() })
}

const UNSERVED: &str = "The class is another controller's, or the setting `ingress` is false";

fn fields(context: &Context, key: &Key, summary: &HostSummary) -> HostFields {
    let routes = summary.routes.iter();
    let backends =
        BTreeSet::from_iter(routes.clone().map(|route| (&route.backend, route.endpoints)));
    let mut apps = BTreeSet::new();
    for (backend, _) in &backends {
        let name = backend.split(':').next().unwrap_or_default();
        let service = id_of(&Key::new(SERVICES, key.namespace.as_deref(), name));
        if let Some(Fields::Service(service)) =
            context.tables.row(List::Services, &service).map(|row| &row.fields)
        {
            apps.extend(service.apps.iter().map(|app| &app.0));
        }
    }
    HostFields {
        host: summary.host.clone(),
        backends: items(routes.map(|route| format!("{} → {}", route.path, route.backend))),
        ready: backends.iter().filter_map(|(_, endpoints)| *endpoints).sum(),
        certificate: summary.certificate.as_ref().map(|certificate| Certificate {
            issuer: cut(if certificate.self_signed { "self-signed" } else { &certificate.issuer }),
            expires: certificate.not_after.as_second(),
        }),
        apps: apps.into_iter().take(ITEMS_MAX).map(Ref::untitled).collect(),
    }
}

fn findings(
    context: &Context,
    entry: &CachedObject,
    summary: &HostSummary,
    secret: Option<&str>,
) -> Vec<Finding> {
    let settled = |state: State| match context.clock.has_passed(created(entry), SETTLING_SECONDS) {
        true => state,
        false => State::Pending,
    };
    let is_down =
        !summary.routes.is_empty() && summary.routes.iter().all(|r| r.endpoints == Some(0));
    let written = entry.meta().annotations.get(ANNOTATION_INGRESS_PROBLEMS);
    let written = written.into_iter().flat_map(|problems| problems.lines());
    let mut findings = Vec::from_iter(written.take(PROBLEMS_MAX).flat_map(|problem| {
        let finding = |state| Finding::new(state, Show::Yaml, sentence(problem));
        let is_why = is_down && problem.starts_with("the Service ");
        let failing = is_why.then(|| finding(State::Failing).read_from(ENDPOINTS));
        let own = match ingress::closes_all_routes(problem) {
            true => finding(State::Failing).remark("closed"),
            false => finding(State::Warning),
        };
        failing.into_iter().chain([own])
    }));
    if let Some(route) = summary.routes.iter().find(|route| route.endpoints == Some(0)) {
        let state = settled(if is_down { State::Failing } else { State::Warning });
        let finding =
            Finding::new(state, Show::Pods, format!("{} has no ready endpoint", route.backend));
        findings.push(finding.read_from(ENDPOINTS));
    }
    let of_certificate = match (&summary.certificate, secret) {
        (Some(certificate), _) => of_certificate(context, certificate),
        (None, Some(secret)) => {
            let cause = format!("The Secret {secret} has no certificate yet");
            Some(Finding::new(settled(State::Warning), Show::Events, cause))
        }
        (None, None) => None,
    };
    findings.extend(of_certificate.map(|finding| finding.read_from(SECRETS)));
    findings
}

fn of_requests(context: &Context, key: &Key, host: &str) -> Option<Finding> {
    let errors = context.host_errors.get(&(key.clone(), host.to_owned()))?;
    // Requests are counted by host, so the closed route may be one of another Ingress.
    let (show, why) = match ingress::closed_route_on(context.cache, key.namespace(), host) {
        Some(closed) => (Show::Yaml, format!("on this host, {closed}")),
        None => (Show::Pods, "check the app's log, and that it listens on the route's port".into()),
    };
    let cause = format!("{}% of the requests get a server error (5xx): {why}", errors.percent);
    Some(Finding::new(State::Failing, show, cause).remark("errors").since(Some(errors.since)))
}

/// Whether a certificate is self-signed because no CA was meant to be asked.
fn is_default(certificate: &CertificateSummary) -> bool {
    let is_chosen = |why: &str| why == PROBLEM_ACME_IS_OFF || why.ends_with(PROBLEM_PRIVATE_NAME);
    certificate.self_signed && text(&certificate.problem).split("; ").all(is_chosen)
}

fn of_certificate(context: &Context, certificate: &CertificateSummary) -> Option<Finding> {
    let (start, end) = (certificate.not_before.as_second(), certificate.not_after.as_second());
    let (day, notice) =
        (certificate.not_after.strftime("%F"), EXPIRY_SECONDS.min((end - start) / 4));
    let why =
        certificate.problem.as_ref().map(|why| format!(": {}", clause(why))).unwrap_or_default();
    let (state, cause, since) = if context.clock.has_passed(Some(end), 0) {
        (State::Failing, format!("The certificate expired on {day}{why}"), Some(end))
    } else if context.clock.has_passed(Some(end), -notice) {
        (State::Warning, format!("The certificate expires on {day}{why}"), Some(end - notice))
    } else if is_default(certificate) {
        let note = format!("The certificate is self-signed{why}");
        return Some(Finding::new(State::Fine, Show::Pods, note));
    } else if !why.is_empty() {
        (State::Warning, format!("The CA has issued no certificate{why}"), None)
    } else {
        return None;
    };
    Some(Finding::new(state, Show::Events, cause).since(since))
}
