//! Validation of Services.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use pontoon_ip_family::IpFamily;

use crate::validate::{ErrorList, FieldPath, PROTOCOLS, SPEC, meta, name, probe};

const TYPES: &[&str] = &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const POLICIES: &[&str] = &["Cluster", "Local"];
const INVALID_ADDRESS: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
/// The longest session affinity: a day.
const MAX_AFFINITY_SECONDS: i32 = 86_400;

fn service_type(spec: &ServiceSpec) -> &str {
    spec.type_.as_deref().unwrap_or_default()
}

fn is_headless(spec: &ServiceSpec) -> bool {
    spec.cluster_ip.as_deref() == Some("None")
}

/// Checks a specification. A Service that is in a `Network` needs no ports.
pub(super) fn check(spec: &ServiceSpec, is_in_network: bool, errors: &mut ErrorList) {
    errors.one_of(&SPEC.child("type"), service_type(spec), TYPES);
    let affinity = spec.session_affinity.as_deref().unwrap_or_default();
    errors.one_of(&SPEC.child("sessionAffinity"), affinity, &["ClientIP", "None"]);
    let client = spec.session_affinity_config.as_ref().and_then(|c| c.client_ip.as_ref());
    if let Some(seconds) = client.and_then(|c| c.timeout_seconds)
        && !(1..=MAX_AFFINITY_SECONDS).contains(&seconds)
    {
        let at = FieldPath::root("spec.sessionAffinityConfig.clientIP.timeoutSeconds");
        errors.invalid(&at, seconds, "must be greater than 0 and less than 86400");
    }
    if let Some(selector) = &spec.selector {
        meta::check_labels(&SPEC.child("selector"), selector, errors);
    }
    check_type(spec, errors);
    let has_ports = spec.ports.as_ref().is_some_and(|ports| !ports.is_empty());
    let needs_ports = !is_headless(spec) && service_type(spec) != "ExternalName" && !is_in_network;
    if needs_ports && !has_ports {
        errors.required(&SPEC.child("ports"), "");
    }
    check_ports(spec, errors);
    check_addresses(spec, errors);
    for (field, policy) in [
        ("externalTrafficPolicy", &spec.external_traffic_policy),
        ("internalTrafficPolicy", &spec.internal_traffic_policy),
    ] {
        if let Some(policy) = policy.as_deref() {
            errors.one_of(&SPEC.child(field), policy, POLICIES);
        }
    }
}

pub(super) fn check_update(new: &ServiceSpec, old: &ServiceSpec, errors: &mut ErrorList) {
    // Services of this type have no cluster IP: it is allocated or released with the change.
    if service_type(new) == "ExternalName" || service_type(old) == "ExternalName" {
        return;
    }
    let old_ip = old.cluster_ip.as_deref().unwrap_or_default();
    let new_ip = new.cluster_ip.as_deref().unwrap_or_default();
    if !old_ip.is_empty() && old_ip != new_ip {
        let at = SPEC.child("clusterIPs");
        if new_ip.is_empty() {
            errors.invalid(&at.index(0), new_ip, "primary clusterIP can not be unset");
        } else {
            errors.invalid(&at.index(0), new_ip, "may not change once set");
        }
    }
}

/// Checks what a type requires and forbids.
fn check_type(spec: &ServiceSpec, errors: &mut ErrorList) {
    match service_type(spec) {
        "ExternalName" => {
            let at = SPEC.child("externalName");
            let target = spec.external_name.as_deref().unwrap_or_default();
            if target.is_empty() {
                errors.required(&at, "");
            } else {
                let subdomain = target.trim_end_matches('.');
                errors.all_invalid(&at, target, name::dns_subdomain(subdomain));
            }
            if spec.cluster_ip.as_deref().is_some_and(|ip| !ip.is_empty()) {
                let why = "may not be set when `type` is 'ExternalName'";
                errors.forbidden(&SPEC.child("clusterIPs"), why);
            }
        }
        "NodePort" | "LoadBalancer" if is_headless(spec) => {
            let why = format!("may not be set to 'None' for {} services", service_type(spec));
            errors.invalid(&SPEC.child("clusterIPs").index(0), "None", &why);
        }
        _ => {}
    }
    if service_type(spec) == "ClusterIP" {
        for (i, port) in spec.ports.iter().flatten().enumerate() {
            if port.node_port.is_some_and(|p| p != 0) {
                let at = SPEC.child("ports");
                let why = "may not be used when `type` is 'ClusterIP'";
                errors.forbidden(&at.index(i).child("nodePort"), why);
            }
        }
    }
}

