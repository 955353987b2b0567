//! Finds the removed services whose ports or volumes another service takes, as after a rename.
//! Pure.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_services::{FoundService, named};

use crate::shared::workloads::{own_name, spec_with_ports, workloads_of};

/// What a service must not share with its successor: published ports, and what it writes to.
fn holdings(spec: &AppService) -> BTreeSet<String> {
    let mounts = spec.mounts();
    let written = mounts.filter(|mount| !mount.read_only && !mount.source.is_empty());
    let ports = spec.endpoint.ports.iter();
    let ports = ports.filter(|port| port.published_port != 0);

    let ports = ports.map(|port| format!("port {}", port.published_port));
    let bound = spec.bound_ports().map(|port| format!("port {}", port.port));
    let addresses = spec.container.compose.iter().flat_map(|it| it.addresses.values());
    let ports = ports.chain(bound).chain(addresses.map(|address| format!("address {address}")));
    written.map(|mount| format!("mount {}", mount.source)).chain(ports).collect()
}

/// The removed services that have something which this one newly gets.
pub(crate) fn displaced_by(
    desired: &DesiredStack,
    service: &DesiredService,
    cache: &Cache,
) -> BTreeSet<String> {
    let read = |found: FoundService| spec_with_ports(&found, cache);
    let present = named(cache, &desired.name.namespace, &service.spec.name).and_then(read);
    let gained = &holdings(&service.spec) - &present.as_ref().map(holdings).unwrap_or_default();
    if gained.is_empty() || service.spec.is_step() {
        return BTreeSet::new();
    }

    let is_in_the_way = |old: AppService| !old.is_step() && !holdings(&old).is_disjoint(&gained);
    workloads_of(&desired.name, cache)
        .filter(|workload| !desired.declared.contains(own_name(workload)))
        .filter(|workload| read(FoundService::of(cache, workload)).is_some_and(is_in_the_way))
        .map(|workload| own_name(workload).to_owned())
        .collect()
}
