//! The addresses of a Gateway: those of the nodes, or one of the pool. For the latter it gets a
//! load balancer. That is in `kube-system`, so that no user can make one lead to the nodes' ports.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service};
use pontoon_cache::{Cache, GatewayObject, Key};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::load_balancer::{
    self, ANNOTATION_NODE_ADDRESSES, INGRESS_SERVICE, status_addresses,
};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource;
use pontoon_routes::gateway::objects::{GROUP, Kind};
use pontoon_routes::gateway::{CONTROLLER, uid_in_service_name};
use pontoon_routes::table::{HTTP_PORT, HTTPS_PORT};
use serde_json::json;

use crate::edit;
use crate::external_addresses::node_address;
use crate::gateway_routes::{
    OwnGateway, Placement, Refusal, controller_of, predates_pool, service_key, wants_own_address,
};
use crate::ingress::{expected_nodes, port_problem as problem_of_node};
use crate::plan::{PatchedPart, PlanAction};

/// The most addresses that the definitions allow. All nodes serve, whether they are listed or not.
const ADDRESSES_MAX: usize = 16;
/// On the Service of a Gateway: the Gateway, as `NAMESPACE/NAME`.
const ANNOTATION_GATEWAY: &str = "pontoon.io/gateway";

fn ports(gateway: &OwnGateway<'_>) -> BTreeSet<u16> {
    gateway.accepted().map(|listener| listener.port).collect()
}

/// Why no node has a port; `None` if one has, or there is none.
pub(super) fn port_problem(cache: &Cache, port: u16) -> Option<String> {
    let mut first = None;
    for node in expected_nodes(cache) {
        let problem = problem_of_node(node, port)?;
        let name = node.metadata.name.as_deref().unwrap_or_default();
        first.get_or_insert_with(|| format!("node {name}: {problem}"));
    }
    first
}

/// Where clients reach a Gateway, or why they do not.
pub(super) fn addresses(cache: &Cache, gateway: &OwnGateway<'_>) -> Result<Vec<String>, Refusal> {
    let (ports, unassigned) = (ports(gateway), "AddressNotAssigned");
    if ports.is_empty() {
        return Err(Refusal::new("Invalid", "the Gateway has no listener that is accepted"));
    }
    if gateway.placement != Placement::Shared {
        let service = cache.entry(&service_key(gateway.meta)).and_then(|it| it.get::<Service>());
        let condition = service.and_then(|service| load_balancer::condition(service));
        return match (gateway.placement, condition.filter(|condition| !condition.is_true())) {
            (Placement::Own(address), None) => Ok(vec![address.to_string()]),
            (_, Some(it)) if it.reason == "AddressUnavailable" => Err(Refusal::new(
                "AddressNotUsable",
                it.message.replace("loadBalancerIP", "address"),
            )),
            (_, Some(it)) => Err(Refusal::new(unassigned, &it.message)),
            (_, None) => Err(Refusal::new(unassigned, "it waits for an address of the pool")),
        };
    }
    let service = cache.get::<Service>(Some(NAMESPACE_SYSTEM), INGRESS_SERVICE);
    if let Some(address) = service.and_then(|service| status_addresses(service).next())
        && ports.iter().all(|port| [HTTP_PORT, HTTPS_PORT].contains(port))
    {
        return Ok(vec![address.to_string()]);
    }
    // The nodes that have the most of its ports.
    let count =
        |node: &Node| ports.iter().filter(|it| problem_of_node(node, **it).is_none()).count();
    let most = expected_nodes(cache).map(|node| count(node)).max().filter(|most| *most > 0);
    let best = expected_nodes(cache).filter(|node| Some(count(node)) == most);
    let all = BTreeSet::from_iter(best.filter_map(|node| node_address(node)));
    match all.is_empty() {
        true => {
            Err(Refusal::new(unassigned, "no node serves it; see its listeners, and the nodes"))
        }
        false => Ok(all.into_iter().take(ADDRESSES_MAX).map(str::to_owned).collect()),
    }
}

/// Annotates a Gateway that stays at the shared addresses although there's now a pool.
pub(super) fn keep_shared(key: &Key, cache: &Cache) -> Option<PlanAction> {
    let gateway = OwnGateway::of(cache, key).filter(|it| it.placement == Placement::Shared)?;
    cache.entry(key).filter(|entry| predates_pool(cache, entry))?;
    let metadata = json!({
        "resourceVersion": gateway.meta.resource_version.to_string(),
        "annotations": {ANNOTATION_NODE_ADDRESSES: "true"},
    });
    let resource = cache.registry.find(GROUP, Kind::Gateway.plural())?;
    let key = Key { resource, ..key.clone() };
    Some(PlanAction::Patch { key, sub: PatchedPart::Whole, patch: json!({ "metadata": metadata }) })
}

/// Creates, corrects or deletes the Service of a Gateway. Administrators may add source ranges to
/// it. A Gateway that is invalid for a while keeps its address.
pub(super) fn keep_service(key: &Key, cache: &Cache) -> Option<PlanAction> {
    let uid = uid_in_service_name(key.namespace(), &key.name)?;
    let existing = cache.entry(key).and_then(|entry| entry.get::<Service>());
    let wanting = cache.by_uid(uid).filter(|(_, entry)| {
        matches!(entry.gateway(), Some(GatewayObject::Gateway(spec))
            if wants_own_address(cache, entry, spec)
                && controller_of(cache, spec).is_none_or(|name| name == CONTROLLER))
    });
    let Some((gateway_key, _)) = wanting else {
        let meta = cache.entry(key)?.meta();
        let is_own = meta.annotations.contains_key(ANNOTATION_GATEWAY) && !meta.is_terminating();
        return is_own.then(|| PlanAction::delete(key.clone(), meta.uid.clone()));
    };
    let gateway = OwnGateway::of(cache, gateway_key)?;
    let ports = Some(ports(&gateway)).filter(|ports| !ports.is_empty())?;
    let requested = gateway.spec.addresses.first().map(|it| &it.value).filter(|it| !it.is_empty());
    let entries = ports.iter().map(|port| json!({"name": format!("tcp-{port}"), "port": port}));
    let mut spec = json!({"ports": Vec::from_iter(entries)});
    if let Some(service) = existing {
        let own = service.spec.as_ref()?;
        let own_ports = own.ports.iter().flatten().map(|one| one.port);
        let is_correct = own_ports.eq(ports.iter().map(|port| i32::from(*port)))
            && own.load_balancer_ip.as_ref() == requested;
        spec["loadBalancerIP"] = json!(requested);
        let (part, patch) = (PatchedPart::Whole, json!({ "spec": spec }));
        return (!is_correct).then(|| edit::conditional_patch(key, &service.metadata, part, patch));
    }
    (spec["type"], spec["loadBalancerClass"]) =
        (json!("LoadBalancer"), json!(load_balancer::CLASS));
    spec["allocateLoadBalancerNodePorts"] = json!(false);
    if let Some(address) = requested {
        spec["loadBalancerIP"] = json!(address);
    }
    let of_gateway = format!("{}/{}", gateway.namespace(), gateway_key.name);
    let metadata = json!({"name": key.name, "namespace": NAMESPACE_SYSTEM,
        "annotations": {ANNOTATION_GATEWAY: of_gateway}});
    Some(PlanAction::Create {
        resource: resource::SERVICES,
        namespace: Some(NAMESPACE_SYSTEM.to_owned()),
        body: json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}),
    })
}
