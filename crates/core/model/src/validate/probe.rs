//! Validation of probes and lifecycle hooks.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{
    Container, ExecAction, HTTPGetAction, Lifecycle, LifecycleHandler, Probe,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::error_list::ErrorList;
use super::name;
use super::path::FieldPath;
use super::pod_spec::MAX_GRACE_SECONDS;

/// Checks the probes of a container.
pub(super) fn check_probes(at: &FieldPath<'_>, container: &Container, errors: &mut ErrorList) {
    if let Some(probe) = &container.liveness_probe {
        check_restarting_probe(&at.child("livenessProbe"), probe, errors);
    }
    if let Some(probe) = &container.readiness_probe {
        let at = at.child("readinessProbe");
        check_probe(&at, probe, errors);
        if let Some(seconds) = probe.termination_grace_period_seconds {
            let at = at.child("terminationGracePeriodSeconds");
            errors.invalid(&at, seconds, "must not be set for readinessProbes");
        }
    }
    if let Some(probe) = &container.startup_probe {
        check_restarting_probe(&at.child("startupProbe"), probe, errors);
    }
}

/// Checks a liveness or startup probe. When it fails, the container is stopped and restarted.
fn check_restarting_probe(at: &FieldPath<'_>, probe: &Probe, errors: &mut ErrorList) {
    check_probe(at, probe, errors);
    if probe.success_threshold != Some(1) {
        errors.invalid(&at.child("successThreshold"), probe.success_threshold, "must be 1");
    }
    if let Some(seconds) = probe.termination_grace_period_seconds
        && !(1..=MAX_GRACE_SECONDS).contains(&seconds)
    {
        let why = "must be between 1 and 2147483647, inclusive";
        errors.invalid(&at.child("terminationGracePeriodSeconds"), seconds, why);
    }
}

/// Checks what all kinds of probes have in common.
fn check_probe(at: &FieldPath<'_>, probe: &Probe, errors: &mut ErrorList) {
    let handlers = [
        probe.exec.is_some(),
        probe.http_get.is_some(),
        probe.tcp_socket.is_some(),
        probe.grpc.is_some(),
    ];
    match handlers.iter().filter(|is_set| **is_set).count() {
        0 => errors.required(at, "must specify a handler type"),
        1 => {}
        _ => errors.forbidden(at, "may not specify more than 1 handler type"),
    }
    let numbers = [
        ("initialDelaySeconds", probe.initial_delay_seconds),
        ("timeoutSeconds", probe.timeout_seconds),
        ("periodSeconds", probe.period_seconds),
        ("successThreshold", probe.success_threshold),
        ("failureThreshold", probe.failure_threshold),
    ];
    for (field, number) in numbers {
        errors.not_negative(&at.child(field), number.map(i64::from));
    }
    check_exec(at, probe.exec.as_ref(), errors);
    if let Some(get) = &probe.http_get {
        check_http_get(&at.child("httpGet"), get, errors);
    }
    if let Some(socket) = &probe.tcp_socket {
        let at = at.child("tcpSocket");
        check_port(&at.child("port"), &socket.port, errors);
        check_host(&at.child("host"), socket.host.as_deref(), errors);
    }
    if let Some(grpc) = &probe.grpc {
        let number = IntOrString::Int(grpc.port);
        check_port(&at.child("grpc").child("port"), &number, errors);
    }
}

fn check_http_get(at: &FieldPath<'_>, get: &HTTPGetAction, errors: &mut ErrorList) {
    check_port(&at.child("port"), &get.port, errors);
    check_host(&at.child("host"), get.host.as_deref(), errors);
    let scheme = get.scheme.as_deref().unwrap_or_default();
    errors.one_of(&at.child("scheme"), scheme, &["HTTP", "HTTPS"]);
    for (i, header) in get.http_headers.iter().flatten().enumerate() {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if header.name.is_empty() || !header.name.chars().all(is_allowed) {
            let list = at.child("httpHeaders");
            let why = "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')";
            errors.invalid(&list.index(i), &header.name, why);
        }
    }
}

fn check_exec(at: &FieldPath<'_>, exec: Option<&ExecAction>, errors: &mut ErrorList) {
    if exec.is_some_and(|exec| exec.command.as_ref().is_none_or(Vec::is_empty)) {
        errors.required(&at.child("exec").child("command"), "");
    }
}

/// Nodes resolve no other name for pods. Drivers on the host's network often probe `localhost`.
fn check_host(at: &FieldPath<'_>, host: Option<&str>, errors: &mut ErrorList) {
    let is_name =
        |host: &&str| !matches!(*host, "" | "localhost") && host.parse::<IpAddr>().is_err();
    if let Some(host) = host.filter(is_name) {
        let why = "must be an IP address or localhost: this cluster does not resolve host names \
                   for probes and hooks";
        errors.invalid(at, host, why);
    }
}

/// Checks lifecycle hooks. `grace_seconds` is the pod's grace period.
pub(super) fn check_hooks(
    at: &FieldPath<'_>,
    lifecycle: &Lifecycle,
    grace_seconds: i64,
    errors: &mut ErrorList,
) {
    for (field, hook) in [("postStart", &lifecycle.post_start), ("preStop", &lifecycle.pre_stop)] {
        let Some(hook) = hook else { continue };
        let at = at.child(field);
        let LifecycleHandler { exec, http_get, sleep, tcp_socket } = hook;
        let handlers = [exec.is_some(), http_get.is_some(), sleep.is_some(), tcp_socket.is_some()];
        match handlers.iter().filter(|is_set| **is_set).count() {
            0 => errors.required(&at, "must specify a handler type"),
            1 => {}
            _ => errors.forbidden(&at, "may not specify more than 1 handler type"),
        }
        check_exec(&at, exec.as_ref(), errors);
        if let Some(get) = http_get {
            check_http_get(&at.child("httpGet"), get, errors);
        }
        if tcp_socket.is_some() {
            errors.forbidden(&at.child("tcpSocket"), "not supported for lifecycle hooks");
        }
        if let Some(sleep) = sleep
            && !(0..=grace_seconds).contains(&sleep.seconds)
        {
            let why = format!(
                "must be non-negative and less than terminationGracePeriodSeconds ({grace_seconds})"
            );
            errors.invalid(&at.child("sleep"), sleep.seconds, &why);
        }
    }
}

/// Checks a port number, or the name of a port.
pub(crate) fn check_port(at: &FieldPath<'_>, port: &IntOrString, errors: &mut ErrorList) {
    match port {
        IntOrString::Int(number) if (1..=65535).contains(number) => {}
        IntOrString::Int(number) => {
            errors.invalid(at, number, "must be between 1 and 65535, inclusive");
        }
        IntOrString::String(text) => errors.all_invalid(at, text, name::port_name(text)),
    }
}
