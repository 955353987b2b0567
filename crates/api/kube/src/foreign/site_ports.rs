//! Finds the ports on which the built-in proxy serves Ingresses and Gateways.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_model::object::Object;
use pontoon_model::resource::INGRESSES;
use pontoon_routes::gateway::CONTROLLER;
use pontoon_routes::gateway::objects::{ClassSpec, GROUP, GatewaySpec};
use serde::Deserialize;

const INGRESS_PORTS: [i32; 2] = [80, 443];

/// Those of `ports` that have sites, as text; `None` if there are none.
pub(super) async fn taken(objects: &Objects, ports: BTreeSet<i32>) -> Option<String> {
    if ports.is_empty() {
        return None;
    }
    let mut served = gateway_ports(objects).await.unwrap_or_default();
    if INGRESS_PORTS.iter().any(|port| ports.contains(port)) {
        let ingresses = objects.list(INGRESSES, None, &local()).await.ok()?;
        if ingresses.items.iter().any(has_address) {
            served.extend(INGRESS_PORTS);
        }
    }
    let taken = Vec::from_iter(ports.intersection(&served).map(i32::to_string));
    (!taken.is_empty()).then(|| taken.join(" and "))
}

fn local() -> ListOptions {
    ListOptions { resource_version: Some(0), ..ListOptions::default() }
}

/// Whether an Ingress is being served.
fn has_address(ingress: &Object) -> bool {
    let status = ingress.typed::<Ingress>().ok().and_then(|ingress| ingress.status);
    let addresses = status.and_then(|status| status.load_balancer?.ingress);
    addresses.is_some_and(|addresses| !addresses.is_empty())
}

/// The listener ports of the Gateways that the proxy serves. Those with an address of their own
/// count too, because the proxy needs the same port on the node for them.
async fn gateway_ports(objects: &Objects) -> Option<BTreeSet<i32>> {
    let registry = objects.kinds().registry();
    let classes = registry.find(GROUP, "gatewayclasses")?;
    let gateways = registry.find(GROUP, "gateways")?;
    let classes = objects.list(classes, None, &local()).await.ok()?;
    let gateways = objects.list(gateways, None, &local()).await.ok()?;

    let is_ours = |class: &Object| {
        let spec = class.value().ok().and_then(|it| ClassSpec::deserialize(&it["spec"]).ok());
        spec.is_some_and(|spec| spec.controller_name == CONTROLLER)
    };
    let mut ports = BTreeSet::new();
    for gateway in gateways.items.iter().filter_map(|gateway| gateway.value().ok()) {
        let Ok(spec) = GatewaySpec::deserialize(&gateway["spec"]) else { continue };
        let class = classes.items.iter().find(|class| class.meta.name == spec.gateway_class_name);
        let has_address = !gateway["status"]["addresses"][0].is_null();
        if has_address && class.is_some_and(is_ours) {
            ports.extend(spec.listeners.iter().map(|listener| i32::from(listener.port)));
        }
    }
    Some(ports)
}
