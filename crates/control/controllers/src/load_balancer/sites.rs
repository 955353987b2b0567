//! The ports of the nodes on which the built-in proxy serves sites.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, CacheChange, gateway_kind};
use pontoon_model::resource::INGRESSES;
use pontoon_routes::gateway::objects::Kind;
use pontoon_routes::table::{HTTP_PORT, HTTPS_PORT};

use crate::gateway_routes::OwnGateway;
use crate::ingress::{changes_classes, goes_to_traefik, handover, has_same_routes, is_served};

/// Whether a site would stop responding if the Service got this TCP port on the nodes.
pub(super) fn would_stop(cache: &Cache, service: &Service, port: u16) -> bool {
    let has_ingress = || {
        let takes_over = handover::leads_to_ready_traefik(cache, service);
        let mut served = cache.list::<Ingress>(None).filter(|one| is_served(cache, one));
        served.any(|ingress| !takes_over || !goes_to_traefik(cache, ingress))
    };
    // The proxy needs the port on the node even for a Gateway with its own address.
    let gateways = cache.gateway_entries(Kind::Gateway, None);
    let mut gateways = gateways.filter_map(|(key, _)| OwnGateway::of(cache, key));
    ([HTTP_PORT, HTTPS_PORT].contains(&port) && has_ingress())
        || gateways.any(|gateway| gateway.accepted().any(|listener| listener.port == port))
}

/// Whether a change may alter [`would_stop`].
pub(super) fn is_changed_by(change: &CacheChange) -> bool {
    (change.key.is(INGRESSES) && !has_same_routes(change))
        || matches!(gateway_kind(&change.key), Some(Kind::Gateway | Kind::GatewayClass))
        || changes_classes(change)
}
