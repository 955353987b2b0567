//! Finds the addresses of a channel's server, and keeps a namespace's channel out of the cluster.

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Service};
use pontoon_cache::Cache;
use pontoon_egress::Route;
use pontoon_ip_family::metadata::is_link_local_or_metadata;
use pontoon_manager::view::View;
use pontoon_model::settings::ipv6_prefix;

use crate::channel::Channel;

/// The way to a server that speaks HTTP. Behind a proxy, the leader may be unable to look names up.
/// It still has to for a namespace's channel, which could else enter the cluster through the proxy.
pub(crate) async fn route(view: &View, channel: &Channel) -> Result<Route, String> {
    let route = Route::of(&channel.url);
    if !matches!(route, Route::Proxy(_)) {
        return of(view, channel).await.map(Route::Addresses);
    }

    if channel.namespace.is_some() || channel.host().parse::<IpAddr>().is_ok() {
        of(view, channel).await?;
    }
    Ok(route)
}

/// The addresses to try, in their order.
pub(crate) async fn of(view: &View, channel: &Channel) -> Result<Vec<IpAddr>, String> {
    let (host, own) = (channel.host(), channel.namespace.as_deref());
    if let Some((name, namespace)) = service_in(host) {
        if own.is_some_and(|own| own != namespace) {
            return Err(format!("{host} is a Service of another namespace"));
        }
        let service = view.read().get::<Service>(Some(namespace), name).cloned();
        let address = service.and_then(|it| it.spec.as_ref()?.cluster_ip.as_ref()?.parse().ok());
        return Ok(vec![address.ok_or(format!("{host} is not a Service with a cluster IP"))?]);
    }

    let found = pontoon_dial::resolver::addresses(host).await;
    let found = found.map_err(|error| format!("look up {host}: {error}"))?;
    let cache = view.read();
    match found.iter().find_map(|address| refusal(&cache, address.to_canonical(), own.is_some())) {
        Some(why) => Err(format!("{host} {why}")),
        None => Ok(found),
    }
}

/// The name and the namespace in `NAME.NAMESPACE.svc`. A manager does not use the cluster's DNS.
fn service_in(host: &str) -> Option<(&str, &str)> {
    host.strip_suffix(".cluster.local").unwrap_or(host).strip_suffix(".svc")?.split_once('.')
}

/// The leader sends from its own machine, which no NetworkPolicy holds back.
fn refusal(cache: &Cache, address: IpAddr, is_of_namespace: bool) -> Option<&'static str> {
    if is_link_local_or_metadata(address) || address.is_unspecified() || address.is_multicast() {
        return Some("is a link-local, metadata, multicast or unspecified address");
    }

    let ipv6 = ipv6_prefix(cache.setting_annotations()).map(|it| IpNet::V6(it.all()));
    let ranges = [cache.settings.cluster_cidr, cache.settings.service_cidr].map(IpNet::from);
    let statuses = cache.list::<Node>(None).filter_map(|node| node.status.as_ref());
    let mut of_nodes = statuses.flat_map(|status| status.addresses.iter().flatten());
    let is_inside = address.is_loopback()
        || ranges.into_iter().chain(ipv6).any(|range| range.contains(&address))
        || of_nodes.any(|own| own.address.parse() == Ok(address));
    (is_of_namespace && is_inside).then_some(
        "is an address inside the cluster; to send alerts to a Service in the channel's \
         namespace, use NAME.NAMESPACE.svc",
    )
}

#[cfg(test)]
mod tests {
    use pontoon_cache::ClusterSettings;

    use super::*;

    #[test]
    fn a_namespace_reaches_less_than_the_cluster() {
        let cache = Cache::new(ClusterSettings::default());
        let [pod, service] = [cache.settings.cluster_cidr, cache.settings.service_cidr];
        for (address, allowed) in [
            ("192.0.2.1".to_owned(), [true, true]),
            ("127.0.0.1".to_owned(), [true, false]),
            ("::1".to_owned(), [true, false]),
            (pod.broadcast().to_string(), [true, false]),
            (service.broadcast().to_string(), [true, false]),
            ("169.254.0.1".to_owned(), [false, false]),
            ("100.100.100.200".to_owned(), [false, false]),
            ("0.0.0.0".to_owned(), [false, false]),
        ] {
            let found =
                [false, true].map(|own| refusal(&cache, address.parse().unwrap(), own).is_none());
            assert_eq!(found, allowed, "{address}");
        }
    }

    #[test]
    fn services_have_two_names() {
        for host in ["am.ops.svc", "am.ops.svc.cluster.local"] {
            assert_eq!(service_in(host), Some(("am", "ops")));
        }
        assert_eq!(service_in("am.ops.svc.example.com"), None);
    }
}
