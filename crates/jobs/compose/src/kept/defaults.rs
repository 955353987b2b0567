//! How the services of a kept stack are updated, unless their file says so.

use std::collections::BTreeMap;

use pontoon_docker_types::spec::{LABEL_DEVICES, LABEL_EXPECTED_PORT, LABEL_READY_PORT};
use pontoon_model::stack::ServiceImage;
use serde_json::{Value, json};

use crate::lifetime::Lifetime;
use crate::service::{IMAGE_LABEL, StackService};
use crate::sidecars;

/// How long a new task must keep running, in nanoseconds.
const MONITOR: u64 = 3_000_000_000;

/// Lets a task take requests only when its port is open, and end only when its successor does.
pub(super) fn leave_no_gap(service: &mut StackService, sidecars: &[StackService]) {
    if service.is_job() {
        return;
    }

    let mut published = ports(&service.spec).filter(|port| port["Protocol"] != "udp");
    // Of several published ports, some may be unused.
    let only = published.next().filter(|_| published.next().is_none());
    let only = only.and_then(|port| port["TargetPort"].as_u64());
    drop(published);
    let routed = service.routes().first().map(|route| route.port.into());
    if let Some(port) =
        routed.or(only).filter(|_| service.spec["Labels"][LABEL_READY_PORT].is_null())
    {
        service.spec["Labels"][LABEL_READY_PORT] = json!(port.to_string());
    }

    let overlaps =
        sidecars::of(service, sidecars).chain([&*service]).all(|one| may_overlap(&one.spec));
    let spec = &mut service.spec;
    for name in ["UpdateConfig", "RollbackConfig"] {
        let defaults = [
            ("Order", json!(if overlaps { "start-first" } else { "stop-first" })),
            ("Parallelism", json!(u8::from(!overlaps))),
            ("Monitor", json!(MONITOR)),
        ];
        for (member, value) in defaults {
            if spec[name][member].is_null() {
                spec[name][member] = value;
            }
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
        let is_decided = service.has_health_check()
            || service.lifetime == Lifetime::Ends
            || [LABEL_READY_PORT, LABEL_EXPECTED_PORT]
                .iter()
                .any(|label| service.spec["Labels"][label].is_string());

        let built = builds.get(&service.name).filter(|built| built.ports.len() == 1);
        let port = service.exposed_port.or_else(|| built?.ports.first().copied());
        port.filter(|_| is_behind && !is_decided)
    };

    let ports = Vec::from_iter(services.iter().map(expected));
    for (service, port) in services.iter_mut().zip(ports) {
        if let Some(port) = port {
            service.spec["Labels"][LABEL_EXPECTED_PORT] = json!(port.to_string());
        }
    }
}

/// Whether a service has its port only because it shares the program of a server, as a worker does.
fn inherits_port(service: &StackService, server: &StackService) -> bool {
    let is_of_server = |port: u16| {
        server.exposed_port == Some(port)
            || server.spec["Labels"][LABEL_READY_PORT] == json!(port.to_string())
    };
    has_same_program(service, server) && service.exposed_port.is_none_or(is_of_server)
}

fn has_same_program(left: &StackService, right: &StackService) -> bool {
    match (&left.build, &right.build) {
        (Some(Ok(left)), Some(Ok(right))) => left.dockerfile == right.dockerfile,
        _ => left.spec["Labels"][IMAGE_LABEL] == right.spec["Labels"][IMAGE_LABEL],
    }
}

fn ports(spec: &Value) -> impl Iterator<Item = &Value> {
    spec["EndpointSpec"]["Ports"].as_array().into_iter().flatten()
}

/// Whether an old and a new task can run at once: they share no files, device or port of a node.
fn may_overlap(spec: &Value) -> bool {
    let task = &spec["TaskTemplate"];
    let items = |list: &'_ Value| list.as_array().cloned().unwrap_or_default();
    let is_shared = |mount: &Value| {
        let has_device = mount["VolumeOptions"]["DriverConfig"]["Options"]["device"].is_string();
        (mount["Source"].is_string() || has_device) && mount["ReadOnly"] != true
    };
    !items(&task["ContainerSpec"]["Mounts"]).iter().any(is_shared)
        && !items(&task["Networks"]).iter().any(|network| network["Target"] == "host")
        && !ports(spec).any(|port| port["PublishMode"] == "host")
        && task["Placement"]["MaxReplicas"].is_null()
        && task["Resources"]["Reservations"]["GenericResources"].is_null()
        && spec["Labels"][LABEL_DEVICES].is_null()
}
