//! Creates the networks of a stack. Those that exist keep their settings.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use serde_json::json;

use super::{StackEvent, StackReporter};
use crate::app::App;
use crate::engine::DockerEngine;
use crate::error::ComposeResult;
use crate::networks::AppNetwork;
use crate::objects::STACK_LABEL;
use crate::subnets::NetworkDemand;

pub(super) async fn create(
    engine: &DockerEngine,
    stack: &App,
    report: &StackReporter<'_>,
) -> ComposeResult<()> {
    let existing = engine.list("/networks", &json!({})).await?;
    let existing = existing.into_iter().flat_map(serde_json::from_value::<AppNetwork>);
    let existing = BTreeMap::from_iter(existing.map(|network| (network.name.clone(), network)));
    let message = |name: &str, why: &str| format!("the network {name} {why}");
    let mut external = stack.external_networks.iter();
    if let Some(name) = external.find(|name| !existing.contains_key(name.as_str())) {
        let why = message(name, "is marked as external, but was not found: create it first");
        return Err(stack.error("network", name, why));
    }
    let nodes = match stack.services.iter().any(|service| service.spec.mode.is_global()) {
        true => engine.list("/nodes", &json!({})).await?.len() as u64,
        false => 0,
    };
    for request in &stack.networks {
        let name = request.name.as_str();
        let notice = |why: String| report(StackEvent::Notice(stack.message("network", name, why)));
        let demand = NetworkDemand::of(&stack.services, request, nodes);
        match existing.get(name) {
            None => {
                let created = engine.post("/networks/create", &json!(demand.sized(request))).await;
                created.map_err(|error| stack.error("network", name, error))?;
                report(StackEvent::Done(format!("created network {name}")));
            }
            Some(network) if stack_of(network) != Some(&stack.name) => {
                let why = message(
                    name,
                    "already exists; to use it, set `external: true` in the Compose file",
                );
                return Err(stack.error("network", name, why));
            }
            Some(network) if !has_settings(network, request) => {
                notice(message(
                    name,
                    "keeps its previous settings; recreate it to apply the new ones",
                ));
            }
            Some(_) => {}
        }
        if let Some(why) = demand.shortage(existing.get(name).unwrap_or(request)) {
            notice(why);
        }
    }
    Ok(())
}

fn stack_of(network: &AppNetwork) -> Option<&String> {
    network.labels.as_ref()?.get(STACK_LABEL)
}

/// Whether a network has the settings of the request that would create it.
fn has_settings(network: &AppNetwork, request: &AppNetwork) -> bool {
    let subnet = |network: &AppNetwork| {
        let text = network.range()?.subnet.as_ref()?;
        text.parse::<Ipv4Net>().ok().map(|subnet| subnet.trunc())
    };
    let has_subnet = match (subnet(request), subnet(network)) {
        (Some(wanted), Some(present)) if wanted.addr().is_unspecified() => {
            wanted.prefix_len() == present.prefix_len()
        }
        (wanted, present) => wanted.is_none() || wanted == present,
    };
    network.internal == request.internal && network.attachable == request.attachable && has_subnet
}
