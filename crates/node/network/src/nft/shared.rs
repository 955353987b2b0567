//! Services without chains of their own.
//!
//! After each new rule or jump, the kernel validates all chains of the table, which takes tens of
//! milliseconds with thousands of them. So only the first plain services get a chain, which round
//! robin needs for its counter. The others are elements of maps, and share one chain that chooses
//! a backend at random.

use super::batch::{MapValues, NftBatch, SetSpec};
use super::element::{ElementField, destination};
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef, TARGET};
use super::table::{ExternalAccess, ServicePortKey, VirtualService};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The set with address . protocol . port of these services, and their chain.
pub(super) const SHARED: &str = "shared-services";
/// A service with more backends has its own chain.
const BACKENDS_MAX: u32 = 64;

/// Map number N leads from each service to its Nth backend.
pub(super) static BACKEND_MAPS: LazyLock<Vec<String>> =
    LazyLock::new(|| (1..=BACKENDS_MAX).map(|number| format!("backends-{number}")).collect());

/// Where a service's backend is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    OwnChain,
    Shared,
}

/// The placements of the plain services.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Placements {
    own_chains: usize,
    /// By their destinations, so that the backends of two services never mix.
    shared: BTreeMap<Vec<u8>, ServicePortKey>,
}

impl Placements {
    pub(super) fn add(
        &mut self,
        key: &ServicePortKey,
        service: &VirtualService,
        own_chains_max: usize,
    ) -> Placement {
        let Some(destination) = plain_destination(service) else { return Placement::OwnChain };
        if self.own_chains < own_chains_max || self.shared.contains_key(&destination) {
            self.own_chains += 1;
            return Placement::OwnChain;
        }

        self.shared.insert(destination, key.clone());
        Placement::Shared
    }

    /// Returns what [`Self::add`] has returned for the service.
    pub(super) fn remove(&mut self, key: &ServicePortKey, service: &VirtualService) -> Placement {
        let Some(destination) = plain_destination(service) else { return Placement::OwnChain };
        if self.shared.get(&destination) != Some(key) {
            self.own_chains -= 1;
            return Placement::OwnChain;
        }

        self.shared.remove(&destination);
        Placement::Shared
    }

    pub(super) fn has_shared(&self) -> bool {
        !self.shared.is_empty()
    }
}

/// The destination of a service that needs no rule of its own.
fn plain_destination(service: &VirtualService) -> Option<Vec<u8>> {
    let is_plain = (1..=BACKENDS_MAX as usize).contains(&service.backends.len())
        && service.port != 0
        && service.node_port.is_none()
        && service.external == ExternalAccess::default()
        && service.affinity.is_none()
        && !service.internal_local
        && !service.keep_client_address;
    is_plain.then(|| destination(service.ip, service.protocol, service.port))
}

/// Adds the maps and the chain. The chain tries the maps from the last to the first, map N with a
/// chance of 1 in N, which makes all backends of a service equally likely.
pub(super) fn add(batch: &mut NftBatch, cluster: IpNet) {
    let key = &[ElementField::Address, ElementField::Protocol, ElementField::Port];
    batch.add_set(SetSpec { name: SHARED, key, values: MapValues::None, timeout: None });
    batch.add_chain(SHARED);
    batch.add_rule(SHARED, |rule| {
        rule.if_not_in(PacketEnd::Source, cluster).mark_for_masquerade();
    });

    for (number, name) in (1..=BACKENDS_MAX).rev().zip(BACKEND_MAPS.iter().rev()) {
        batch.add_set(SetSpec { name, key, values: MapValues::Targets, timeout: None });
        batch.add_rule(SHARED, |rule| {
            if number > 1 {
                rule.if_one_in(number);
            }
            rule.destination(KEY).lookup(SetRef::Named(name), KEY, TARGET).dnat_to(TARGET);
        });
    }
}

/// Adds the rule that leads to the shared chain.
pub(super) fn add_jump(batch: &mut NftBatch, chain: &str) {
    batch.add_rule(chain, |rule| {
        rule.destination(KEY)
            .if_member(SetRef::Named(SHARED), KEY)
            .verdict(RuleVerdict::Jump(SHARED));
    });
}

#[cfg(test)]
mod tests {
    use super::Placement::{OwnChain, Shared};
    use super::*;
    use crate::nft::table::tests::{key, service};

    #[test]
    fn only_plain_services_beyond_the_limit_are_shared() {
        let plain = |number: u8| service(&format!("10.96.0.{number}:80"), &["10.244.1.2:80"]);
        let published = VirtualService { node_port: Some(30_080), ..plain(3) };
        let services = [
            ("first", plain(1), OwnChain),
            ("second", plain(2), Shared),
            ("published", published, OwnChain),
            ("same-address", plain(2), OwnChain),
        ];

        let mut placements = Placements::default();
        for (name, service, expected) in &services {
            assert_eq!(placements.add(&key(name), service, 1), *expected, "{name}");
        }
        for (name, service, expected) in services.iter().rev() {
            assert_eq!(placements.remove(&key(name), service), *expected, "{name}");
        }
        assert_eq!(placements, Placements::default());
    }
}
