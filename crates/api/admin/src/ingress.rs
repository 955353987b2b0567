//! The hosts that Ingresses serve, and their certificates.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pontoon_admin_types::cluster::status::CertificateOverview;
use pontoon_admin_types::services::ingress::{
    HostCertificate, HostList, ListedHost, ListedRoute, SiteAddresses,
};
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::ingress::{self, CertificateSummary, HostSummary};
use pontoon_controllers::label_routes::with_unread_traefik_labels;
use pontoon_diagnosis::cause::HostCause;
use pontoon_diagnosis::host::idle_backends;
use pontoon_http::UrlQuery;
use pontoon_model::resource::STACKS;

use crate::caller::Caller;
use crate::daemon::Daemon;
use crate::listeners;
use crate::member::Manager;

/// Lists the nodes' addresses, for a user who deploys sites in the namespace of the query.
pub(crate) fn addresses(caller: Caller<'_>, query: &UrlQuery) -> Result<SiteAddresses, RpcError> {
    caller.require("update", STACKS, query.first("namespace").map_or("", String::as_str))?;
    let view = caller.manager.view.read();
    let of_nodes =
        view.list::<Node>(None).filter_map(|node| node.status.as_ref()?.addresses.as_ref());
    let addresses = of_nodes.flatten().filter_map(|one| one.address.parse().ok());
    Ok(SiteAddresses { addresses: addresses.collect() })
}

/// Lists the hosts.
pub(crate) async fn list(daemon: &Arc<dyn Daemon>) -> Result<HostList, RpcError> {
    let member = daemon.member().await?;
    let manager = member.manager()?;
    let mut hosts = hosts_with_problems(&manager.view.read());
    listeners::add_problems(&member, &mut hosts).await;
    let unserved = ingress::unserved(&manager.view.read());
    let gateway_backends = pontoon_controllers::gateway_routes::backends(&manager.view.read());
    let unread = with_unread_traefik_labels(&manager.view.read());
    let unread = Vec::from_iter(unread.into_iter().map(|workload| {
        format!("{}/{}", workload.namespace.unwrap_or_default(), workload.name.unwrap_or_default())
    }));
    Ok(HostList {
        hosts: hosts.into_iter().map(listed_host).collect(),
        unserved,
        gateway_backends: gateway_backends.into_iter().collect(),
        unread_traefik_labels: unread,
        warning: manager.quorum.problem(),
    })
}

fn listed_host(HostSummary { host, routes, certificate, problems }: HostSummary) -> ListedHost {
    let routes = routes.into_iter().map(|route| ListedRoute {
        path: route.path,
        ingress: route.ingress,
        backend: route.backend,
        endpoints: route.endpoints,
    });
    let certificate = certificate.map(host_certificate);
    ListedHost { host, routes: routes.collect(), certificate, problems }
}

fn hosts_with_problems(cache: &Cache) -> Vec<HostSummary> {
    let mut hosts = ingress::hosts(cache);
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
