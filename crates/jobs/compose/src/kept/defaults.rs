//! How the services of a kept stack are updated, unless their file says so.

use pontoon_docker_types::spec::{LABEL_DEVICES, LABEL_READY_PORT};
use serde_json::{Value, json};

use crate::service::StackService;
use crate::sidecars;

/// How long a new task must keep running, in nanoseconds.
const MONITOR: u64 = 3_000_000_000;

/// Lets a task take requests only when its port is open, and end only when its successor does.
pub(super) fn leave_no_gap(service: &mut StackService, sidecars: &[StackService]) {
    let mode = &service.spec["Mode"];
    if !mode["Replicated"].is_object() && !mode["Global"].is_object() {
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
