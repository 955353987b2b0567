//! Validation of the containers of a pod.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::{
    Container, ContainerPort, EnvVar, EnvVarSource, PodSpec, SecurityContext, VolumeMount,
};

use super::error_list::ErrorList;
use super::path::FieldPath;
use super::pod_spec::{check_id, check_seccomp};
use super::{ADDRESS_RULE, csi, name, probe, resize, resources};

pub(super) const PULL_POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];
const MESSAGE_POLICIES: &[&str] = &["File", "FallbackToLogsOnError"];
pub(crate) const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// Validates the containers of a pod.
pub(super) struct ContainerValidator<'p> {
    pub(super) spec: &'p PodSpec,
    /// The names of the pod's volumes.
    pub(super) volumes: &'p BTreeSet<&'p str>,
}

impl ContainerValidator<'_> {
    pub(super) fn check(&self, at: &FieldPath<'_>, errors: &mut ErrorList) {
        let mut names = BTreeSet::new();
        let list = at.child("containers");
        if self.spec.containers.is_empty() {
            errors.required(&list, "");
        }
        for (i, container) in self.spec.containers.iter().enumerate() {
            self.check_named(&list.index(i), container, &mut names, errors);
        }
        check_unique_host_ports(&list, &self.spec.containers, errors);
        let list = at.child("initContainers");
        for (i, container) in self.spec.init_containers.iter().flatten().enumerate() {
            let at = list.index(i);
            self.check_named(&at, container, &mut names, errors);
            let is_sidecar = container.restart_policy.as_deref() == Some("Always");
            if !is_sidecar {
                reject_sidecar_fields(&at, container, errors);
            }
        }
        self.check_ephemeral(at, errors);
    }

    /// Checks a container, and that its name is not among `names`, those of the containers before
    /// it.
    pub(super) fn check_named<'c>(
        &self,
        at: &FieldPath<'_>,
        container: &'c Container,
        names: &mut BTreeSet<&'c str>,
        errors: &mut ErrorList,
    ) {
        let name = at.child("name");
        if container.name.is_empty() {
            errors.required(&name, "");
        } else {
            errors.all_invalid(&name, &container.name, name::dns_label(&container.name));
        }
        if !names.insert(&container.name) {
            errors.duplicate(&name, &container.name);
        }
        self.check_container(at, container, errors);
    }

    fn check_container(&self, at: &FieldPath<'_>, container: &Container, errors: &mut ErrorList) {
        let image = container.image.as_deref().unwrap_or_default();
        if image.is_empty() {
            errors.required(&at.child("image"), "");
        } else if image != image.trim() {
            let why = "must not have leading or trailing whitespace";
            errors.invalid(&at.child("image"), image, why);
        }
        let policy = container.image_pull_policy.as_deref().unwrap_or_default();
        errors.one_of(&at.child("imagePullPolicy"), policy, PULL_POLICIES);
        if let Some(restart) = container.restart_policy.as_deref() {
            let policies = &["Always", "Never", "OnFailure"];
            errors.one_of(&at.child("restartPolicy"), restart, policies);
        }
        let message = container.termination_message_policy.as_deref().unwrap_or_default();
        errors.one_of(&at.child("terminationMessagePolicy"), message, MESSAGE_POLICIES);
        let host_network = self.spec.host_network == Some(true);
        check_ports(
            &at.child("ports"),
            container.ports.as_deref().unwrap_or_default(),
            host_network,
            errors,
        );
        check_env(&at.child("env"), container.env.as_deref().unwrap_or_default(), errors);
        check_env_from(at, container, errors);
        self.check_mounts(at, container.volume_mounts.as_deref().unwrap_or_default(), errors);
        check_propagation(at, container, errors);
        csi::check_devices(at, container, self.spec, errors);
        if let Some(resources) = &container.resources {
            resources::check_requirements(&at.child("resources"), resources, errors);
        }
        if let Some(policies) = &container.resize_policy {
            resize::check_policies(&at.child("resizePolicy"), policies, self.spec, errors);
        }
        probe::check_probes(at, container, errors);
        if let Some(lifecycle) = &container.lifecycle {
            let grace_seconds = self.spec.termination_grace_period_seconds.unwrap_or(0);
            probe::check_hooks(&at.child("lifecycle"), lifecycle, grace_seconds, errors);
        }
        if let Some(context) = &container.security_context {
            check_security_context(&at.child("securityContext"), context, errors);
        }
    }

    fn check_mounts(&self, at: &FieldPath<'_>, mounts: &[VolumeMount], errors: &mut ErrorList) {
        let list = at.child("volumeMounts");
        let mut paths = BTreeSet::new();
        for (i, mount) in mounts.iter().enumerate() {
            let at = list.index(i);
            if mount.name.is_empty() {
                errors.required(&at.child("name"), "");
            } else if !self.volumes.contains(mount.name.as_str()) {
                errors.not_found(&at.child("name"), &mount.name);
            }
            if mount.mount_path.is_empty() {
                errors.required(&at.child("mountPath"), "");
            } else if !paths.insert(&mount.mount_path) {
                errors.invalid(&at.child("mountPath"), &mount.mount_path, "must be unique");
            }
            for (field, path) in
                [("subPath", &mount.sub_path), ("subPathExpr", &mount.sub_path_expr)]
            {
                let Some(path) = path.as_deref().filter(|p| !p.is_empty()) else { continue };
                check_relative_path(&at.child(field), path, errors);
            }
            let is_set = |path: &Option<String>| path.as_ref().is_some_and(|p| !p.is_empty());
            if is_set(&mount.sub_path) && is_set(&mount.sub_path_expr) {
                errors.invalid(
                    &at.child("subPathExpr"),
                    &mount.sub_path_expr,
                    "subPathExpr and subPath are mutually exclusive",
                );
            }
        }
    }
}

