//! Prepares the hosts for a deployment, and records the nodes to which its services are pinned.

use std::time::Duration;

use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_controllers::volumes::pins_of;
use pontoon_data_wire::host::HostChange;
use pontoon_docker_types::network_manifest;
use pontoon_model::names::ANNOTATION_PINS;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::stack_volumes::Pins;
use pontoon_stack_types::Takeover;
use pontoon_volumes::Hosts;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::apply::account::Account;
use crate::plan::hosts::Survey;
use crate::plan::hosts::networks::SharedNetwork;
use crate::read::host::StackHost;

/// How often the nodes are asked again while one doesn't respond.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// A survey that all relevant nodes have answered. A deployment waits for a node that restarts,
/// such as the leader that began it.
pub(crate) async fn survey(
    host: &StackHost,
    desired: &DesiredStack,
    takeover: Option<&Takeover>,
    timeout: Duration,
    report: &StackReporter<'_>,
) -> Result<Survey, String> {
    let began = Instant::now();
    loop {
        let survey = Survey::take(host, desired, takeover).await?;
        let Some(silent) = &survey.silent_node else { return Ok(survey) };
        if began.elapsed() >= timeout {
            return Err(silent.message.clone());
        }
        report(StackEvent::Waiting(silent.message.clone()));
        sleep(SURVEY_INTERVAL).await;
    }
}

/// Drops the pins of removed services, and those that only chose the node of a new volume.
pub(crate) async fn settle_pins(host: &StackHost, desired: &DesiredStack) -> Result<(), String> {
    let mut pins = pins_of(&host.view.read(), &desired.name).unwrap_or_default();
    pins.retain(|name, pin| {
        pin.previous.clear();
        desired.declared.contains(name) && !(pin.data.is_empty() && pin.needs.is_empty())
    });
    save_pins(host, &desired.name, &pins).await
}

/// Pins the services of the version to which a failed deployment rolls back.
pub(crate) async fn restore_pins(host: &StackHost, desired: &DesiredStack) -> Result<(), String> {
    let failed = pins_of(&host.view.read(), &desired.name).unwrap_or_default();
    let survey = Survey::take(host, desired, None).await;
    let mut pins = survey.map_or_else(|_| failed.clone(), |survey| survey.locations.pins);
    for (name, pin) in &mut pins {
        pin.previous.clear();
        if let Some(moved) = failed.get(name).filter(|moved| !moved.previous.is_empty()) {
            pin.nodes.clone_from(&moved.previous);
        }
    }
    save_pins(host, &desired.name, &pins).await
}

async fn save_pins(host: &StackHost, stack: &StackName, pins: &Pins) -> Result<(), String> {
    if pins_of(&host.view.read(), stack).unwrap_or_default() == *pins {
        return Ok(());
    }
    let annotations = json!({ANNOTATION_PINS: json!(pins).to_string()});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let options = WriteOptions::default();
    let written = host
        .objects
        .patch(STACKS, Some(&stack.namespace), &stack.name, &patch, WrittenPart::None, &options)
        .await;
    host.view
        .apply_written(written.map_err(|status| format!("pin the services: {}", status.message))?);
    Ok(())
}

/// Creates the directories and networks of a survey, and records its pins. The stack must have its
/// grants.
pub(crate) async fn prepare(
    survey: &Survey,
    account: &Account<'_>,
    report: &StackReporter<'_>,
) -> Result<(), String> {
    let host = account.host;
    for (path, node) in &survey.locations.created {
        let created = Hosts::new(&host.volumes)
            .change_host(node, HostChange::CreateDirectory(path.clone()))
            .await;
        created.map_err(|error| error.message)?;
        report(StackEvent::Done(format!("created {path} on node {node}")));
    }
    for network in &survey.networks {
        create_network(network, account).await?;
        report(StackEvent::Done(format!("created network {}", network.name)));
    }
    save_pins(host, account.stack, &survey.locations.pins).await
}

async fn create_network(network: &SharedNetwork, account: &Account<'_>) -> Result<(), String> {
    let create = || async {
        let manifest = network_manifest(&network.request)?;
        let written = pontoon_services::networks::create(
            &account.access,
            &account.stack.namespace,
            manifest,
            &network.name,
        )
        .await?;
        account.access.view.apply_written(written);
        Ok(true)
    };
    let created = account.write("create", "network", &network.name, create).await;
    created.map_err(|error| format!("create the network {}: {}", network.name, error.message))?;
    // Containers that name the network then join the new one.
    for (node, id) in &network.replaced {
        let removed = Hosts::new(&account.host.volumes)
            .change_host(node, HostChange::RemoveNetwork(id.clone()))
            .await;
        removed
            .map_err(|error| format!("remove the bridge {}: {}", network.name, error.message))?;
    }
    Ok(())
}
