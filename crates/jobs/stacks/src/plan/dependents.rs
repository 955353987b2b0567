//! Restarts a service when a deployment replaces a service that it names in `depends_on` with
//! `restart: true`. Pure.
//!
//! The dependent's template has a digest of each such service. So the plan shows the restart, a new
//! leader can't miss it, and a crash of the dependency restarts nothing, as in Compose.

use std::collections::BTreeMap;

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_docker_types::AssumedReferences;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::{self, PlacementSettings, ServiceTarget};
use pontoon_image::Digest;

use crate::shared::workloads::present_spec;

/// Fills in the digests, once nothing else changes the services.
pub(crate) fn follow_dependencies(desired: &mut DesiredStack, cache: &Cache) {
    let namespace = &desired.name.namespace;
    let settings = desired.services.iter().flat_map(|service| &service.spec.container.compose);
    let mut digests = BTreeMap::new();
    for name in settings.flat_map(|compose| compose.restarts_with.keys()) {
        if let Some(service) = desired.services.iter().find(|service| service.name == *name) {
            digests.entry(name.clone()).or_insert_with(|| digest(namespace, &service.spec));
        }
    }

    for service in &mut desired.services {
        let spec = &mut service.spec;
        let Some(compose) = &mut spec.container.compose else { continue };
        for (name, digest) in &mut compose.restarts_with {
            // A rollback or an adjustment leaves jobs as they are.
            let running = || {
                let mut running = present_spec(namespace, &spec.name, cache)?.container.compose?;
                running.restarts_with.remove(name)
            };
            *digest = digests.get(name).cloned().or_else(running).unwrap_or_default();
        }
    }
}

/// A digest of the settings that replace a service's replicas.
fn digest(namespace: &str, service: &AppService) -> String {
    // Replicas take a new placement while they run.
    let mut service = AppService { placement: PlacementSettings::default(), ..service.clone() };
    // As in Compose, an update only restarts the direct dependents.
    service.container.compose.iter_mut().for_each(|compose| compose.restarts_with.clear());

    let target = ServiceTarget::new(namespace, &service.name);
    let objects = spec::render(&service, &target, &AssumedReferences);
    let template = objects.map(|objects| objects.workload["spec"]["template"].to_string());
    Digest::of(template.unwrap_or_default().as_bytes()).short()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::deferred::tests::{deploy, render, version};
    use crate::read::needs::tests::cache_with;

    const SHOP: &str = "
  db: {image: a}
  api: {image: a, depends_on: {db: {restart: true}}}
  cron: {image: a, depends_on: {db: {restart: false}}}
  web: {image: a, depends_on: {api: {restart: true}}}";

    fn running() -> DesiredStack {
        let mut running = render("shop", &version(SHOP));
        follow_dependencies(&mut running, &cache_with(&[]));
        running
    }

    #[test]
    fn only_new_replicas_of_a_dependency_restart_a_service() {
        for (db, expected) in [
            ("image: a", ""),
            ("image: b", "db api"),
            ("image: a, environment: [A=1]", "db api"),
            ("image: a, deploy: {replicas: 2, labels: [a=b]}", ""),
        ] {
            let changed = version(&SHOP.replacen("image: a", db, 1));
            assert_eq!(deploy(&running(), &changed, &[]).0, expected, "{db}");
        }
    }

    #[test]
    fn a_dependency_that_is_left_out_restarts_nothing() {
        let running = running();
        let mut desired = render("shop", &version(SHOP));
        desired.services.remove(0);
        follow_dependencies(&mut desired, &cache_with(&[&running]));
        assert_eq!(desired.services, running.services[1..]);
    }
}