/// Checks which mounts of a container appear on the host, and the reverse.
fn check_propagation(at: &FieldPath<'_>, container: &Container, errors: &mut ErrorList) {
    let context = container.security_context.as_ref();
    let is_privileged = context.and_then(|context| context.privileged) == Some(true);
    let list = at.child("volumeMounts");
    for (i, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let Some(propagation) = mount.mount_propagation.as_deref() else { continue };
        let at = list.index(i);
        let at = at.child("mountPropagation");
        errors.one_of(&at, propagation, &["Bidirectional", "HostToContainer", "None"]);
        if propagation == "Bidirectional" && !is_privileged {
            let why = "Bidirectional mount propagation is available only to privileged containers";
            errors.forbidden(&at, why);
        }
    }
}

/// Checks that a path is relative and has no `..`.
pub(super) fn check_relative_path(at: &FieldPath<'_>, path: &str, errors: &mut ErrorList) {
    if path.starts_with('/') {
        errors.invalid(at, path, "must be a relative path");
    }
    if path.split('/').any(|part| part == "..") {
        errors.invalid(at, path, "must not contain '..'");
    }
}

/// Rejects fields that an init container may have only if it is a sidecar, which keeps running.
fn reject_sidecar_fields(at: &FieldPath<'_>, container: &Container, errors: &mut ErrorList) {
    let why = "may not be set for init containers without restartPolicy=Always";
    let fields = [
        ("lifecycle", container.lifecycle.is_some()),
        ("livenessProbe", container.liveness_probe.is_some()),
        ("readinessProbe", container.readiness_probe.is_some()),
        ("resizePolicy", container.resize_policy.as_ref().is_some_and(|list| !list.is_empty())),
        ("startupProbe", container.startup_probe.is_some()),
    ];
    for (field, _) in fields.iter().filter(|(_, is_set)| *is_set) {
        errors.forbidden(&at.child(field), why);
    }
}

fn check_port_number(at: &FieldPath<'_>, port: i32, errors: &mut ErrorList) {
    if !(1..=65535).contains(&port) {
        errors.invalid(at, port, "must be between 1 and 65535, inclusive");
    }
}

