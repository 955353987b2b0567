//! The sysctls in a pod's namespaces: defaults, and those in its spec.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{spec, uses_host_network};
use pontoon_files::id_map;

/// Any user may bind ports below 1024 and ping: images rely on it, and it affects only the pod's
/// network namespace.
const LOW_PORTS: (&str, &str) = ("net.ipv4.ip_unprivileged_port_start", "0");
const PING_GROUPS: &str = "net.ipv4.ping_group_range";
/// The highest group that every kernel accepts in that range.
const PING_GROUP_MAX: u32 = 2_147_483_647;
/// Programs that forward packets check that this is on, and the host may have it off.
const FORWARDING: (&str, &str) = ("net.ipv4.ip_forward", "1");
/// Pods have no IPv6 addresses. On a hairpin port, duplicate address detection would see the pod's
/// own link-local address and fail. This is set before the pod has a network device, so it does not
/// wait for the kernel's network lock.
const WITHOUT_IPV6: (&str, &str) = ("net.ipv6.conf.default.disable_ipv6", "1");

/// Prefixes of namespaced sysctls. All others affect the host.
const NAMESPACED: [&str; 5] = ["net.", "kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];

/// The first sysctl of the pod that would affect the host.
pub(crate) fn forbidden(pod: &Pod) -> Option<String> {
    requested(pod)
        .map(|(name, _)| name)
        .find(|name| !NAMESPACED.iter().any(|prefix| name.starts_with(prefix)))
}

/// The sysctls in the pod's spec. `net/core/somaxconn` is another notation of `net.core.somaxconn`.
/// In both notations, a dot in the name of a network device is written as the other separator:
/// `net/ipv4/conf/eth0.5/tag` is `net.ipv4.conf.eth0/5.tag`.
fn requested(pod: &Pod) -> impl Iterator<Item = (String, String)> {
    let context = spec(pod).security_context.as_ref();
    let all = context.and_then(|context| context.sysctls.as_ref()).into_iter().flatten();
    all.map(|sysctl| {
        // As in Kubernetes, the first separator decides which notation this is.
        let has_slashes =
            sysctl.name.find(['.', '/']).is_some_and(|at| sysctl.name[at..].starts_with('/'));
        let swap = |character| match character {
            '/' => '.',
            '.' => '/',
            other => other,
        };
        let name: String = match has_slashes {
            true => sysctl.name.chars().map(swap).collect(),
            false => sysctl.name.clone(),
        };
        (name, sysctl.value.clone())
    })
}

/// The pod's sysctls, which override the defaults of all pods. `has_ipv6` is whether the kernel
/// supports IPv6.
pub(crate) fn sysctls(pod: &Pod, has_ipv6: bool) -> BTreeMap<String, String> {
    let ping_groups = ping_groups(id_map::last_group());
    let defaults = [LOW_PORTS, (PING_GROUPS, ping_groups.as_str()), FORWARDING].into_iter();
    let defaults = defaults.chain(has_ipv6.then_some(WITHOUT_IPV6));
    let defaults = defaults.filter(|_| !uses_host_network(pod));
    let mut all: BTreeMap<_, _> =
        defaults.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    all.extend(requested(pod));
    all
}

/// The kernel rejects a range with groups that don't exist in the node's user namespace.
fn ping_groups(last_group: u32) -> String {
    format!("0 {}", last_group.min(PING_GROUP_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Checks the sysctls of a pod; `has_ipv6` is whether the kernel supports IPv6.
    #[track_caller]
    fn check(spec: Value, has_ipv6: bool, expected: &[&str]) {
        let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let found: Vec<_> = sysctls(&pod, has_ipv6)
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn defaults_let_every_user_open_low_ports_and_ping() {
        let defaults = [
            "net.ipv4.ip_forward=1",
            "net.ipv4.ip_unprivileged_port_start=0",
            "net.ipv4.ping_group_range=0 2147483647",
        ];
        let (without_ipv6, with_ipv6) = (false, true);
        check(json!({"containers": []}), without_ipv6, &defaults);
        let disabled = "net.ipv6.conf.default.disable_ipv6=1";
        let [forwarding, low_ports, ping] = defaults;
        check(json!({"containers": []}), with_ipv6, &[forwarding, low_ports, ping, disabled]);
        // The sysctls of a pod with `hostNetwork` would be those of the host.
        check(json!({"containers": [], "hostNetwork": true}), with_ipv6, &[]);
        let sysctls = json!([{"name": "net.ipv4.ip_unprivileged_port_start", "value": "1024"}]);
        let spec = json!({"containers": [], "securityContext": {"sysctls": sysctls}});
        let chosen = "net.ipv4.ip_unprivileged_port_start=1024";
        check(spec, without_ipv6, &[forwarding, chosen, ping]);
    }

    #[test]
    fn the_ping_range_ends_with_the_last_mapped_group() {
        assert_eq!(ping_groups(65_535), "0 65535");
        assert_eq!(ping_groups(u32::MAX - 1), "0 2147483647");
    }

    #[test]
    fn sysctls_that_are_not_namespaced_are_forbidden() {
        for (name, dotted, is_forbidden) in [
            ("net.core.somaxconn", "net.core.somaxconn", false),
            ("net/core/somaxconn", "net.core.somaxconn", false),
            ("net.ipv4.conf.eth0/5.tag", "net.ipv4.conf.eth0/5.tag", false),
            ("net/ipv4/conf/eth0.5/tag", "net.ipv4.conf.eth0/5.tag", false),
            ("kernel.shm_rmid_forced", "kernel.shm_rmid_forced", false),
            ("kernel.hostname", "kernel.hostname", true),
            ("vm/swappiness", "vm.swappiness", true),
        ] {
            let list = json!([{"name": "kernel.sem", "value": "1"}, {"name": name, "value": "1"}]);
            let spec = json!({"containers": [], "securityContext": {"sysctls": list}});
            let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            assert_eq!(forbidden(&pod), is_forbidden.then(|| dotted.to_owned()), "{name}");
            let has_ipv6 = false;
            assert!(sysctls(&pod, has_ipv6).contains_key(dotted), "with dots: {name}");
        }
    }
}
