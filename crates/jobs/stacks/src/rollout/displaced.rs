//! A service that a version no longer has is removed last, unless another takes its place, as after
//! a change of its name. Two databases must never have the same files open.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_cache::{Cache, CachedObject};
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_services::{FoundService, named};

use super::Rollout;
use super::cleanup::remove_services;
use crate::needs::{own_name, workloads_of};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    let read = |found: FoundService| AppService::read(&found.workload, found.service(), cache);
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

impl Rollout<'_> {
    /// Removes the services that this one displaces, and waits until their tasks have ended.
    pub(super) async fn make_way(&self, service: &DesiredService) -> Result<(), String> {
        let (view, namespace) = (&self.account.access.view, &self.desired.name.namespace);
        let displaced = displaced_by(self.desired, service, &view.read());
        for name in &displaced {
            let is_wanted = |workload: &CachedObject| own_name(workload) == name;
            remove_services(self.account, is_wanted, self.report)
                .await
                .pop()
                .map_or(Ok(()), Err)?;

            let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), object_name(name))]);
            let has_tasks =
                || view.read().pods_labelled(namespace, &labels).any(|pod| !pod.is_finished());
            let ended = async {
                while has_tasks() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let ended = tokio::time::timeout(self.timeout, ended).await;
            ended.map_err(|_| format!("{}: the replicas of {name} did not stop", service.place))?;
        }
        Ok(())
    }
}
