//! The list `hosts`: a row for each host of an Ingress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_controllers::ingress::{self, HostSummary};
use pontoon_diagnosis::Cause;
use pontoon_diagnosis::Finding;
use pontoon_diagnosis::cause::HostCause;
use pontoon_diagnosis::host;
use pontoon_diagnosis::words::cut;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_model::resource::{SERVICES, STACKS};
use pontoon_model::stack::StackName;
use pontoon_stack_types::Stack;

use super::context::{Context, Rows};
use super::routes;
use crate::downtime::planned_downtime;
use crate::fields::{Certificate, Fields, HostFields, Ref};
use crate::host_errors::Errors;
use crate::row::{List, Row, id_of};
use crate::words::{ITEMS_MAX, items};

/// The most hosts of one Ingress that have a row.
pub(crate) const HOSTS_MAX: usize = 200;
/// The counters of a host date a request by the start of its step, which is at most this long.
const STEP_SECONDS: i64 = 60;

pub(super) fn rows(context: &Context, key: &Key, entry: &CachedObject) -> Option<Rows> {
    let object = entry.get::<Ingress>()?;
    let is_served = ingress::is_served(context.cache, object);
    let is_stopped = stack_of(context.cache, entry).is_some_and(is_stopped);
    let row = |(summary, secret): (HostSummary, Option<String>)| {
        let fields = Box::new(fields(context, key, &summary));
        let served = || {
            host::findings(context.cache, entry.meta(), &summary, secret.as_deref(), &context.clock)
        };
        let (status, mut findings) = match (is_served, &secret) {
            (false, _) => ("Not served", vec![host::unserved()]),
            _ if is_stopped => ("Stopped", Vec::new()),
            (true, None) => ("HTTP", served()),
            (true, Some(_)) => ("HTTPS", served()),
        };
        findings.extend(of_requests(context, key, entry, &summary).filter(|_| !is_stopped));
        if is_served && !is_stopped && !findings.iter().any(lacks_replicas) {
            // Visitors notice this, so it goes before other warnings.
            findings.splice(..0, of_routes(context, key, entry, &summary));
        }

        // The Ingress of a label has a generated name, and so has its Service.
        let title = entry.meta().controller().map(|_| summary.host.clone());
        if let (Some(_), [app]) = (&title, &fields.apps[..]) {
            findings.iter_mut().for_each(|finding| name_backend(finding, app));
        }
        let row = Row::new(List::Hosts, key, status, Fields::Host(fields));
        row.part(&summary.host).titled(title).created(entry.meta()).finish(findings)
    };
    let own: Vec<Arc<Row>> =
        ingress::hosts_of(context.cache, object, HOSTS_MAX).into_iter().map(row).collect();
    Some(Rows { own, moved: None })
}

/// The stack of the service whose label has made an Ingress.
fn stack_of<'c>(cache: &'c Cache, ingress: &CachedObject) -> Option<&'c CachedObject> {
    let (key, workload) = cache.by_uid(ingress.controller()?)?;
    let label = workload.meta().labels.get(LABEL_DOCKER_STACK)?;
    let StackName { namespace, name } = StackName::of_label(key.namespace(), label)?;
    cache.entry(&Key::new(STACKS, Some(&namespace), &name)).map(|stack| &**stack)
}

/// The sites of a stopped stack are down on purpose.
pub(super) fn is_stopped(stack: &CachedObject) -> bool {
    stack.get::<Stack>().is_some_and(|stack| stack.spec.version.stopped)
}

fn name_backend(finding: &mut Finding, Ref(key, title): &Ref) {
    if let Cause::Host(HostCause::NoEndpoint { backend, .. }) = &mut finding.cause
        && let Some((_, port)) = backend.split_once(':')
    {
        *backend = format!("{}:{port}", title.as_ref().unwrap_or(&key.name));
    }
}

fn fields(context: &Context, key: &Key, summary: &HostSummary) -> HostFields {
    let routes = summary.routes.iter();
    let backends =
        BTreeSet::from_iter(routes.clone().map(|route| (&route.backend, route.endpoints)));
    let mut apps = BTreeMap::new();
    for (backend, _) in &backends {
        let name = backend.split(':').next().unwrap_or_default();
        let service = id_of(&Key::new(SERVICES, key.namespace.as_deref(), name));
        if let Some(Fields::Service(service)) =
            context.tables.row(List::Services, &service).map(|row| &row.fields)
        {
            apps.extend(service.apps.iter().map(|app| (&app.0, app)));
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
        apps: apps.into_values().take(ITEMS_MAX).cloned().collect(),
    }
}

fn of_requests(
    context: &Context,
    key: &Key,
    entry: &CachedObject,
    summary: &HostSummary,
) -> Option<Finding> {
    let Context { cache, paths, host_errors, .. } = context;
    let Errors { percent, since, last } = *host_errors.get(&(key.clone(), summary.host.clone()))?;
    let finding = host::server_errors(cache, key.namespace(), &summary.host, percent, since);
    if matches!(finding.cause, Cause::Host(HostCause::ServerErrors { closed: Some(_), .. })) {
        return Some(finding);
    }

    // After a start, the latest requests may still be those to the stopped stack.
    let stack = stack_of(cache, entry).and_then(|stack| stack.get::<Stack>());
    let downtime = stack.map(|stack| planned_downtime(cache, &stack.full_name()));
    if downtime.iter().flatten().any(|it| it.start - STEP_SECONDS < last && last <= it.end) {
        return None;
    }

    if let Some(problem) = paths.cutting_off(cache, summary) {
        let cause = Cause::Host(HostCause::CutOff { percent, node: problem.node.clone() });
        return Some(Finding { cause, ..finding });
    }
    (!paths.was_cut_off(summary, last)).then_some(finding)
}

fn lacks_replicas(finding: &Finding) -> bool {
    finding.is_problem && matches!(finding.cause, Cause::Host(HostCause::NoEndpoint { .. }))
}

/// `None` if the errors come from the proxy, as in maintenance mode or a network partition.
fn of_routes(
    context: &Context,
    key: &Key,
    entry: &CachedObject,
    summary: &HostSummary,
) -> Option<Finding> {
    let Context { cache, paths, route_errors, .. } = context;
    let failing = route_errors.of(cache, &(key.clone(), summary.host.clone()))?;
    let is_explained = ingress::closed_route_on(cache, key.namespace(), &summary.host).is_some()
        || paths.cutting_off(cache, summary).is_some();
    (!is_explained).then(|| routes::finding(cache, key, stack_of(cache, entry), failing))
}
