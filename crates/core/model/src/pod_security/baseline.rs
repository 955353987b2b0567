//! The checks of the level `baseline`, which closes the known ways from a container to its node.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Violation;
use super::pod::{CheckedPod, containers, counted, items, named, other_than, quoted, text, uses};
use super::restricted::{CAPABILITIES_SINCE, SECCOMP_SINCE};
use crate::names::ANNOTATION_CONTAINER;

/// The types of AppArmor and seccomp profiles that confine a container.
pub(super) const CONFINED: &[&str] = &["Localhost", "RuntimeDefault"];

pub(super) const CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// The allowed sysctls, each since a minor version.
const SYSCTLS: &[(&str, u64)] = &[
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.tcp_wmem", 32),
];

/// The allowed types of SELinux, each since a minor version.
const SELINUX_TYPES: &[(&str, u64)] = &[
    ("", 0),
    ("container_engine_t", 31),
    ("container_init_t", 0),
    ("container_kvm_t", 0),
    ("container_t", 0),
];

/// The violations in this minor version. Those that a check of `restricted` includes are left out
/// for that level.
pub(super) fn check(pod: &CheckedPod<'_>, minor: u64, is_restricted: bool) -> Vec<Violation> {
    let is_own = |restricted_since: u64| !is_restricted || minor < restricted_since;
    let privileged = pod.containers_with(|context| context["privileged"] == true);
    let host_process =
        pod.contexts_with(|context| context["windowsOptions"]["hostProcess"] == true);
    let found = [
        app_armor(pod),
        capabilities(pod, CAPABILITIES)
            .filter(|_| is_own(CAPABILITIES_SINCE))
            .map(|detail| Violation { reason: "non-default capabilities", detail }),
        host_namespaces(pod),
        host_paths(pod).filter(|_| !is_restricted),
        host_ports(pod),
        probe_hosts(pod).filter(|_| minor >= 34),
        privileged.violation("privileged", "must not set securityContext.privileged=true"),
        proc_mount(pod),
        selinux(pod, minor),
        match minor {
            ..SECCOMP_SINCE => seccomp_annotations(pod),
            _ => unconfined_seccomp(pod).filter(|_| !is_restricted),
        },
        sysctls(pod, minor),
        host_process.violation(
            "hostProcess",
            "must not set securityContext.windowsOptions.hostProcess=true",
        ),
    ];
    found.into_iter().flatten().collect()
}

