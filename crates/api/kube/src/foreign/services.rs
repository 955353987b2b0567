//! Predicts what the load balancer controller does with a Service.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Service;
use pontoon_apiserver::Objects;
use pontoon_model::load_balancer::foreign::{self, ADDRESSES, annotation};
use pontoon_model::load_balancer::{self, ANNOTATION_NODE_ADDRESSES, Grant, status_addresses};
use pontoon_model::object::Object;
use pontoon_model::resource::{Resource, SERVICES};
use pontoon_model::settings::{DEFER_TO_METALLB, LOAD_BALANCER, LOAD_BALANCER_POOL};
use pontoon_routes::gateway::is_of_gateway;

use super::kinds::IP_ADDRESS_POOL;
use super::metallb::{self, Settings};

/// A Service of the type LoadBalancer, with what decides its address.
pub(super) struct LoadBalancer {
    service: Service,
    settings: Settings,
    has_metallb: bool,
}

impl LoadBalancer {
    /// `None` for any other object, and for the proxy's own Services.
    pub(super) async fn read(
        objects: &Objects,
        resource: &Resource,
        object: &Object,
    ) -> Option<Self> {
        if resource != SERVICES {
            return None;
        }
        let service = object.typed::<Service>().ok()?;
        let is_balancer = service.spec.as_ref()?.type_.as_deref() == Some("LoadBalancer");
        if !is_balancer || load_balancer::is_of_ingress(&service) || is_of_gateway(&service) {
            return None;
        }
        let settings = metallb::settings(objects).await?;
        Some(Self { service, settings, has_metallb: IP_ADDRESS_POOL.is_installed(objects).await })
    }

    fn class(&self) -> Option<&str> {
        self.service.spec.as_ref()?.load_balancer_class.as_deref()
    }

    fn has_foreign_address(&self) -> bool {
        Grant::of(&self.service).is_none() && status_addresses(&self.service).next().is_some()
    }

    /// Whether the built-in controller decides the address.
    fn is_ours(&self) -> bool {
        let settings = Some(&self.settings);
        let is_left_to_metallb =
            self.has_metallb && self.class().is_none() && DEFER_TO_METALLB.is_on(settings);
        load_balancer::is_served(&self.service)
            && LOAD_BALANCER.is_on(settings)
            && !is_left_to_metallb
            && !self.has_foreign_address()
    }

    fn prefers_nodes(&self) -> bool {
        annotation(&self.service, ANNOTATION_NODE_ADDRESSES) == Some("true")
    }

    /// The Service's class, if it's of a load balancer that Pontoon replaces and that may be absent.
    pub(super) fn replaced_class(&self) -> Option<String> {
        let class = self.class().filter(|_| !self.has_foreign_address())?;
        let is_replaced = (class.contains("metallb") && !self.has_metallb)
            || class.contains("kube-vip")
            || class.contains("cilium");
        is_replaced.then(|| class.to_owned())
    }

    /// Warnings about an address that isn't in the pool, and about unsupported annotations.
    pub(super) fn ignored_requests(&self) -> Vec<String> {
        if !self.is_ours() {
            return Vec::new();
        }
        let outside = self.requested_address().and_then(|address| {
            let address = IpAddr::V4(address);
            let present = LOAD_BALANCER_POOL.ranges(Some(&self.settings));
            let pool = metallb::widened(present, &[address..=address])?;
            Some(format!(
                "this Service won't get the address {address}, because it isn't in the pool. Run \
                 `pontoon settings set load-balancer-pool={pool}`, and add an address for each \
                 other load balancer"
            ))
        });
        outside.into_iter().chain(foreign::unsupported(&self.service)).collect()
    }

    fn requested_address(&self) -> Option<Ipv4Addr> {
        let field = self.service.spec.as_ref()?.load_balancer_ip.as_deref();
        let lists = ADDRESSES.iter().filter_map(|name| annotation(&self.service, name));
        let annotated = lists.flat_map(|list| list.split(',')).filter(|_| !self.prefers_nodes());
        let address = field.into_iter().chain(annotated).find_map(|text| text.trim().parse().ok());
        address.filter(|address| load_balancer::is_unicast(*address))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A load balancer for port 443 that requests 192.0.2.9, with another field in its spec.
    fn balancer(pool: &str, field: &str, value: Value) -> LoadBalancer {
        let mut spec = json!({"type": "LoadBalancer", "ports": [{"port": 443}]});
        spec[field] = value;
        let metadata = json!({"annotations": {"metallb.io/loadBalancerIPs": "192.0.2.9"}});
        LoadBalancer {
            service: serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap(),
            settings: Settings::from([(LOAD_BALANCER_POOL.annotation(), pool.to_owned())]),
            has_metallb: false,
        }
    }

    #[test]
    fn an_address_outside_the_pool_gets_the_command_that_adds_it() {
        let warnings = |pool: &str| balancer(pool, "selector", json!({})).ignored_requests();
        assert!(warnings("192.0.2.1")[0].contains("load-balancer-pool=192.0.2.1,192.0.2.9`"));
        assert!(warnings("192.0.2.0/28").is_empty());
    }

    #[test]
    fn the_class_of_an_absent_metallb_is_reported() {
        let absent = balancer("", "loadBalancerClass", json!("metallb-l2"));
        assert_eq!(absent.replaced_class().unwrap(), "metallb-l2");
        assert_eq!(LoadBalancer { has_metallb: true, ..absent }.replaced_class(), None);
    }
}