fn check_ports(spec: &ServiceSpec, errors: &mut ErrorList) {
    let at = SPEC.child("ports");
    let ports = spec.ports.as_deref().unwrap_or_default();
    // The names and numbers of the ports before the current one.
    let (mut names, mut numbers, mut node_ports) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let name_required = ports.len() > 1;
    for (i, port) in ports.iter().enumerate() {
        let at = at.index(i);
        check_port(&at, port, name_required, errors);
        let name = port.name.as_deref().unwrap_or_default();
        if !name.is_empty() && !names.insert(name) {
            errors.duplicate(&at.child("name"), name);
        }
        let protocol = port.protocol.as_deref();
        if !numbers.insert((protocol, port.port)) {
            errors.duplicate(&at, port);
        }
        if let Some(number) = port.node_port.filter(|p| *p != 0)
            && !node_ports.insert((protocol, number))
        {
            errors.duplicate(&at.child("nodePort"), number);
        }
    }
}

fn check_port(at: &FieldPath<'_>, port: &ServicePort, name_required: bool, errors: &mut ErrorList) {
    let name = port.name.as_deref().unwrap_or_default();
    if !name.is_empty() {
        errors.all_invalid(&at.child("name"), name, name::dns_label(name));
    } else if name_required {
        errors.required(&at.child("name"), "");
    }
    if !(1..=65535).contains(&port.port) {
        errors.invalid(&at.child("port"), port.port, "must be between 1 and 65535, inclusive");
    }
    let protocol = port.protocol.as_deref().unwrap_or_default();
    errors.one_of(&at.child("protocol"), protocol, PROTOCOLS);
    if let Some(target) = &port.target_port {
        probe::check_port(&at.child("targetPort"), target, errors);
    }
    // With 0 one is allocated.
    if let Some(number) = port.node_port.filter(|p| !(0..=65535).contains(p)) {
        errors.invalid(&at.child("nodePort"), number, "must be between 1 and 65535, inclusive");
    }
}

fn check_addresses(spec: &ServiceSpec, errors: &mut ErrorList) {
    let ip = spec.cluster_ip.as_deref().unwrap_or_default();
    let at = SPEC.child("clusterIPs");
    if !["", "None"].contains(&ip) && IpFamily::of_text(ip).is_none() {
        errors.invalid(&at.index(0), ip, INVALID_ADDRESS);
    }
    let all = spec.cluster_ips.as_deref().unwrap_or_default();
    if let Some(first) = all.first()
        && first != ip
    {
        errors.invalid(&at, all, "first value must match `clusterIP`");
    }
    if let Some(policy) = &spec.ip_family_policy {
        let policies = &["PreferDualStack", "RequireDualStack", "SingleStack"];
        errors.one_of(&SPEC.child("ipFamilyPolicy"), policy, policies);
    }
    check_families(spec, errors);
    for (i, ip) in spec.external_ips.iter().flatten().enumerate() {
        if !matches!(ip.parse(), Ok(IpAddr::V4(_))) {
            let at = SPEC.child("externalIPs");
            errors.invalid(&at.index(i), ip, "must be a valid IP address, (e.g. 10.9.8.7)");
        }
    }
}

/// Checks that the families, the cluster IPs and the policy agree.
fn check_families(spec: &ServiceSpec, errors: &mut ErrorList) {
    let (families_at, addresses_at) = (SPEC.child("ipFamilies"), SPEC.child("clusterIPs"));
    let families = spec.ip_families.as_deref().unwrap_or_default();
    for (i, family) in families.iter().enumerate() {
        errors.one_of(&families_at.index(i), family, &["IPv4", "IPv6"]);
        if families[..i].contains(family) {
            errors.duplicate(&families_at.index(i), family);
        }
    }

    let all = spec.cluster_ips.as_deref().unwrap_or_default();
    let addresses: Vec<&String> = spec.cluster_ip.iter().chain(all.iter().skip(1)).collect();
    if let [first, second, rest @ ..] = &addresses[..] {
        let [first, second] = [first, second].map(|address| IpFamily::of_text(address));
        if second.is_none() {
            errors.invalid(&addresses_at.index(1), addresses[1], INVALID_ADDRESS);
        } else if is_headless(spec) {
            errors.invalid(&addresses_at, all, "'None' must be the first and only value");
        } else if first == second || !rest.is_empty() {
            errors.invalid(
                &addresses_at,
                all,
                "may specify no more than one IP for each IP family",
            );
        }
    }
    for (i, (address, family)) in addresses.iter().zip(families).enumerate() {
        if IpFamily::of_text(address).is_some_and(|own| own.name() != family) {
            let why = format!("expected an {family} value as indicated by `ipFamilies[{i}]`");
            errors.invalid(&addresses_at.index(i), address, &why);
        }
    }

    let policy = spec.ip_family_policy.as_deref().unwrap_or_default();
    if policy == "SingleStack" && families.len().max(addresses.len()) > 1 {
        let many = if addresses.len() > 1 { "cluster IPs" } else { "IP families" };
        let why = format!(
            "must be 'RequireDualStack' or 'PreferDualStack' when multiple {many} are specified"
        );
        errors.invalid(&SPEC.child("ipFamilyPolicy"), policy, &why);
    }
}
