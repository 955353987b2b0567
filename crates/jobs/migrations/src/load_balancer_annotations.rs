//! Older releases ignored the address and sharing annotations of MetalLB, kube-vip and Cilium. If
//! they would now move or publish a Service, it gets a condition that defers them until they change.
//!
//! Removing the annotations wouldn't be enough: a GitOps tool would add them again at once.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use pontoon_codec::Codec;
use pontoon_controllers::load_balancer::{REASON_METALLB, deferral};
use pontoon_model::load_balancer::foreign::{ADDRESSES, annotation, has_address_field};
use pontoon_model::load_balancer::{Grant, Placement, condition, status_addresses};
use pontoon_model::resource::SERVICES;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::Migration;

pub(crate) const MIGRATION: Migration = Migration {
    name: "load-balancer-annotations",
    protocol: 10,
    run: |context| Box::pin(context.rewrite_all(SERVICES, convert)),
};

fn convert(value: &mut Value) -> Result<(), Status> {
    if !value["status"]["conditions"].is_array() {
        return Ok(());
    }
    let service =
        Service::from_json_value(value).map_err(|error| Status::bad_request(error.to_string()))?;
    // Only the older releases left out the generation.
    let decided = condition(&service).filter(|decided| decided.observed_generation.is_none());
    let Some(decided) = decided.filter(|decided| would_change(&service, decided)) else {
        return Ok(());
    };

    if let Some(deferral) = deferral(decided.last_transition_time.0, &service)
        && let Some(conditions) = value["status"]["conditions"].as_array_mut()
    {
        conditions.retain(|other| other["type"] != deferral.type_);
        conditions.push(json!(deferral));
    }
    Ok(())
}

/// Whether honoring the annotations could move or publish the Service.
fn would_change(service: &Service, decided: &Condition) -> bool {
    match Grant::of(service).map(|grant| grant.placement) {
        Some(Placement::Pool { .. }) => {
            let lists = ADDRESSES.iter().filter_map(|name| annotation(service, name));
            let listed = Vec::from_iter(lists.flat_map(|list| list.split(',')));
            let requested = listed.iter().find_map(|text| text.trim().parse::<Ipv4Addr>().ok());
            !has_address_field(service)
                && !listed.is_empty()
                && requested != status_addresses(service).next()
        }
        // Once the user sets a pool, the Service moves anyway.
        Some(Placement::Nodes { .. }) => false,
        None => decided.reason != REASON_METALLB,
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::load_balancer::CONDITION;

    use super::*;
    use crate::testing::TestStore;

    #[tokio::test]
    async fn annotations_are_deferred_if_they_would_move_or_publish_a_service() {
        let in_pool = Grant { placement: Placement::Pool { holders: Vec::new() } };
        let on_nodes = Grant { placement: Placement::Nodes { ports: Vec::new() } };
        let cases = [
            ("moved", in_pool.reason(), "192.0.2.15", None, true),
            ("in-place", in_pool.reason(), "2001:db8::1, 192.0.2.10", None, false),
            ("on-nodes", on_nodes.reason(), "192.0.2.15", None, false),
            ("pending", "AddressInUse", "192.0.2.15", None, true),
            ("pending-plain", "AddressInUse", "", None, false),
            ("of-metallb", REASON_METALLB, "192.0.2.15", None, false),
            ("current", in_pool.reason(), "192.0.2.15", Some(1), false),
        ];
        let store = TestStore::new().await;
        for (name, reason, requested, generation, _) in cases {
            let decided = json!({
                "type": CONDITION, "status": "True", "reason": reason, "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z", "observedGeneration": generation,
            });
            let annotations = json!({"metallb.io/loadBalancerIPs": requested});
            let service = json!({
                "metadata": {"namespace": "default", "name": name, "annotations": annotations},
                "spec": {"type": "LoadBalancer"},
                "status": {"conditions": [decided], "loadBalancer": {"ingress": [{"ip": "192.0.2.10"}]}},
            });
            store.put(SERVICES, service).await;
        }

        assert_eq!(store.migrate(&MIGRATION).await, []);

        for (name, .., is_deferred) in cases {
            let service = store.get(SERVICES, "default", name).await;
            let added = &service["status"]["conditions"][1];
            assert_eq!(added["reason"] == "SetBeforeUpgrade", is_deferred, "{name}");
        }
    }
}
