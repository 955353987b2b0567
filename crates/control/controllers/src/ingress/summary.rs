//! The served hosts with their backends, certificates and problems, for `pontoon ingress ls`,
//! `pontoon status` and the dashboard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_model::certificate_problem::{CertificateProblem, CertificateProblemKind};
use pontoon_model::ingress_problem::Problem;
use pontoon_model::names::LABEL_MANAGED_CERTIFICATE;
use pontoon_routes::certificate::describe;
use pontoon_routes::ingress::{HostTls, References, ServicePort, Site, assemble};
use pontoon_routes::table::{ANY_HOST, Certificate};
use serde::Serialize;

use super::backends::{BackendPod, ready_endpoints, sample_pods};
use super::served::{is_served, secret, served, site};
use super::{gateway_summary, problems};

/// cert-manager puts it on the Secrets that it has issued.
pub const ANNOTATION_CERT_MANAGER: &str = "cert-manager.io/certificate-name";
use crate::gateway_routes::oldest_claim;

#[derive(Debug, Serialize)]
pub struct HostSummary {
    /// `*` for the rules without a host.
    pub host: String,
    pub routes: Vec<RouteSummary>,
    pub certificate: Option<CertificateSummary>,
    /// Those that controllers have written into the host's Ingresses and routes.
    pub problems: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct RouteSummary {
    /// `*` for a default backend.
    pub path: String,
    /// As `NAMESPACE/NAME`; a route of Gateway API as `NAMESPACE/KIND/NAME`.
    pub ingress: String,
    /// As `SERVICE:PORT`; `-` for a rule of Gateway API without a valid one.
    pub backend: String,
    /// How many are ready; `None` for an ExternalName, and without a backend.
    pub endpoints: Option<usize>,
    #[serde(skip)]
    pub port: Option<ServicePort>,
    /// Some of the pods.
    #[serde(skip)]
    pub pods: Vec<BackendPod>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateSummary {
    /// As `NAMESPACE/NAME`.
    pub secret: String,
    pub names: Vec<String>,
    pub issuer: String,
    pub self_signed: bool,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// Why the cluster has got no certificate from the CA, or no new one.
    pub problem: Option<String>,
    #[serde(skip)]
    pub problem_kind: Option<CertificateProblemKind>,
    /// Whether Pontoon or cert-manager renews it.
    #[serde(skip)]
    pub is_managed: bool,
}

/// All hosts, by name.
#[must_use]
pub fn hosts(cache: &Cache) -> Vec<HostSummary> {
    hosts_in(cache, &|_| true)
}

/// The hosts that some namespaces name, without the routes, problems and certificates of others.
#[must_use]
pub fn hosts_in(cache: &Cache, is_visible: &dyn Fn(&str) -> bool) -> Vec<HostSummary> {
    let served = cache.list::<Ingress>(None).filter(|ingress| is_served(cache, ingress));
    let sites = Vec::from_iter(served.map(|ingress| site(cache, ingress)));
    let mut by_host: BTreeMap<&str, Vec<&Site>> = BTreeMap::new();
    for site in &sites {
        site.references.hosts.keys().for_each(|host| by_host.entry(host).or_default().push(site));
    }
    let hosts = by_host
        .into_iter()
        .filter(|(_, sites)| sites.iter().any(|site| is_visible(&site.namespace)))
        .filter_map(|(name, sites)| host(cache, name, &sites, problems::written, is_visible));
    let mut hosts = BTreeMap::from_iter(hosts.map(|summary| (summary.host.clone(), summary)));
    for row in gateway_summary::rows(cache) {
        let gateway_summary::Row { host, path, source, backend, problems } = row;
        if !is_visible(source.split('/').next().unwrap_or_default()) {
            continue;
        }
        let summary = hosts.entry(host).or_insert_with_key(|host| HostSummary {
            host: host.clone(),
            routes: Vec::new(),
            certificate: None,
            problems: Vec::new(),
        });
        let port = backend.as_ref().map(ServicePort::of_backend);
        let endpoints = port.as_ref().and_then(|port| ready_endpoints(cache, port));
        let pods = port.as_ref().map(|port| sample_pods(cache, port)).unwrap_or_default();
        let backend = backend.map_or("-".to_owned(), |(_, name, port)| format!("{name}:{port}"));
        for problem in problems.iter().map(|problem| format!("{source}: {problem}")) {
            if !summary.problems.contains(&problem) {
                summary.problems.push(problem);
            }
        }
        summary.routes.push(RouteSummary { path, ingress: source, backend, endpoints, port, pods });
    }
    hosts.into_values().collect()
}

/// The first hosts of one Ingress, without what others add to them and without the problems in its
/// annotation. Each comes with the name of the Secret that should have its certificate.
#[must_use]
pub fn hosts_of(
    cache: &Cache,
    ingress: &Arc<Ingress>,
    most: usize,
) -> Vec<(HostSummary, Option<String>)> {
    let own = site(cache, ingress);
    let summaries = own.references.hosts.iter().take(most).filter_map(|(name, tls)| {
        Some((
            host(cache, name, &[&own], |_| Vec::new(), &|_| true)?,
            tls.as_ref().and_then(|tls| tls.secret.clone()),
        ))
    });
    summaries.collect()
}

/// Whether an Ingress of the namespace may have routes on a host. `*` is any other host.
#[must_use]
pub fn is_admitted(cache: &Cache, namespace: &str, host: &str) -> bool {
    let name = if host == "*" { ANY_HOST } else { host };
    let ingresses = served(cache, &Relation::Host(name.to_owned()));
    let sites = Vec::from_iter(ingresses.map(|ingress| site(cache, ingress)));
    let Some(assembled) = assemble(name, sites.iter().collect(), oldest_claim(cache, name, None))
    else {
        return false;
    };
    let mut own = sites.iter().filter(|site| site.namespace == namespace);
    own.any(|site| assembled.admitted.contains(&site.source.as_str()))
}

/// The Ingress that decides which certificate a host is served with.
#[derive(Debug)]
pub struct TlsSource {
    pub namespace: String,
    /// As `NAMESPACE/NAME`.
    pub ingress: String,
    pub tls: HostTls,
}

/// `None` unless an Ingress that may use the host serves it over HTTPS.
#[must_use]
pub fn tls_source(cache: &Cache, host: &str) -> Option<TlsSource> {
    let name = if host == "*" { ANY_HOST } else { host };
    let ingresses = served(cache, &Relation::Host(name.to_owned()));
    let sites = Vec::from_iter(ingresses.map(|ingress| site(cache, ingress)));
    let (site, tls) =
        assemble(name, sites.iter().collect(), oldest_claim(cache, name, None))?.tls?;
    Some(TlsSource {
        namespace: site.namespace.clone(),
        ingress: site.source.clone(),
        tls: tls.clone(),
    })
}

/// The Ingresses that nodes do not serve, as `NAMESPACE/NAME`.
#[must_use]
pub fn unserved(cache: &Cache) -> Vec<String> {
    let others = cache.list::<Ingress>(None).filter(|ingress| !is_served(cache, ingress));
    let keys = others.map(|ingress| super::key_of(ingress));
    keys.map(|key| format!("{}/{}", key.namespace(), key.name)).collect()
}

fn host(
    cache: &Cache,
    name: &str,
    sites: &[&Site],
    written: fn(&Ingress) -> Vec<Problem<&str>>,
    is_visible: &dyn Fn(&str) -> bool,
) -> Option<HostSummary> {
    let assembled = assemble(name, sites.to_vec(), oldest_claim(cache, name, None))?;
    let certificate = assembled
        .tls
        .filter(|(site, _)| is_visible(&site.namespace))
        .and_then(|(site, tls)| certificate(cache, &site.namespace, tls.secret.as_ref()?));
    let (mut routes, mut problems) = (Vec::new(), Vec::new());
    for site in sites.iter().filter(|site| is_visible(&site.namespace)) {
        let own = written(&site.ingress).into_iter().map(|problem| match sites.len() {
            1 => problem.text.to_owned(),
            _ => format!("{}: {}", site.source, problem.text),
        });
        problems.extend(own);
        for (path, port) in
            site.paths(name).filter(|_| assembled.admitted.contains(&site.source.as_str()))
        {
            let (backend, endpoints) =
                (format!("{}:{}", port.service.1, port.port), ready_endpoints(cache, port));
            routes.push(RouteSummary {
                path: path.to_owned(),
                ingress: site.source.clone(),
                backend,
                endpoints,
                port: Some(port.clone()),
                pods: sample_pods(cache, port),
            });
        }
    }
    problems.dedup();
    let host = if name == ANY_HOST { "*" } else { name }.to_owned();
    Some(HostSummary { host, routes, certificate, problems })
}

fn certificate(cache: &Cache, namespace: &str, name: &str) -> Option<CertificateSummary> {
    let secret = secret(cache, namespace, name)?;
    let info = describe(&Certificate::of(&secret)?).ok()?;
    let problem = secret.metadata.annotations.as_ref().and_then(CertificateProblem::read);
    let label = secret.metadata.labels.as_ref().and_then(|all| all.get(LABEL_MANAGED_CERTIFICATE));
    let annotations = secret.metadata.annotations.as_ref();
    let is_managed = label.is_some_and(|value| value == "true")
        || annotations.is_some_and(|all| all.contains_key(ANNOTATION_CERT_MANAGER));
    Some(CertificateSummary {
        is_managed,
        secret: format!("{namespace}/{name}"),
        names: info.names,
        issuer: info.issuer,
        self_signed: info.is_self_signed,
        not_before: info.not_before,
        not_after: info.not_after,
        problem_kind: problem.as_ref().map(|problem| problem.kind),
        problem: problem.map(|problem| problem.text),
    })
}

/// The certificates of the served Ingresses.
#[must_use]
pub fn certificates(cache: &Cache) -> Vec<CertificateSummary> {
    let mut secrets = BTreeSet::new();
    for ingress in cache.list::<Ingress>(None).filter(|ingress| is_served(cache, ingress)) {
        let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
        let names = References::of(ingress).hosts.into_values().filter_map(|tls| tls?.secret);
        secrets.extend(names.map(|name| (namespace, name)));
    }
    secrets.iter().filter_map(|(namespace, name)| certificate(cache, namespace, name)).collect()
}