fn check_ports(
    at: &FieldPath<'_>,
    ports: &[ContainerPort],
    host_network: bool,
    errors: &mut ErrorList,
) {
    let mut names = BTreeSet::new();
    for (i, port) in ports.iter().enumerate() {
        let at = at.index(i);
        if let Some(name) = port.name.as_deref().filter(|n| !n.is_empty()) {
            errors.all_invalid(&at.child("name"), name, name::port_name(name));
            if !names.insert(name) {
                errors.duplicate(&at.child("name"), name);
            }
        }
        if port.container_port == 0 {
            errors.required(&at.child("containerPort"), "");
        } else {
            check_port_number(&at.child("containerPort"), port.container_port, errors);
        }
        if let Some(host_port) = port.host_port.filter(|p| *p != 0) {
            check_port_number(&at.child("hostPort"), host_port, errors);
            if !host_network {
                check_published_port(&at, port, errors);
            } else if host_port != port.container_port {
                let why = "must match `hostPort` when `hostNetwork` is true";
                errors.invalid(&at.child("containerPort"), port.container_port, why);
            }
        }
        let protocol = port.protocol.as_deref().unwrap_or_default();
        errors.one_of(&at.child("protocol"), protocol, PROTOCOLS);
    }
}

/// Rejects host ports that a node cannot forward to a pod with its own network.
fn check_published_port(at: &FieldPath<'_>, port: &ContainerPort, errors: &mut ErrorList) {
    if port.protocol.as_deref() == Some("SCTP") {
        let why = "this cluster supports host ports only for TCP and UDP";
        errors.invalid(&at.child("protocol"), "SCTP", why);
    }
    let Some(ip) = port.host_ip.as_deref().filter(|ip| !ip.is_empty()) else { return };
    let why = match ip.parse::<IpAddr>() {
        Err(_) => ADDRESS_RULE,
        Ok(IpAddr::V6(_)) => "must be an IPv4 address: this cluster does not support IPv6",
        Ok(IpAddr::V4(ip)) if ip.is_loopback() && ip != Ipv4Addr::LOCALHOST => {
            "must not be a loopback address other than 127.0.0.1"
        }
        Ok(IpAddr::V4(_)) => return,
    };
    errors.invalid(&at.child("hostIP"), ip, why);
}

/// Checks that the host ports of a pod's containers are distinct.
fn check_unique_host_ports(at: &FieldPath<'_>, containers: &[Container], errors: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (i, container) in containers.iter().enumerate() {
        for (j, port) in container.ports.iter().flatten().enumerate() {
            let Some(host_port) = port.host_port.filter(|p| *p != 0) else { continue };
            let address = port.host_ip.as_deref().unwrap_or_default();
            if !seen.insert((port.protocol.as_deref(), address, host_port)) {
                let at = at.index(i);
                let at = at.child("ports");
                errors.duplicate(&at.index(j).child("hostPort"), host_port);
            }
        }
    }
}

fn check_env(at: &FieldPath<'_>, variables: &[EnvVar], errors: &mut ErrorList) {
    for (i, variable) in variables.iter().enumerate() {
        let at = at.index(i);
        if variable.name.is_empty() {
            errors.required(&at.child("name"), "");
        } else {
            let reasons = name::environment_name(&variable.name);
            errors.all_invalid(&at.child("name"), &variable.name, reasons);
        }
        let Some(source) = &variable.value_from else { continue };
        let at = at.child("valueFrom");
        let source_types = [
            source.field_ref.is_some(),
            source.resource_field_ref.is_some(),
            source.config_map_key_ref.is_some(),
            source.secret_key_ref.is_some(),
            source.file_key_ref.is_some(),
        ];
        let type_count = source_types.iter().filter(|is_set| **is_set).count();
        if variable.value.as_deref().is_some_and(|v| !v.is_empty()) && type_count > 0 {
            errors.invalid(&at, "", "may not be specified when `value` is not empty");
        }
        match type_count {
            0 => errors.invalid(&at, "", "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or `secretKeyRef`"),
            1 => {}
            _ => errors.invalid(&at, "", "may not have more than one field specified at a time"),
        }
        check_env_source(&at, source, errors);
    }
}

