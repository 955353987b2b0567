//! The hosts that Ingresses serve, and their certificates.

mod own_certificate;

use std::collections::BTreeSet;

use http::{Method, Response};
use k8s_openapi::api::core::v1::Node;
use pontoon_admin_types::cluster::status::CertificateOverview;
use pontoon_admin_types::services::ingress::{
    HostCertificate, HostList, ListedHost, ListedRoute, SiteAddresses,
};
use pontoon_cache::{Cache, Key};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_controllers::ingress::{self, CertificateSummary, HostSummary, RouteSummary};
use pontoon_controllers::label_routes::with_unread_traefik_labels;
use pontoon_diagnosis::cause::HostCause;
use pontoon_diagnosis::host::idle_backends;
use pontoon_http::{Body, UrlQuery};
use pontoon_model::names::ANNOTATION_DOCKER_NAME;
use pontoon_model::resource::{INGRESSES, STACKS};
use pontoon_routes::ingress::HostTls;
use pontoon_traffic::owners::stack_of;

use crate::caller::Caller;
use crate::listeners;
use crate::member::{Manager, Member};

/// How many lists that ask the nodes about listening ports a user can run at once.
const USER_PROBES_MAX: usize = 4;

/// Lists the nodes' addresses, for a user who deploys sites in the namespace of the query.
pub(crate) fn addresses(caller: Caller<'_>, query: &UrlQuery) -> Result<SiteAddresses, RpcError> {
    caller.require("update", STACKS, query.first("namespace").map_or("", String::as_str))?;
    let view = caller.manager.view.read();
    let of_nodes =
        view.list::<Node>(None).filter_map(|node| node.status.as_ref()?.addresses.as_ref());
    let addresses = of_nodes.flatten().filter_map(|one| one.address.parse().ok());
    Ok(SiteAddresses { addresses: addresses.collect() })
}

/// `path` has the segments after `ingress`.
pub(crate) async fn serve(
    member: &Member,
    caller: Caller<'_>,
    (method, path, query): (&Method, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let change = match (method, path) {
        (&Method::GET, []) => return Ok(json(&list(member, caller, query).await?)),
        (&Method::PUT, [host, "certificate"]) => {
            let upload = read_json(body).await?;
            own_certificate::change(member, caller, host, Some(upload), query).await?
        }
        (&Method::DELETE, [host, "certificate"]) => {
            own_certificate::change(member, caller, host, None, query).await?
        }
        _ => return Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    };
    Ok(json(&change))
}

/// Deployers see the hosts of their namespace, because they can read them in its stacks anyway.
fn require_list(caller: Caller<'_>, namespace: &str) -> Result<(), RpcError> {
    caller
        .require("list", STACKS, namespace)
        .or_else(|_| caller.require("list", INGRESSES, namespace))
}

/// Lists the hosts of the query's namespace, or of all the namespaces that the caller may see.
async fn list(member: &Member, caller: Caller<'_>, query: &UrlQuery) -> Result<HostList, RpcError> {
    let visible = match query.first("namespace") {
        Some(namespace) => {
            require_list(caller, namespace)?;
            BTreeSet::from([namespace.clone()])
        }
        None => &caller.namespaces(INGRESSES) | &caller.namespaces(STACKS),
    };
    let is_visible = |name: &str| visible.contains(namespace_of(name));

    let view = &caller.manager.view;
    let mut hosts = hosts_with_problems(&view.read(), &is_visible);
    if query.first("probe").is_none_or(|probe| probe != "false") {
        let _turn = caller.take_turn("lists of domains", USER_PROBES_MAX)?;
        listeners::add_problems(member, &mut hosts).await;
    }

    let cache = view.read();
    let unread = with_unread_traefik_labels(&cache).into_iter().map(|workload| {
        format!("{}/{}", workload.namespace.unwrap_or_default(), workload.name.unwrap_or_default())
    });
    let backends = pontoon_controllers::gateway_routes::backends(&cache).into_iter();
    Ok(HostList {
        hosts: hosts.into_iter().map(|host| listed_host(&cache, host, &is_visible)).collect(),
        unserved: ingress::unserved(&cache).into_iter().filter(|name| is_visible(name)).collect(),
        gateway_backends: backends.filter(|(namespace, ..)| is_visible(namespace)).collect(),
        unread_traefik_labels: unread.filter(|name| is_visible(name)).collect(),
        warning: caller.manager.quorum.problem(),
    })
}

/// The first part of `NAMESPACE/NAME`.
fn namespace_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(namespace, _)| namespace)
}

