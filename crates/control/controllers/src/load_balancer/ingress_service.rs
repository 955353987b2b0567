//! Keeps the Service that has the address of the setting `ingress-address`.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::Cache;
use pontoon_model::load_balancer::{CLASS, INGRESS_SERVICE, port_name};
use pontoon_model::names::{MANAGED_BY, NAMESPACE_SYSTEM};
use pontoon_model::resource;
use serde_json::json;

use super::{key_of, request};
use crate::edit;
use crate::plan::{PatchedPart, Plan, PlanAction};

/// Creates, corrects or deletes the Service. Administrators may add source ranges to it.
pub(super) fn keep(plan: &mut Plan, cache: &Cache, address: Option<Ipv4Addr>) {
    let existing = cache.get::<Service>(Some(NAMESPACE_SYSTEM), INGRESS_SERVICE);
    let Some(address) = address.map(|address| address.to_string()) else {
        let is_ours = |service: &Service| {
            let labels = service.metadata.labels.as_ref();
            labels.and_then(|all| all.get(MANAGED_BY.0)).is_some_and(|value| value == MANAGED_BY.1)
        };
        if let Some(service) = existing.filter(|service| is_ours(service))
            && service.metadata.deletion_timestamp.is_none()
        {
            let uid = service.metadata.uid.clone().unwrap_or_default();
            plan.push(PlanAction::delete(key_of(service), uid));
        }
        return;
    };
    let mut spec = json!({
        "type": "LoadBalancer",
        "loadBalancerIP": address,
        "allocateLoadBalancerNodePorts": false,
        "ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}],
    });
    let Some(service) = existing else {
        spec["loadBalancerClass"] = json!(CLASS);
        let metadata = json!({"name": INGRESS_SERVICE, "namespace": NAMESPACE_SYSTEM,
            "labels": {MANAGED_BY.0: MANAGED_BY.1}});
        return plan.push(PlanAction::Create {
            resource: resource::SERVICES,
            namespace: Some(NAMESPACE_SYSTEM.to_owned()),
            body: json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}),
        });
    };
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let is_correct = request::field(service) == Some(&address)
        && ports.map(port_name).eq(["80/TCP", "443/TCP"])
        && service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer");
    // A plan patches an object once.
    let key = key_of(service);
    let is_patched = |action: &PlanAction| match action {
        PlanAction::Patch { key: patched, .. } => *patched == key,
        _ => false,
    };
    if !is_correct && !plan.actions.iter().any(is_patched) {
        let patch = json!({ "spec": spec });
        plan.push(edit::conditional_patch(&key, &service.metadata, PatchedPart::Whole, patch));
    }
}
