//! A Gateway that is live at the shared addresses stays there when the cluster gets a pool, because
//! DNS records point at them.

use k8s_openapi::api::core::v1::{Node, Service};
use pontoon_cache::{Cache, CachedObject};
use pontoon_model::load_balancer::{ANNOTATION_NODE_ADDRESSES, INGRESS_SERVICE, status_addresses};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::settings::{LOAD_BALANCER, LOAD_BALANCER_POOL};
use serde::Deserialize;

use super::gateway::service_key;
use crate::external_addresses::node_address;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Gateway {
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    addresses: Vec<Address>,
}

#[derive(Deserialize)]
struct Address {
    value: String,
}

pub(super) fn has_pool(cache: &Cache) -> bool {
    let settings = cache.setting_annotations();
    LOAD_BALANCER.is_on(settings) && !LOAD_BALANCER_POOL.ranges(settings).is_empty()
}

/// Whether a Gateway was live before the pool, and no annotation says so yet. Its status alone
/// wouldn't last, since it has no addresses while no node serves.
pub(crate) fn predates_pool(cache: &Cache, gateway: &CachedObject) -> bool {
    let meta = gateway.meta();
    if !has_pool(cache)
        || meta.annotations.contains_key(ANNOTATION_NODE_ADDRESSES)
        || cache.entry(&service_key(meta)).is_some()
    {
        return false;
    }
    let floating = cache.get::<Service>(Some(NAMESPACE_SYSTEM), INGRESS_SERVICE);
    let floating = floating.and_then(|service| status_addresses(service).next());
    let is_shared = |address: &str| {
        floating.is_some_and(|floating| address.parse() == Ok(floating))
            || cache.list::<Node>(None).any(|node| node_address(node) == Some(address))
    };
    let stored: Gateway = serde_json::from_slice(&gateway.object.stored()).unwrap_or_default();
    stored.status.addresses.iter().any(|address| is_shared(&address.value))
}
