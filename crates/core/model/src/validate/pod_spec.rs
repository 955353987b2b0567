//! Validation of pod specifications, in pods and in templates.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PodSpec, SeccompProfile};

use super::container::ContainerValidator;
use super::error_list::ErrorList;
use super::name;
use super::path::FieldPath;
use super::{ADDRESS_RULE, check_container_amounts, scheduling, volume};

const RESTART_POLICIES: &[&str] = &["Always", "OnFailure", "Never"];
const DNS_POLICIES: &[&str] = &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
/// The longest grace period in seconds: 68 years. Kubernetes has no limit, but it must not overflow
/// when it is added to a time.
pub const MAX_GRACE_SECONDS: i64 = i32::MAX as i64;
/// The prefixes of the sysctls that belong to the IPC namespace.
const IPC_SYSCTLS: &[&str] = &["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];
const MAX_SYSCTL_LENGTH: usize = 253;
/// The largest user or group number.
const MAX_ID: i64 = i32::MAX as i64;

pub(crate) fn check(at: &FieldPath<'_>, spec: &PodSpec, errors: &mut ErrorList) {
    let volume_names = volume::check_volumes(&at.child("volumes"), spec, errors);
    ContainerValidator { spec, volumes: &volume_names }.check(at, errors);
    let restart_policy = spec.restart_policy.as_deref().unwrap_or_default();
    errors.one_of(&at.child("restartPolicy"), restart_policy, RESTART_POLICIES);
    let dns_policy = spec.dns_policy.as_deref().unwrap_or_default();
    errors.one_of(&at.child("dnsPolicy"), dns_policy, DNS_POLICIES);
    let at_grace_period = at.child("terminationGracePeriodSeconds");
    if let Some(seconds) = spec.termination_grace_period_seconds.filter(|s| *s > MAX_GRACE_SECONDS)
    {
        errors.invalid(&at_grace_period, seconds, "must be less than or equal to 2147483647");
    }
    if let Some(seconds) = spec.active_deadline_seconds
        && !(1..=i64::from(i32::MAX)).contains(&seconds)
    {
        let why = "must be between 1 and 2147483647, inclusive";
        errors.invalid(&at.child("activeDeadlineSeconds"), seconds, why);
    }
    if let Some(overhead) = &spec.overhead {
        check_container_amounts(&at.child("overhead"), overhead, errors);
    }
    check_names(at, spec, errors);
    check_dns_config(at, spec, errors);
    check_security_context(at, spec, errors);
    scheduling::check(at, spec, errors);
}

/// Checks the names of other objects and of hosts.
fn check_names(at: &FieldPath<'_>, spec: &PodSpec, errors: &mut ErrorList) {
    if let Some(account) = spec.service_account_name.as_deref().filter(|a| !a.is_empty()) {
        errors.all_invalid(&at.child("serviceAccountName"), account, name::dns_subdomain(account));
    }
    if let Some(node) = spec.node_name.as_deref().filter(|n| !n.is_empty()) {
        errors.all_invalid(&at.child("nodeName"), node, name::dns_subdomain(node));
    }
    if let Some(class) = spec.runtime_class_name.as_deref().filter(|c| !c.is_empty()) {
        errors.all_invalid(&at.child("runtimeClassName"), class, name::dns_subdomain(class));
    }
    for (field, value) in [("hostname", &spec.hostname), ("subdomain", &spec.subdomain)] {
        if let Some(value) = value.as_deref().filter(|v| !v.is_empty()) {
            errors.all_invalid(&at.child(field), value, name::dns_label(value));
        }
    }
    for (i, alias) in spec.host_aliases.iter().flatten().enumerate() {
        let list = at.child("hostAliases");
        let at = list.index(i);
        if alias.ip.parse::<std::net::IpAddr>().is_err() {
            errors.invalid(&at.child("ip"), &alias.ip, ADDRESS_RULE);
        }
        for host in alias.hostnames.iter().flatten() {
            errors.all_invalid(&at.child("hostnames"), host, name::dns_subdomain(host));
        }
    }
    for (i, gate) in spec.readiness_gates.iter().flatten().enumerate() {
        let (list, condition) = (at.child("readinessGates"), &gate.condition_type);
        let reasons = name::qualified_name(condition);
        errors.all_invalid(&list.index(i).child("conditionType"), condition, reasons);
    }
}

fn check_dns_config(at: &FieldPath<'_>, spec: &PodSpec, errors: &mut ErrorList) {
    const MAX_NAMESERVERS: usize = 3;
    const MAX_SEARCHES: usize = 32;
    let at = at.child("dnsConfig");
    let servers = spec.dns_config.iter().flat_map(|c| c.nameservers.iter().flatten());
    let servers: Vec<&String> = servers.collect();
    if spec.dns_policy.as_deref() == Some("None") && servers.is_empty() {
        let why = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        errors.required(&at.child("nameservers"), why);
    }
    if servers.len() > MAX_NAMESERVERS {
        errors.invalid(&at.child("nameservers"), &servers, "must not have more than 3 nameservers");
    }
    for (i, server) in servers.iter().enumerate() {
        if server.parse::<std::net::IpAddr>().is_err() {
            errors.invalid(&at.child("nameservers").index(i), server, ADDRESS_RULE);
        }
    }
    let searches = spec.dns_config.iter().flat_map(|c| c.searches.iter().flatten());
    for (i, search) in searches.enumerate() {
        let list = at.child("searches");
        if i == MAX_SEARCHES {
            errors.invalid(&list, i + 1, "must not have more than 32 search paths");
            break;
        }
        // Search domains may have underscores, also one before each label, and a dot at the end;
        // `.` means no domain.
        let labels = search.trim_end_matches('.').split('.');
        let labels: Vec<&str> = labels.map(without_underscore).collect();
        let subdomain = labels.join(".").replace('_', "-");
        if !subdomain.is_empty() {
            errors.all_invalid(&list.index(i), search, name::dns_subdomain(&subdomain));
        }
    }
}

fn without_underscore(label: &str) -> &str {
    label.strip_prefix('_').filter(|rest| !rest.is_empty()).unwrap_or(label)
}

fn check_security_context(at: &FieldPath<'_>, spec: &PodSpec, errors: &mut ErrorList) {
    let at = at.child("securityContext");
    let Some(context) = &spec.security_context else { return };
    for (field, id) in [
        ("runAsUser", context.run_as_user),
        ("runAsGroup", context.run_as_group),
        ("fsGroup", context.fs_group),
    ] {
        check_id(&at.child(field), id, errors);
    }
    for (i, group) in context.supplemental_groups.iter().flatten().enumerate() {
        check_id(&at.child("supplementalGroups").index(i), Some(*group), errors);
    }
    if let Some(policy) = &context.fs_group_change_policy {
        errors.one_of(&at.child("fsGroupChangePolicy"), policy, &["Always", "OnRootMismatch"]);
    }
    check_seccomp(&at, context.seccomp_profile.as_ref(), errors);
    let mut seen_sysctls = BTreeSet::new();
    for (i, sysctl) in context.sysctls.iter().flatten().enumerate() {
        let list = at.child("sysctls");
        let at = list.index(i);
        let at = at.child("name");
        if sysctl.name.is_empty() {
            errors.required(&at, "");
        } else if !is_sysctl(&sysctl.name) {
            let why = "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            errors.invalid(&at, &sysctl.name, why);
        } else if !seen_sysctls.insert(&sysctl.name) {
            errors.duplicate(&at, &sysctl.name);
        } else if let Some(field) = host_namespace_field(&sysctl.name, spec) {
            let why = format!("may not be specified when '{field}' is true");
            errors.invalid(&at, &sysctl.name, &why);
        }
    }
}

/// Whether this is a well-formed name of a sysctl.
fn is_sysctl(name: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid_part = |part: &str| {
        part.starts_with(is_alphanumeric)
            && part.ends_with(is_alphanumeric)
            && part.chars().all(|c| is_alphanumeric(c) || "-_".contains(c))
    };
    name.len() <= MAX_SYSCTL_LENGTH && name.split(['.', '/']).all(is_valid_part)
}

/// `hostNetwork` or `hostIPC`, if that is set and the sysctl belongs to the namespace that the pod
/// shares with the host: setting it would change the host. The node rejects sysctls that belong to
/// no namespace.
fn host_namespace_field(sysctl: &str, spec: &PodSpec) -> Option<&'static str> {
    let name = sysctl.replace('/', ".");
    if name.starts_with("net.") {
        return (spec.host_network == Some(true)).then_some("hostNetwork");
    }
    let belongs_to_ipc = IPC_SYSCTLS.iter().any(|prefix| name.starts_with(prefix));
    (belongs_to_ipc && spec.host_ipc == Some(true)).then_some("hostIPC")
}

/// Checks the profile in the security context of a pod or container, if it is set.
pub(super) fn check_seccomp(
    at: &FieldPath<'_>,
    profile: Option<&SeccompProfile>,
    errors: &mut ErrorList,
) {
    if let Some(profile) = profile {
        let types = &["Localhost", "RuntimeDefault", "Unconfined"];
        errors.one_of(&at.child("seccompProfile").child("type"), &profile.type_, types);
    }
}

/// Checks a user or group id, if it is set.
pub(super) fn check_id(at: &FieldPath<'_>, id: Option<i64>, errors: &mut ErrorList) {
    if let Some(id) = id.filter(|id| !(0..=MAX_ID).contains(id)) {
        errors.invalid(at, id, "must be between 0 and 2147483647, inclusive");
    }
}