fn listed_host(
    cache: &Cache,
    summary: HostSummary,
    is_visible: &dyn Fn(&str) -> bool,
) -> ListedHost {
    let no_certificate =
        summary.certificate.is_none().then(|| why_no_certificate(cache, &summary, is_visible));
    let HostSummary { host, routes, certificate, problems } = summary;
    let routes = routes.into_iter().map(|route| {
        let (stack, service) = service_of(cache, &route.ingress).unzip();
        ListedRoute {
            path: route.path,
            ingress: route.ingress,
            backend: route.backend,
            endpoints: route.endpoints,
            stack,
            service,
        }
    });
    let certificate = certificate.map(host_certificate);
    ListedHost { host, routes: routes.collect(), certificate, no_certificate, problems }
}

fn why_no_certificate(
    cache: &Cache,
    host: &HostSummary,
    is_visible: &dyn Fn(&str) -> bool,
) -> String {
    let is_of_gateway = |route: &RouteSummary| route.ingress.matches('/').count() > 1;
    let Some(source) = ingress::tls_source(cache, &host.host) else {
        return match host.routes.iter().any(is_of_gateway) {
            true => "chosen by its Gateway",
            false => "HTTP only",
        }
        .to_owned();
    };
    match source.tls {
        _ if !is_visible(&source.namespace) => "chosen by another namespace".to_owned(),
        HostTls { secret: None, .. } => "uses the proxy's default".to_owned(),
        HostTls { is_managed: true, .. } => "not issued yet".to_owned(),
        HostTls { secret: Some(name), .. } => format!("the Secret {name} is missing or invalid"),
    }
}

/// The stack of an Ingress, and the short name of its service.
fn service_of(cache: &Cache, ingress: &str) -> Option<(String, String)> {
    let stack = stack_of(cache, ingress)?;
    let (namespace, name) = ingress.split_once('/')?;
    let entry = cache.entry(&Key::new(INGRESSES, Some(namespace), name))?;
    let (key, workload) = cache.by_uid(entry.controller()?)?;
    let full_name = workload.meta().annotations.get(ANNOTATION_DOCKER_NAME).unwrap_or(&key.name);
    let short_name = full_name.strip_prefix(&format!("{}_", stack.name)).unwrap_or(full_name);
    Some((stack.name.clone(), short_name.to_owned()))
}

fn hosts_with_problems(cache: &Cache, is_visible: &dyn Fn(&str) -> bool) -> Vec<HostSummary> {
    let mut hosts = ingress::hosts_in(cache, is_visible);
    for host in &mut hosts {
        let idle = idle_backends(cache, host);
        host.problems.extend(idle.iter().map(HostCause::sentence));
        let certificate = host.certificate.as_ref();
        host.problems.extend(certificate.and_then(|certificate| certificate.problem.clone()));
    }
    hosts
}

fn host_certificate(certificate: CertificateSummary) -> HostCertificate {
    HostCertificate {
        secret: certificate.secret,
        names: certificate.names,
        issuer: certificate.issuer,
        self_signed: certificate.self_signed,
        not_before: certificate.not_before,
        not_after: certificate.not_after,
        problem: certificate.problem,
        automatic: Some(certificate.is_managed),
    }
}

/// Counts the certificates, and finds the next to expire. `None` if there are no certificates.
pub(crate) fn certificate_overview(manager: &Manager) -> Option<CertificateOverview> {
    let all = ingress::certificates(&manager.view.read());
    let count = all.len();
    let self_signed = all.iter().filter(|certificate| certificate.self_signed).count();
    let first = all.into_iter().min_by_key(|certificate| certificate.not_after)?;
    Some(CertificateOverview { count, self_signed, first_to_expire: host_certificate(first) })
}
