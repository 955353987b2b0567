//! What a pod has beyond the level `baseline`, as the grants that a stack needs for it.

use serde_json::Value;

use super::pod::{CheckedPod, containers, items};
use super::{baseline, docker};
use crate::docker::ContainerSettings;
use crate::grant::{GrantKind, Grants, READ_ONLY};
use crate::names::ANNOTATION_CONTAINER;
use crate::version::KUBERNETES_MINOR;

/// The violations of `baseline` that have kinds of grants of their own.
const ITEMIZED: [&str; 4] =
    ["host namespaces", "non-default capabilities", "hostPath volumes", "hostPort"];

/// Apart from reading the time zone, it is empty only if the pod meets `baseline`, so that a new
/// check opens no way round the grants.
#[must_use]
pub fn beyond_baseline(pod: &CheckedPod<'_>) -> Grants {
    let mut needs = Grants::new();
    for volume in items(&pod.spec["volumes"]) {
        let Some(path) = volume["hostPath"]["path"].as_str() else { continue };
        let need = GrantKind::HostPath.of(with_access(pod, path, &volume["name"]));
        if !need.is_harmless() {
            needs.insert(need);
        }
    }
    for container in containers(pod.spec) {
        add_of_container(container, &mut needs);
    }

    for (field, name) in
        [("hostNetwork", "host-network"), ("hostPID", "host-pid"), ("hostIPC", "host-ipc")]
    {
        if pod.spec[field] == true {
            needs.insert(GrantKind::Privilege.of(name));
        }
    }

    let others = baseline::check(pod, KUBERNETES_MINOR, false).into_iter();
    for violation in others.filter(|violation| !ITEMIZED.contains(&violation.reason)) {
        needs.insert(GrantKind::Privilege.of(privilege(violation.reason)));
    }

    let text = pod.annotations[ANNOTATION_CONTAINER].as_str().unwrap_or_default();
    if let Ok(mut settings) = serde_json::from_str::<ContainerSettings>(text) {
        take_itemized(pod, &mut settings, &mut needs);
        let others = docker::forbidden(&settings, pod, false);
        needs.extend(others.iter().map(|setting| GrantKind::Privilege.of(privilege(setting))));
    }
    needs
}

/// The name of a path or a volume, with [`READ_ONLY`] if no container can write to it.
#[must_use]
pub fn with_access(pod: &CheckedPod<'_>, name: &str, volume: &Value) -> String {
    let mounts = containers(pod.spec).flat_map(|container| items(&container["volumeMounts"]));
    let mut own = mounts.filter(|mount| mount["name"] == *volume);
    // A writable path that ends like a read-only one must not pass for it.
    match (own.all(|mount| mount["readOnly"] == true), name.ends_with(READ_ONLY)) {
        (true, _) => format!("{name}{READ_ONLY}"),
        (false, true) => format!("{name}/"),
        (false, false) => name.to_owned(),
    }
}

fn add_of_container(container: &Value, needs: &mut Grants) {
    let added = items(&container["securityContext"]["capabilities"]["add"]);
    let added = added.filter_map(Value::as_str).map(|name| name.trim_start_matches("CAP_"));
    let added = added.filter(|name| !baseline::CAPABILITIES.contains(name));
    needs.extend(added.map(|name| GrantKind::Capability.of(name)));

    for port in items(&container["ports"]) {
        let Some(number) = port["hostPort"].as_i64().filter(|number| *number != 0) else {
            continue;
        };
        let protocol = if port["protocol"] == "UDP" { "/udp" } else { "" };
        // Only the host reaches it, and the host's own programs come first there.
        let is_loopback = port["hostIP"] == "127.0.0.1";
        let kind = if is_loopback { GrantKind::Port } else { GrantKind::HostPort };
        needs.insert(kind.of(format!("{number}{protocol}")));
    }
}

/// Moves the devices, and the paths that volumes are bound to, from Docker's settings to the needs.
fn take_itemized(pod: &CheckedPod<'_>, settings: &mut ContainerSettings, needs: &mut Grants) {
    let devices = std::mem::take(&mut settings.devices).into_iter();
    needs.extend(devices.map(|device| GrantKind::Device.of(device.path_on_host)));

    for (name, volume) in &mut settings.volumes {
        let is_bound = volume.options.get("type").is_some_and(|kind| kind == "none");
        if let Some(path) = volume.options.get("device").filter(|_| is_bound) {
            needs.insert(GrantKind::HostPath.of(with_access(pod, path, &name.as_str().into())));
            volume.options.clear();
        }
    }
    settings.sidecars.values_mut().for_each(|sidecar| take_itemized(pod, sidecar, needs));
}

/// The name of a privilege, from the words of Pod Security for its violation.
fn privilege(violation: &str) -> String {
    let name = match violation {
        "seccompProfile" => "unconfined-seccomp",
        "forbidden AppArmor profile" | "forbidden AppArmor profiles" => "unconfined-apparmor",
        "forbidden sysctls" => "sysctls",
        "anyHostPorts" => "any-host-port",
        "a negative oomScoreAdj" => "oom-score",
        other => other.split(" for volume ").next().unwrap_or(other),
    };
    name.trim_start_matches("the ").trim_start_matches("a ").replace(' ', "-")
}
