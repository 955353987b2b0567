//! A node in Docker's API.

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_docker_types::engine;
use pontoon_docker_types::id::node_id;
use pontoon_docker_types::spec::GenericResource;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::node_state::NodeExt;
use pontoon_model::quantity;
use serde_json::{Value, json};

use super::NodeSettings;
use crate::host::SwarmMembership;
use crate::swarm::tls_info;

/// Docker's JSON for a node.
pub(super) fn describe(node: &Node, membership: &SwarmMembership) -> Value {
    let meta = &node.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    let settings = NodeSettings::of(node);
    let mut spec = json!({
        "Labels": settings.labels,
        "Role": settings.role(),
        "Availability": settings.availability.as_str(),
    });
    if !settings.name.is_empty() {
        spec["Name"] = json!(settings.name);
    }
    let created = meta.creation_timestamp.as_ref().map(|time| time.0);
    let changed =
        node.conditions().iter().filter_map(|condition| condition.last_transition_time.as_ref());
    let updated = changed.map(|time| time.0).max().max(created);
    let version: u64 = meta.resource_version.as_deref().and_then(|v| v.parse().ok()).unwrap_or(0);
    let mut view = json!({
        "ID": node_id(node).unwrap_or_default(),
        "Version": {"Index": version},
        "CreatedAt": engine::time(created),
        "UpdatedAt": engine::time(updated),
        "Spec": spec,
        "Description": description(node, name, membership),
        "Status": status(node),
    });
    if let Some(manager) = membership.managers.iter().find(|manager| manager.name == name) {
        let reachability = if manager.is_reachable { "reachable" } else { "unreachable" };
        let mut status = json!({"Reachability": reachability, "Addr": manager.address});
        if manager.is_leader {
            status["Leader"] = json!(true);
        }
        view["ManagerStatus"] = status;
    }
    view
}

/// What the node has reported about its machine.
fn description(node: &Node, name: &str, membership: &SwarmMembership) -> Value {
    let status = node.status.as_ref();
    let info = status.and_then(|status| status.node_info.as_ref());
    let architecture = info.map_or("", |info| info.architecture.as_str());
    let runtime = info.map_or("", |info| info.container_runtime_version.as_str());
    let capacity = status.and_then(|status| status.capacity.as_ref());
    let resource = |resource: &str| capacity.and_then(|all| all.get(resource));
    let cpus = |Quantity(text): &Quantity| quantity::cpu_millis(text).ok();
    let bytes = |Quantity(text): &Quantity| quantity::bytes(text).ok();
    let mut description = json!({
        "Hostname": name,
        "Platform": {"Architecture": engine::machine_architecture(architecture), "OS": "linux"},
        "Resources": {
            "NanoCPUs": resource("cpu").and_then(cpus).unwrap_or(0).saturating_mul(1_000_000),
            "MemoryBytes": resource("memory").and_then(bytes).unwrap_or(0),
        },
        "Engine": {
            "EngineVersion": runtime.strip_prefix("pontoon://").map_or_else(|| runtime.to_owned(), engine::engine_version),
            "Plugins": engine::plugins(),
        },
        "TLSInfo": tls_info(membership),
    });
    let generic = GenericResource::all_in(capacity);
    if !generic.is_empty() {
        description["Resources"]["GenericResources"] = json!(generic);
    }
    description
}

fn status(node: &Node) -> Value {
    let mut status = json!({"State": node_state(node), "Addr": address(node)});
    let not_ready = node.ready_condition().filter(|condition| !condition.is_true());
    if let Some(message) = not_ready.and_then(|condition| condition.message.as_ref()) {
        status["Message"] = json!(message);
    }
    status
}

/// The state of a node: `unknown` until it has reported, and `disconnected` if it responds but
/// cannot run tasks.
pub(crate) fn node_state(node: &Node) -> &'static str {
    match node.ready_condition() {
        None => "unknown",
        Some(ready) if ready.is_true() => "ready",
        Some(_) if node.is_recorded_down() => "down",
        Some(_) => "disconnected",
    }
}

fn address(node: &Node) -> &str {
    let addresses = node.status.as_ref().and_then(|status| status.addresses.as_ref());
    let internal = addresses.into_iter().flatten().find(|address| address.type_ == "InternalIP");
    internal.map_or("", |address| address.address.as_str())
}
