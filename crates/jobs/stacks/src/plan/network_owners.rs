//! Finds the service of another stack that `network_mode: container:NAME` means. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::stack::StackName;
use pontoon_services::workloads_in;

use crate::shared::workloads::{present_spec, spec_of};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum OwnerError {
    #[error(
        "no other stack in this namespace has a container with that name; deploy that stack \
         first. Containers of `docker run` and dockerd can't be used"
    )]
    Missing,
    #[error("the services {0} and {1} both have a container with that name; rename one of them")]
    Ambiguous(String, String),
    #[error("{0} can have several replicas; scale it to one, or move this service to its stack")]
    SeveralReplicas(String),
    #[error("{0} has no network of its own; use the same `network_mode` as that service")]
    NoNetwork(String),
}

/// Sets the workload of each owner. A value that the files have set through a label is replaced,
/// because the grant only names the container.
pub(crate) fn resolve(desired: &mut DesiredStack, cache: &Cache) -> Result<(), String> {
    let stack = &desired.name;
    for service in desired.services.iter_mut().chain(&mut desired.steps) {
        let spec = &mut service.spec;
        let Some(owner) = spec.network_owner() else { continue };

        // Stopping, scaling or rolling back this stack must not depend on the other one.
        let is_new = !desired.is_rollback && spec.mode.tasks_at_once() != Some(0);
        let running = present_spec(&stack.namespace, &spec.name, cache)
            .filter(|running| !is_new && running.network_owner() == Some(owner));
        let known = running.and_then(|running| Some(running.container.compose?.network_workload));

        let workload = find(stack, owner, cache)
            .or_else(|why| known.ok_or(why))
            .map_err(|why| format!("{}: can't use the network of {owner}: {why}", service.place))?;
        spec.container.compose.get_or_insert_default().network_workload = workload;
    }
    Ok(())
}

fn find(stack: &StackName, container: &str, cache: &Cache) -> Result<String, OwnerError> {
    let is_meant = |compose: &ComposeSettings| {
        let first = compose.default_name(&ObjectMeta::default());
        let name = compose.container_name.as_ref().or(first.as_ref());
        compose.stack != stack.name && name.is_some_and(|name| name == container)
    };
    let mut owners = workloads_in(cache, Some(&stack.namespace)).filter_map(|workload| {
        let spec = spec_of(workload, cache)?;
        let has_it = spec.containers().filter_map(|it| it.compose.as_deref()).any(is_meant);
        has_it.then(|| (workload.meta().name.clone(), spec))
    });

    let (workload, spec) = owners.next().ok_or(OwnerError::Missing)?;
    if let Some((_, other)) = owners.next() {
        return Err(OwnerError::Ambiguous(spec.name, other.name));
    }
    if spec.uses_host_network() || spec.network_owner().is_some() {
        return Err(OwnerError::NoNetwork(spec.name));
    }
    if spec.options.autoscale.is_some() || spec.mode.tasks_at_once().is_none_or(|count| count > 1) {
        return Err(OwnerError::SeveralReplicas(spec.name));
    }
    Ok(workload)
}

#[cfg(test)]
mod tests {
    use pontoon_docker_types::names::object_name;
    use pontoon_model::grant;

    use super::*;
    use crate::plan::deferred::tests::{render, version};
    use crate::read::needs::tests::cache_with;
    use crate::read::needs::{ImageNames, Scope};

    fn guest(container: &str) -> DesiredStack {
        let services = format!("{{app: {{image: a, network_mode: 'container:{container}'}}}}");
        render("shop", &version(&services))
    }

    #[test]
    fn a_container_name_leads_to_a_single_replica_of_another_stack() {
        let services = "
  tunnel: {image: a, container_name: gluetun}
  side: {image: a, network_mode: 'service:tunnel'}
  pool: {image: a, scale: 2}
  host: {image: a, network_mode: host}
  twin: {image: a, container_name: vpn-other-1}
  other: {image: a}";
        let cache = cache_with(&[&render("vpn", &version(services))]);
        let shop = StackName::new("default", "shop");
        for (container, expected) in [
            ("gluetun", Ok(object_name("vpn_tunnel"))),
            ("vpn-side-1", Ok(object_name("vpn_tunnel"))),
            ("vpn-tunnel-1", Err(OwnerError::Missing)),
            ("vpn-pool-1", Err(OwnerError::SeveralReplicas("vpn_pool".to_owned()))),
            ("vpn-host-1", Err(OwnerError::NoNetwork("vpn_host".to_owned()))),
        ] {
            assert_eq!(find(&shop, container, &cache), expected, "{container}");
        }
        assert!(matches!(find(&shop, "vpn-other-1", &cache), Err(OwnerError::Ambiguous(..))));
        let staging = StackName::new("staging", "shop");
        assert_eq!(find(&staging, "gluetun", &cache), Err(OwnerError::Missing));
    }

    #[test]
    fn only_a_rollback_works_without_the_other_stack() {
        let vpn = render("vpn", &version("{tunnel: {image: a}}"));
        let mut running = guest("vpn-tunnel-1");
        resolve(&mut running, &cache_with(&[&vpn])).unwrap();

        let cache = cache_with(&[&running]);
        let error = resolve(&mut guest("vpn-tunnel-1"), &cache).unwrap_err();
        assert!(error.contains("vpn-tunnel-1: no other stack"), "{error}");
        let mut rollback = DesiredStack { is_rollback: true, ..guest("vpn-tunnel-1") };
        resolve(&mut rollback, &cache).unwrap();
        assert_eq!(rollback.services, running.services);
    }

    #[test]
    fn the_network_of_another_stack_needs_a_grant() {
        let (desired, cache) = (guest("gluetun"), cache_with(&[]));
        let scope = Scope::new(&desired, ImageNames::default(), &cache);
        let needs = scope.of_service(&desired.services[0], &cache);
        assert_eq!(grant::texts(&needs), ["network=container:gluetun"]);
    }
}
