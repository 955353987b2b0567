//! The admission step for the settings `dns-records` and `dns-forward`. Validation checks their
//! syntax, and this step checks what depends on the cluster.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::{Node, Service};
use pontoon_model::dns_service;
use pontoon_model::names::{DNS_SERVICE, NAMESPACE_SYSTEM};
use pontoon_model::resource::{NAMESPACES, NODES, Resource, SERVICES};
use pontoon_model::settings::dns::ForwardedZones;
use pontoon_model::settings::{DNS_FORWARD, Setting};
use pontoon_model::status::Status;
use serde_json::Value;

use crate::options::ListOptions;
use crate::storage::Storage;

pub(crate) fn applies_to(resource: &Resource, name: &str) -> bool {
    name == NAMESPACE_SYSTEM && resource == NAMESPACES
}

pub(crate) async fn check(
    storage: &Storage,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let forbidden = |why: String| Err(Status::forbidden(NAMESPACES, NAMESPACE_SYSTEM, &why));
    let forward = text(new, DNS_FORWARD)
        .filter(|new| old.and_then(|old| text(old, DNS_FORWARD)) != Some(*new));
    let Some(Ok(zones)) = forward.map(str::parse::<ForwardedZones>) else {
        return Ok(());
    };
    let own = cluster_dns_addresses(storage).await?;
    match zones.servers().find(|server| server.port() == 53 && own.contains(&server.ip())) {
        Some(server) => forbidden(format!(
            "dns-forward would create a loop, because {} is the cluster's own DNS server; to point \
             a name at a Service, use the setting dns-records",
            server.ip()
        )),
        None => Ok(()),
    }
}

fn text(system: &Value, setting: Setting) -> Option<&str> {
    system["metadata"]["annotations"][setting.annotation()].as_str()
}

/// The nodes' pod gateways, and the address of the built-in Service `kube-dns`.
async fn cluster_dns_addresses(storage: &Storage) -> Result<Vec<IpAddr>, Status> {
    let all = ListOptions::default();
    let nodes = storage.list(NODES, None, &all).await?.items;
    let services = storage.list(SERVICES, Some(NAMESPACE_SYSTEM), &all).await?.items;

    let nodes = nodes.iter().filter_map(|node| node.typed::<Node>().ok());
    let gateways = nodes.filter_map(|node| node.spec?.pod_cidr?.parse::<Ipv4Net>().ok());
    let mut addresses = Vec::from_iter(gateways.filter_map(|range| range.hosts().next()));

    let service = services.iter().find(|service| service.meta.name == DNS_SERVICE);
    let service = service.and_then(|service| service.typed::<Service>().ok());
    let service = service.filter(dns_service::is_built_in);
    addresses.extend(service.and_then(|it| it.spec?.cluster_ip?.parse::<Ipv4Addr>().ok()));
    Ok(addresses.into_iter().map(IpAddr::V4).collect())
}
