//! Defaults of pod specifications.

use serde_json::{Value, json};

use super::host_ports::set_host_ports;
use super::{JsonObject, copy_missing, each_of, set_default, set_default_text, text, with};
use crate::quantity;

/// The default permissions of files in volumes.
const DEFAULT_FILE_MODE: i32 = 0o644;
/// The registry host in the names of built-in images, which cannot be pulled.
const BUILT_IN_REGISTRY: &str = "pontoon.local";

/// Sets the defaults of a pod specification, of a pod or in a template.
pub(crate) fn set_defaults(spec: &mut JsonObject) {
    set_default_text(spec, "restartPolicy", "Always");
    set_default_text(spec, "dnsPolicy", "ClusterFirst");
    set_default(spec, "terminationGracePeriodSeconds", json!(30));
    set_default(spec, "securityContext", json!({}));
    set_default_text(spec, "schedulerName", "default-scheduler");
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        each_of(spec, list, set_container_defaults);
    }
    each_of(spec, "volumes", set_volume_defaults);
    // `serviceAccount` is the deprecated name of `serviceAccountName`: both get the same value.
    if text(spec, "serviceAccountName").is_empty() && !text(spec, "serviceAccount").is_empty() {
        let account = spec["serviceAccount"].clone();
        spec.insert("serviceAccountName".to_owned(), account);
    }
    if !text(spec, "serviceAccountName").is_empty() {
        let account = spec["serviceAccountName"].clone();
        spec.insert("serviceAccount".to_owned(), account);
    }
}

/// A container requests as much of a resource as its limit, unless it says otherwise. Only pods get
/// this default: in a template it would stay behind when the limit changes.
pub(crate) fn set_requests(spec: &mut JsonObject) {
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        each_of(spec, list, |container| {
            with(container.get_mut("resources"), |all| copy_missing(all, "limits", "requests"));
        });
    }
}

/// Sets the defaults in the specification of a template that any version has set there. Templates
/// that are then equal make the same pods, whichever versions have stored them.
pub fn complete_template_spec(spec: &mut Value) {
    with(Some(spec), |spec| {
        set_defaults(spec);
        set_host_ports(spec);
    });
}

fn set_container_defaults(container: &mut JsonObject) {
    set_default_text(container, "terminationMessagePath", "/dev/termination-log");
    set_default_text(container, "terminationMessagePolicy", "File");
    let policy = pull_policy(text(container, "image"));
    set_default_text(container, "imagePullPolicy", policy);
    set_default(container, "resources", json!({}));
    each_of(container, "ports", |port| set_default_text(port, "protocol", "TCP"));
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        with(container.get_mut(name), set_probe_defaults);
    }
    with(container.get_mut("lifecycle"), |lifecycle| {
        for hook in ["postStart", "preStop"] {
            with(lifecycle.get_mut(hook), |hook| {
                with(hook.get_mut("httpGet"), set_http_get_defaults);
            });
        }
    });
    each_of(container, "env", |variable| {
        with(variable.get_mut("valueFrom"), |source| {
            with(source.get_mut("fieldRef"), set_field_ref_defaults);
        });
    });
}

/// `Always` for the tag `latest` of an image in a registry, else `IfNotPresent`. Images without a
/// registry host may have been loaded from an archive, and could not be pulled.
fn pull_policy(image: &str) -> &'static str {
    if image.contains('@') {
        return "IfNotPresent";
    }
    let (host, path) = image.split_once('/').unwrap_or(("", image));
    // A host has a dot or a port, as in `registry.example/web`; `library` in `library/web` has not.
    let can_be_pulled = host.contains(['.', ':']) && host != BUILT_IN_REGISTRY;
    let name = path.rsplit('/').next().unwrap_or(path);
    let tag = name.split_once(':').map_or("latest", |(_, tag)| tag);
    if can_be_pulled && tag == "latest" { "Always" } else { "IfNotPresent" }
}

fn set_probe_defaults(probe: &mut JsonObject) {
    for (field, default) in [
        ("timeoutSeconds", 1),
        ("periodSeconds", 10),
        ("successThreshold", 1),
        ("failureThreshold", 3),
    ] {
        // 0 means the default, too.
        if probe.get(field).is_none_or(|value| value.is_null() || *value == json!(0)) {
            probe.insert(field.to_owned(), json!(default));
        }
    }
    with(probe.get_mut("httpGet"), set_http_get_defaults);
    with(probe.get_mut("grpc"), |grpc| set_default(grpc, "service", json!("")));
}

fn set_http_get_defaults(get: &mut JsonObject) {
    set_default_text(get, "scheme", "HTTP");
    if text(get, "path").is_empty() {
        get.insert("path".to_owned(), json!("/"));
    }
}

fn set_field_ref_defaults(field: &mut JsonObject) {
    set_default_text(field, "apiVersion", "v1");
}

fn set_volume_defaults(volume: &mut JsonObject) {
    let has_type = volume.iter().any(|(key, value)| key != "name" && !value.is_null());
    if !has_type {
        volume.insert("emptyDir".to_owned(), json!({}));
    }
    for source in ["configMap", "secret", "projected", "downwardAPI"] {
        with(volume.get_mut(source), |source| {
            set_default(source, "defaultMode", json!(DEFAULT_FILE_MODE))
        });
    }
    with(volume.get_mut("hostPath"), |path| set_default(path, "type", json!("")));
    with(volume.get_mut("image"), |image| {
        let policy = pull_policy(text(image, "reference"));
        set_default_text(image, "pullPolicy", policy);
    });
    with(volume.get_mut("ephemeral"), |source| {
        with(source.get_mut("volumeClaimTemplate"), |template| {
            with(template.get_mut("spec"), set_claim_defaults);
        });
    });
    with(volume.get_mut("downwardAPI"), |api| {
        each_of(api, "items", |item| with(item.get_mut("fieldRef"), set_field_ref_defaults));
    });
    with(volume.get_mut("projected"), |projected| {
        each_of(projected, "sources", |source| {
            with(source.get_mut("downwardAPI"), |api| {
                each_of(api, "items", |item| {
                    with(item.get_mut("fieldRef"), set_field_ref_defaults)
                });
            });
            with(source.get_mut("serviceAccountToken"), |token| {
                set_default(token, "expirationSeconds", json!(3600));
            });
        });
    });
}

/// Sets the defaults of the specification of a PersistentVolumeClaim.
pub(crate) fn set_claim_defaults(spec: &mut JsonObject) {
    set_default(spec, "volumeMode", json!("Filesystem"));
}

/// The QoS class of a pod specification: `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(spec: &Value) -> &'static str {
    let mut has_requests_or_limits = false;
    let mut all_guaranteed = true;
    let lists = ["containers", "initContainers"];
    let containers = lists.iter().filter_map(|list| spec.get(list)?.as_array()).flatten();
    for container in containers {
        for resource in ["cpu", "memory"] {
            let request = quantity_in(container, "requests", resource);
            let limit = quantity_in(container, "limits", resource);
            has_requests_or_limits |= request > 0 || limit > 0;
            all_guaranteed &= limit > 0 && request == limit;
        }
    }
    match (has_requests_or_limits, all_guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

/// The container's request or limit (`list` is `requests` or `limits`) for a resource, in
/// billionths; 0 if it is not set.
fn quantity_in(container: &Value, list: &str, resource: &str) -> i128 {
    let text = container.get("resources").and_then(|r| r.get(list)?.get(resource)?.as_str());
    text.and_then(|t| quantity::nanos(t).ok()).unwrap_or(0)
}
