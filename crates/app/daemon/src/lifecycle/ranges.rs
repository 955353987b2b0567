//! Chooses the pod and Service ranges of a new cluster.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{ClusterRanges, RequestedRanges};
use pontoon_join::host;
use pontoon_model::host_networks::{HostNetworks, is_private_route, overlap};
use pontoon_model::names::{CLUSTER_CIDR, SERVICE_CIDR};

/// The requested ranges, and for the missing ones a range that this host doesn't use.
///
/// # Errors
/// When the two ranges overlap, or the host's networks cannot be read.
pub(super) async fn choose(requested: RequestedRanges) -> Result<ClusterRanges, RpcError> {
    let found = host::host_network()?.foreign_networks(is_private_route).await;
    let found = found.map_err(|error| RpcError::internal(&error))?;
    let ranges = complete(requested, &HostNetworks::new(found.addresses, found.routes));

    let ClusterRanges { pods, services } = ranges;
    if overlap(&pods, &services) {
        return Err(RpcError::bad_request(format!(
            "--cluster-cidr {pods} and --service-cidr {services} overlap; choose separate ranges"
        )));
    }
    tracing::info!(%pods, %services, "the address ranges of the new cluster");
    Ok(ranges)
}

fn complete(requested: RequestedRanges, host: &HostNetworks) -> ClusterRanges {
    let parse = |text: &str| text.parse::<Ipv4Net>().expect("the default is a network");
    let default_services = parse(SERVICE_CIDR);
    let pods = requested.pods.unwrap_or_else(|| {
        free_range(parse(CLUSTER_CIDR), requested.services.unwrap_or(default_services), host)
    });
    let services = requested.services.unwrap_or_else(|| free_range(default_services, pods, host));
    ClusterRanges { pods, services }
}

/// The `default` range, unless the host uses it. Then it is the next /16 in 10.0.0.0/8 that is free
/// and doesn't overlap `other`, if there is one.
fn free_range(default: Ipv4Net, other: Ipv4Net, host: &HostNetworks) -> Ipv4Net {
    let is_free = |range: &Ipv4Net| !host.specific_ranges().any(|used| overlap(range, &used));
    if is_free(&default) {
        return default;
    }
    let start = default.addr().octets()[1];
    // Private networks and overlay networks both start at 10.0.0.0, so downwards is the last resort.
    let seconds = (start..=u8::MAX).chain((1..start).rev());
    let mut candidates =
        seconds.map(|second| Ipv4Net::new_assert(Ipv4Addr::new(10, second, 0, 0), 16));
    candidates.find(|range| is_free(range) && !overlap(range, &other)).unwrap_or(default)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(pods: Option<&str>, routes: &[&str]) -> [String; 2] {
        let routes = routes.iter().map(|route| route.parse().unwrap()).collect();
        let requested = RequestedRanges { pods: pods.map(|p| p.parse().unwrap()), services: None };
        let ranges = complete(requested, &HostNetworks::new(Vec::new(), routes));
        [ranges.pods.to_string(), ranges.services.to_string()]
    }

    #[test]
    fn the_defaults_only_move_for_a_specific_network() {
        let defaults = [CLUSTER_CIDR, SERVICE_CIDR];
        assert_eq!(chosen(None, &["10.0.0.0/8", "0.0.0.0/1", "10.0.0.0/16"]), defaults);
        let routes = ["10.244.7.0/24", "10.96.0.0/12"];
        assert_eq!(chosen(None, &routes), ["10.245.0.0/16", "10.112.0.0/16"]);
        assert_eq!(chosen(None, &["10.128.0.0/9"]), ["10.127.0.0/16", SERVICE_CIDR]);
    }

    #[test]
    fn a_requested_range_is_kept_and_avoided() {
        let routes = ["10.96.0.0/24", "10.97.0.0/24"];
        assert_eq!(chosen(Some("10.97.0.0/16"), &routes), ["10.97.0.0/16", "10.98.0.0/16"]);
        assert_eq!(chosen(Some("10.98.0.0/16"), &routes), ["10.98.0.0/16", "10.99.0.0/16"]);
    }
}
