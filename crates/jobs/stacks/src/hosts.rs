//! What a stack needs of its hosts. A [`Survey`] asks the nodes and decides, for the plan and again
//! for the deployment, which then prepares the hosts and records the pins.

mod locate;
mod missing;
mod needs;
mod networks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_controllers::volumes::pins_of;
use pontoon_data_wire::host::{HostChange, HostFacts, HostQuery};
use pontoon_model::names::ANNOTATION_PINS;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::stack_volumes::Pins;
use pontoon_stack_types::Takeover;
use pontoon_stack_types::plan::DeploymentPlan;
use pontoon_volumes::Hosts;
use serde_json::json;

use self::locate::{Locations, Locator};
pub use self::needs::pins_in_place;
pub(crate) use self::needs::{HostNeeds, left_behind};
use self::networks::SharedNetwork;
use crate::account::Account;
use crate::volumes::present_specs;
use crate::{StackHost, rollout, takeover};

/// By the names of the nodes that have responded.
pub(crate) type Facts = BTreeMap<String, HostFacts>;

pub(crate) struct Survey {
    locations: Locations,
    networks: Vec<SharedNetwork>,
}

impl Survey {
    /// Changes nothing. The error says what the rollout would lack.
    pub(crate) async fn take(
        host: &StackHost,
        desired: &DesiredStack,
        takeover: Option<&Takeover>,
    ) -> Result<Self, String> {
        let present = present_specs(desired, &host.view.read());
        let mut query = takeover::writers_query(desired, &present);
        query.networks = networks::missing(desired, &host.view.read());
        for service in &desired.services {
            let needs = HostNeeds::of(&service.spec);
            query.paths.extend(needs.paths().cloned());
            query.paths.extend(needs.devices);
            query.addresses.extend(needs.addresses);
        }
        let facts = match query == HostQuery::default() {
            true => Facts::new(),
            false => Hosts::new(&host.volumes).inspect_hosts(&query).await,
        };

        takeover::check_writers(desired, &present, takeover, &facts)?;
        let cache = &host.view.read();
        let networks = networks::plan(desired, &facts, takeover, cache)?;
        let provided = networks.iter().map(|network| network.name.clone()).collect();
        rollout::check_external(desired, &provided, cache)?;
        let earlier = pins_of(cache, &desired.name).unwrap_or_default();
        let locator = Locator {
            desired,
            present: &present,
            earlier: &earlier,
            facts: &facts,
            takeover,
            cache,
        };
        let mut locations = locator.locate()?;
        locations.warnings.extend(missing::devices(desired, &facts, cache));
        locations.warnings.extend(missing::external_volumes(desired, takeover, cache));
        Ok(Self { locations, networks })
    }

    /// Returns its warnings.
    pub(crate) fn add_to(&self, plan: &mut DeploymentPlan) -> Vec<String> {
        plan.changes.extend(crate::plan::shorten(self.locations.lines()));
        let of_networks = self.networks.iter().map(SharedNetwork::notice);
        self.locations.warnings.iter().cloned().chain(of_networks).collect()
    }

    /// The stack must have its grants.
    pub(crate) async fn carry_out(
        &self,
        account: &Account<'_>,
        report: &StackReporter<'_>,
    ) -> Result<(), String> {
        let host = account.host;
        for (path, node) in &self.locations.created {
            let created = Hosts::new(&host.volumes)
                .change_host(node, HostChange::CreateDirectory(path.clone()))
                .await;
            created.map_err(|error| error.message)?;
            report(StackEvent::Done(format!("created {path} on node {node}")));
        }
        for network in &self.networks {
            network.create(account).await?;
            report(StackEvent::Done(format!("created network {}", network.name)));
        }
        save_pins(host, account.stack, &self.locations.pins).await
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
