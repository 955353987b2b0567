//! What a stack needs of its hosts. A [`Survey`] asks the nodes and decides, for the plan and again
//! for the deployment, which then prepares the hosts and records the pins.

mod locate;
mod missing;
pub(crate) mod networks;
mod silent;
#[cfg(test)]
mod tests;

use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::pins_of;
use pontoon_data_wire::host::HostQuery;
use pontoon_stack_types::Takeover;
use pontoon_stack_types::plan::{DeploymentPlan, DestructiveChange};
use pontoon_volumes::Hosts;

use self::locate::{Locations, Locator};
use self::missing::UnknownVolumes;
use self::networks::SharedNetwork;
use crate::plan::host_needs::{Facts, HostNeeds};
use crate::plan::takeover::check_writers;
use crate::read::host::StackHost;
use crate::read::takeover;
use crate::shared::lines;
use crate::shared::workloads::present_specs;

pub(crate) struct Survey {
    pub locations: Locations,
    pub networks: Vec<SharedNetwork>,
    /// Set if a node that didn't respond may already write to the stack's new data.
    pub silent_node: Option<DestructiveChange>,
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
        let unknown = UnknownVolumes::new(desired, &present, takeover, &host.view.read());
        query.paths.extend(unknown.paths(&host.view.read()));
        let facts = match query == HostQuery::default() {
            true => Facts::new(),
            false => Hosts::new(&host.volumes).inspect_hosts(&query).await,
        };

        check_writers(desired, &present, takeover, &facts)?;
        let cache = &host.view.read();
        let networks = networks::plan(desired, &facts, takeover, cache)?;
        let provided = networks.iter().map(|network| network.name.clone()).collect();
        missing::check_external(desired, &provided, cache)?;
        unknown.check(&facts, cache)?;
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
        let silent_node = silent::conflict(desired, &present, takeover, &facts, cache);
        Ok(Self { locations, networks, silent_node })
    }

    /// Returns its warnings.
    pub(crate) fn add_to(&self, plan: &mut DeploymentPlan) -> Vec<String> {
        plan.changes.extend(lines::shorten(self.locations.lines()));
        plan.destructive_changes.extend(self.silent_node.clone());
        let of_networks = self.networks.iter().map(SharedNetwork::notice);
        self.locations.warnings.iter().cloned().chain(of_networks).collect()
    }
}