/// Checks the names and keys in the source of a variable's value.
fn check_env_source(at: &FieldPath<'_>, source: &EnvVarSource, errors: &mut ErrorList) {
    let references = [
        ("configMapKeyRef", source.config_map_key_ref.as_ref().map(|r| (&r.name, &r.key))),
        ("secretKeyRef", source.secret_key_ref.as_ref().map(|r| (&r.name, &r.key))),
    ];
    for (field, reference) in references {
        let Some((name, key)) = reference else { continue };
        let at = at.child(field);
        if name.is_empty() {
            errors.required(&at.child("name"), "");
        }
        if key.is_empty() {
            errors.required(&at.child("key"), "");
        } else {
            errors.all_invalid(&at.child("key"), key, name::config_key(key));
        }
    }
    if let Some(field) = &source.field_ref {
        check_field_path(&at.child("fieldRef"), &field.field_path, ENVIRONMENT_FIELDS, errors);
    }
    if let Some(field) = &source.resource_field_ref {
        check_resource_field(&at.child("resourceFieldRef"), &field.resource, errors);
    }
}

/// Checks the `resource` of a reference to a container's request or limit (downward API).
pub(super) fn check_resource_field(at: &FieldPath<'_>, resource: &str, errors: &mut ErrorList) {
    const RESOURCES: &[&str] = &[
        "limits.cpu",
        "limits.ephemeral-storage",
        "limits.memory",
        "requests.cpu",
        "requests.ephemeral-storage",
        "requests.memory",
    ];
    if !["limits.hugepages-", "requests.hugepages-"].iter().any(|p| resource.starts_with(p)) {
        errors.one_of(&at.child("resource"), resource, RESOURCES);
    }
}

/// The fields that the downward API offers as environment variables.
const ENVIRONMENT_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Checks the `fieldPath` of a reference to a field of the pod (downward API). Besides the
/// `supported` fields it can be a single label or annotation.
pub(super) fn check_field_path(
    at: &FieldPath<'_>,
    path: &str,
    supported: &[&str],
    errors: &mut ErrorList,
) {
    let at = at.child("fieldPath");
    if path.is_empty() {
        errors.required(&at, "");
        return;
    }
    // `metadata.labels['app']`
    let maps = ["metadata.labels['", "metadata.annotations['"];
    let is_map_entry = maps.iter().any(|map| path.starts_with(map)) && path.ends_with("']");
    if !is_map_entry && !supported.contains(&path) {
        errors.not_supported(&at, path, supported);
    }
}

fn check_env_from(at: &FieldPath<'_>, container: &Container, errors: &mut ErrorList) {
    let list = at.child("envFrom");
    for (i, source) in container.env_from.iter().flatten().enumerate() {
        let at = list.index(i);
        match (&source.config_map_ref, &source.secret_ref) {
            (Some(map), None) if map.name.is_empty() => {
                errors.required(&at.child("configMapRef").child("name"), "");
            }
            (None, Some(secret)) if secret.name.is_empty() => {
                errors.required(&at.child("secretRef").child("name"), "");
            }
            (Some(_), Some(_)) => {
                errors.invalid(&at, "", "may not have more than one field specified at a time");
            }
            (None, None) => {
                errors.invalid(&at, "", "must specify one of: `configMapRef` or `secretRef`");
            }
            _ => {}
        }
    }
}

fn check_security_context(at: &FieldPath<'_>, context: &SecurityContext, errors: &mut ErrorList) {
    check_id(&at.child("runAsUser"), context.run_as_user, errors);
    check_id(&at.child("runAsGroup"), context.run_as_group, errors);
    check_seccomp(at, context.seccomp_profile.as_ref(), errors);
    if context.allow_privilege_escalation == Some(false) {
        let at = at.child("allowPrivilegeEscalation");
        if context.privileged == Some(true) {
            let why = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errors.invalid(&at, false, why);
        }
        let mut added_capabilities =
            context.capabilities.iter().flat_map(|capabilities| capabilities.add.iter().flatten());
        if added_capabilities.any(|capability| capability == "CAP_SYS_ADMIN") {
            let why = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errors.invalid(&at, false, why);
        }
    }
}
