//! Creates the networks of a stack. Those that exist keep their settings.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use serde_json::{Value, json};

use super::{StackEvent, StackReporter};
use crate::engine::DockerEngine;
use crate::error::ComposeResult;
use crate::objects::STACK_LABEL;
use crate::stack::Stack;
use crate::subnets::{NetworkDemand, is_global};

pub(super) async fn create(
    engine: &DockerEngine,
    stack: &Stack,
    report: &StackReporter<'_>,
) -> ComposeResult<()> {
    let existing = engine.list("/networks", &json!({})).await?;
    let existing: BTreeMap<&str, &Value> =
        existing.iter().filter_map(|network| Some((network["Name"].as_str()?, network))).collect();
    let message = |name: &str, why: &str| format!("the network {name} {why}");
    let mut external = stack.external_networks.iter();
    if let Some(name) = external.find(|name| !existing.contains_key(name.as_str())) {
        let why = message(name, "is external, and not found: create it first");
        return Err(stack.error("network", name, why));
    }
    let nodes = match stack.services.iter().any(|service| is_global(&service.spec)) {
        true => engine.list("/nodes", &json!({})).await?.len() as u64,
        false => 0,
    };
    for request in &stack.networks {
        let name = request["Name"].as_str().unwrap_or_default();
        let notice = |why: String| report(StackEvent::Notice(stack.message("network", name, why)));
        let demand = NetworkDemand::of(&stack.services, request, nodes);
        match existing.get(name) {
            None => {
                let created = engine.post("/networks/create", &demand.sized(request)).await;
                created.map_err(|error| stack.error("network", name, error))?;
                report(StackEvent::Done(format!("created network {name}")));
            }
            Some(network) if network["Labels"][STACK_LABEL] != json!(stack.name) => {
                let why = message(name, "exists already; `external: true` in the file uses it");
                return Err(stack.error("network", name, why));
            }
            Some(network) if !has_settings(network, request) => {
                notice(message(
                    name,
                    "keeps its former settings: they change when it is created anew",
                ));
            }
            Some(_) => {}
        }
        if let Some(why) = demand.shortage(existing.get(name).copied().unwrap_or(request)) {
            notice(why);
        }
    }
    Ok(())
}

/// Whether a network has the settings of the request that would create it.
fn has_settings(network: &Value, request: &Value) -> bool {
    let is_same = |name: &str| {
        network[name].as_bool().unwrap_or(false) == request[name].as_bool().unwrap_or(false)
    };
    let subnet = |network: &Value| {
        let text = network["IPAM"]["Config"][0]["Subnet"].as_str()?;
        text.parse::<Ipv4Net>().ok().map(|subnet| subnet.trunc())
    };
    let has_subnet = match (subnet(request), subnet(network)) {
        (Some(wanted), Some(present)) if wanted.addr().is_unspecified() => {
            wanted.prefix_len() == present.prefix_len()
        }
        (wanted, present) => wanted.is_none() || wanted == present,
    };
    is_same("Internal") && is_same("Attachable") && has_subnet
}
