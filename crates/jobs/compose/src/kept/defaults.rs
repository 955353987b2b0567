//! How the services of a kept stack are updated, unless their file says so.

use std::collections::BTreeMap;

use pontoon_docker_types::spec::{TaskMount, UpdateSettings};
use pontoon_stack_types::ServiceImage;

use crate::lifetime::Lifetime;
use crate::service::{MONITOR, StackService};
use crate::sidecars;

/// Lets a task take requests only when its port is open, and end only when its successor does.
pub(super) fn leave_no_gap(service: &mut StackService, sidecars: &[StackService]) {
    if service.spec.is_job() {
        return;
    }
    let overlaps = sidecars::of(service, sidecars).chain([&*service]).all(may_overlap);
    let spec = &mut service.spec;

    let mut published = spec.endpoint.ports.iter().filter(|port| port.protocol != "udp");
    // Of several published ports, some may be unused.
    let only = published.next().filter(|_| published.next().is_none());
    let routed = spec.routes.first().map(|route| route.port);
    spec.options.ready_port =
        spec.options.ready_port.or(routed).or(only.map(|port| port.target_port));

    for config in [&mut spec.update_config, &mut spec.rollback_config] {
        let config = config.get_or_insert_with(|| UpdateSettings {
            parallelism: u64::from(!overlaps),
            monitor: MONITOR,
            ..UpdateSettings::default()
        });
        if config.order.is_empty() {
            config.order = String::from(if overlaps { "start-first" } else { "stop-first" });
        }
    }
}

/// Lets a service behind a public one, such as the stack's own nginx, wait for the port that it or
/// its build exposes. That is a guess, so the wait has a limit.
pub(super) fn expect_ports(services: &mut [StackService], builds: &BTreeMap<String, ServiceImage>) {
    let fronts = Vec::from_iter(services.iter().filter(|service| service.is_public()));
    let expected = |service: &StackService| {
        let is_behind = fronts.iter().any(|front| {
            front.dependencies.iter().any(|needed| needed.service == service.name)
                && !inherits_port(service, front)
        });
        let is_decided = service.spec.has_health_check()
            || service.lifetime == Lifetime::Ends
            || service.spec.options.ready_port.is_some()
            || service.spec.options.expected_port.is_some();

        let built = builds.get(&service.name).filter(|built| built.ports.len() == 1);
        let port = service.exposed_port.or_else(|| built?.ports.first().copied());
        port.filter(|_| is_behind && !is_decided)
    };

    let ports = Vec::from_iter(services.iter().map(expected));
    for (service, port) in services.iter_mut().zip(ports) {
        if let Some(port) = port {
            service.spec.options.expected_port = Some(port);
        }
    }
}

/// Whether a service has its port only because it shares the program of a server, as a worker does.
fn inherits_port(service: &StackService, server: &StackService) -> bool {
    let is_of_server = |port: u16| {
        server.exposed_port == Some(port) || server.spec.options.ready_port == Some(port)
    };
    has_same_program(service, server) && service.exposed_port.is_none_or(is_of_server)
}

fn has_same_program(left: &StackService, right: &StackService) -> bool {
    match (&left.dockerfile, &right.dockerfile) {
        (Some(left), Some(right)) => left == right,
        _ => left.image() == right.image(),
    }
}

/// Whether an old and a new task can run at once: they share no files, device or port of a node.
fn may_overlap(service: &StackService) -> bool {
    let spec = &service.spec;
    let is_shared = |mount: &TaskMount| {
        let has_device = mount.volume_options.driver_config.options.contains_key("device");
        (!mount.source.is_empty() || has_device) && !mount.read_only
    };
    !spec.container.config.mounts.iter().any(is_shared)
        && !spec.uses_host_network()
        && spec.endpoint.ports.iter().all(|port| port.publish_mode != "host")
        && spec
            .container
            .compose
            .iter()
            .all(|it| it.bound_ports.is_empty() && it.addresses.is_empty())
        && !service.is_exclusive
        && spec.container.resources.reservations.generic_resources.is_empty()
        && spec.container.devices.is_empty()
}