fn allowed_in(list: &[(&'static str, u64)], minor: u64) -> Vec<&'static str> {
    list.iter().filter(|(_, since)| *since <= minor).map(|(name, _)| *name).collect()
}

/// Whether the value of an annotation from before the fields of profiles confines a container.
fn is_confining(profile: &str) -> bool {
    profile == "runtime/default" || profile.starts_with("localhost/")
}

fn app_armor(pod: &CheckedPod<'_>) -> Option<Violation> {
    let found =
        pod.find_in_contexts(|context| other_than([&context["appArmorProfile"]["type"]], CONFINED));
    let annotations = pod.annotations().filter(|(key, profile)| {
        key.starts_with("container.apparmor.security.beta.kubernetes.io/")
            && !profile.is_empty()
            && !is_confining(profile)
    });
    let annotations: Vec<String> =
        annotations.map(|(key, profile)| format!("{key}={profile:?}")).collect();
    let of_annotations =
        (!annotations.is_empty()).then(|| counted("annotation", annotations.len()));
    let subjects: Vec<String> = found.subject().into_iter().chain(of_annotations).collect();
    let values: Vec<&String> = found.values.iter().chain(&annotations).collect();
    let reason = match values.len() {
        0 => return None,
        1 => "forbidden AppArmor profile",
        _ => "forbidden AppArmor profiles",
    };
    let (subjects, values) = (subjects.join(" and "), quoted(values));
    let detail = format!("{subjects} must not set AppArmor profile type to {values}");
    Some(Violation { reason, detail })
}

/// Which containers add other capabilities than these.
pub(super) fn capabilities(pod: &CheckedPod<'_>, allowed: &[&str]) -> Option<String> {
    // Docker's clients write `CAP_CHOWN`.
    let prefix = if pod.annotations[ANNOTATION_CONTAINER].is_null() { "" } else { "CAP_" };
    let found = pod.find(|container| {
        let added = items(&container["securityContext"]["capabilities"]["add"]).map(text);
        let is_allowed = |name: &str| allowed.contains(&name.strip_prefix(prefix).unwrap_or(name));
        added.filter(|name| !is_allowed(name)).map(str::to_owned).collect()
    });
    let (subject, values) = (found.subject()?, found.quoted_values());
    Some(format!("{subject} must not include {values} in securityContext.capabilities.add"))
}

fn host_namespaces(pod: &CheckedPod<'_>) -> Option<Violation> {
    let fields = ["hostNetwork", "hostPID", "hostIPC"].into_iter();
    let shared = fields.filter(|field| pod.spec[field] == true);
    let shared: Vec<String> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| Violation { reason: "host namespaces", detail: shared.join(", ") })
}

fn host_paths(pod: &CheckedPod<'_>) -> Option<Violation> {
    let volumes = items(&pod.spec["volumes"]).filter(|volume| !volume["hostPath"].is_null());
    let names: Vec<&str> = volumes.map(|volume| text(&volume["name"])).collect();
    Some(Violation { reason: "hostPath volumes", detail: named("volume", &names)? })
}

fn host_ports(pod: &CheckedPod<'_>) -> Option<Violation> {
    let found = pod.find(|container| {
        let numbers = items(&container["ports"]).filter_map(|port| port["hostPort"].as_i64());
        numbers.filter(|number| *number != 0).map(|number| number.to_string()).collect()
    });
    let verb = uses(found.containers.len(), "hostPort", found.values.len());
    let ports: Vec<&str> = found.values.iter().map(String::as_str).collect();
    found.violation("hostPort", &format!("{verb} {}", ports.join(", ")))
}

fn probe_hosts(pod: &CheckedPod<'_>) -> Option<Violation> {
    const REASON: &str = "probe or lifecycle host";
    let mut found = pod.find(|container| {
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|p| &container[p]);
        let hooks = ["postStart", "preStop"].map(|hook| &container["lifecycle"][hook]);
        let handlers = probes.into_iter().chain(hooks);
        other_than(handlers.flat_map(|h| [&h["httpGet"]["host"], &h["tcpSocket"]["host"]]), &[""])
    });
    found.containers.sort_unstable();
    let verb = uses(found.containers.len(), REASON, found.values.len());
    found.violation(REASON, &format!("{verb} {}", found.quoted_values()))
}

fn proc_mount(pod: &CheckedPod<'_>) -> Option<Violation> {
    let found = pod.find(|one| other_than([&one["securityContext"]["procMount"]], &["Default"]));
    let values = found.quoted_values();
    found.violation("procMount", &format!("must not set securityContext.procMount to {values}"))
}

fn selinux(pod: &CheckedPod<'_>, minor: u64) -> Option<Violation> {
    let allowed = allowed_in(SELINUX_TYPES, minor);
    let forbidden = |context: &Value, field: &str| {
        let allowed = if field == "type" { allowed.as_slice() } else { &[""] };
        other_than([&context["seLinuxOptions"][field]], allowed)
    };
    let values = |field: &str| pod.find_in_contexts(|context| forbidden(context, field)).values;
    let types = values("type");
    let types: Vec<&str> = types.iter().map(String::as_str).collect();
    let others = ["user", "role"].into_iter().filter(|field| !values(field).is_empty());
    let others = others.map(|field| format!("{field} may not be set"));
    let what: Vec<String> = named("type", &types).into_iter().chain(others).collect();
    let found = pod.contexts_with(|context| {
        ["type", "user", "role"].iter().any(|field| !forbidden(context, field).is_empty())
    });
    let predicate = format!("set forbidden securityContext.seLinuxOptions: {}", what.join("; "));
    found.violation("seLinuxOptions", &predicate)
}

fn seccomp_annotations(pod: &CheckedPod<'_>) -> Option<Violation> {
    let of_containers = containers(pod.spec).map(|container| {
        format!("container.seccomp.security.alpha.kubernetes.io/{}", text(&container["name"]))
    });
    let keys = of_containers.chain(["seccomp.security.alpha.kubernetes.io/pod".to_owned()]);
    let forbidden = keys.filter_map(|key| {
        let profile = pod.annotations[&key].as_str()?;
        let is_allowed = is_confining(profile) || profile == "docker/default";
        (!is_allowed).then(|| format!("{key}={profile:?}"))
    });
    let forbidden = Vec::from_iter(forbidden.collect::<BTreeSet<_>>());
    let noun = counted("annotation", forbidden.len());
    let detail = format!("forbidden {noun} {}", forbidden.join(", "));
    (!forbidden.is_empty()).then_some(Violation { reason: "seccompProfile", detail })
}

pub(super) fn unconfined_seccomp(pod: &CheckedPod<'_>) -> Option<Violation> {
    let found =
        pod.find_in_contexts(|context| other_than([&context["seccompProfile"]["type"]], CONFINED));
    let values = found.quoted_values();
    let predicate = format!("must not set securityContext.seccompProfile.type to {values}");
    found.violation("seccompProfile", &predicate)
}

fn sysctls(pod: &CheckedPod<'_>, minor: u64) -> Option<Violation> {
    let names = items(&pod.spec["securityContext"]["sysctls"]).map(|sysctl| &sysctl["name"]);
    let forbidden = other_than(names, &allowed_in(SYSCTLS, minor));
    let detail = forbidden.join(", ");
    (!forbidden.is_empty()).then_some(Violation { reason: "forbidden sysctls", detail })
}
