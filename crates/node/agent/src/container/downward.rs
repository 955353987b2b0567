//! The downward API: the values of `fieldRef` and `resourceFieldRef` in environment variables and
//! volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ResourceFieldSelector};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_agent_state::pod_spec::{all_containers, spec, uses_host_network};
use pontoon_model::quantity::{bytes, cpu_millis};

use super::{ConfigError, PodContext};

/// The value of a `fieldRef`.
pub(crate) fn field(context: &PodContext<'_>, path: &str) -> Result<String, ConfigError> {
    let meta = &context.pod.metadata;
    let host_ips = || context.ipv6.host_ips(context.host_ip);
    let pod_ips = || match uses_host_network(context.pod) {
        true => host_ips(),
        false => context.ipv6.pod_ips(context.pod_ip),
    };
    Ok(match path {
        "metadata.name" => meta.name.clone().unwrap_or_default(),
        "metadata.namespace" => meta.namespace.clone().unwrap_or_default(),
        "metadata.uid" => meta.uid.clone().unwrap_or_default(),
        "metadata.labels" => format_map(meta.labels.as_ref()),
        "metadata.annotations" => format_map(meta.annotations.as_ref()),
        "spec.nodeName" => context.node_name.to_owned(),
        "spec.serviceAccountName" => {
            spec(context.pod).service_account_name.clone().unwrap_or_default()
        }
        "status.hostIP" => context.host_ip.to_owned(),
        "status.hostIPs" => host_ips().join(","),
        "status.podIP" => pod_ips().into_iter().next().unwrap_or_default(),
        "status.podIPs" => pod_ips().join(","),
        _ => {
            let (map, key) =
                split_subscript(path).ok_or_else(|| ConfigError::Field(path.to_owned()))?;
            let map = match map {
                "metadata.labels" => &meta.labels,
                "metadata.annotations" => &meta.annotations,
                _ => return Err(ConfigError::Field(path.to_owned())),
            };
            map.as_ref().and_then(|map| map.get(key)).cloned().unwrap_or_default()
        }
    })
}

/// Splits `metadata.labels['key']` into `metadata.labels` and `key`.
fn split_subscript(path: &str) -> Option<(&str, &str)> {
    let (map, key) = path.split_once("['")?;
    Some((map, key.strip_suffix("']")?))
}

/// Labels or annotations in Kubernetes' format: a line `key="value"` for each.
fn format_map(map: Option<&BTreeMap<String, String>>) -> String {
    let lines: Vec<String> =
        map.into_iter().flatten().map(|(key, value)| format!("{key}={value:?}")).collect();
    lines.join("\n")
}

/// The value of a `resourceFieldRef`, divided by its divisor and rounded up. An unset limit is the
/// node's capacity. `default_container` is used if the reference names no container: the one whose
/// environment has the reference, or `None` in a volume.
pub(crate) fn resource(
    context: &PodContext<'_>,
    default_container: Option<&Container>,
    selector: &ResourceFieldSelector,
) -> Result<String, ConfigError> {
    let unknown = || ConfigError::Resource(selector.resource.clone());
    let container = match selector.container_name.as_deref().filter(|name| !name.is_empty()) {
        Some(name) => all_containers(context.pod).find(|c| c.name == name),
        None => default_container,
    }
    .ok_or_else(unknown)?;
    // Such as `limits.cpu`.
    let (list, name) = selector.resource.split_once('.').ok_or_else(unknown)?;
    let resources = container.resources.as_ref();
    let limits = resources.and_then(|r| r.limits.as_ref());
    let quantity_in = |map: Option<&BTreeMap<String, Quantity>>| {
        map.and_then(|map| map.get(name)).map(|value| value.0.clone())
    };
    // An unset request defaults to the limit.
    let quantity = match list {
        "limits" => quantity_in(limits),
        "requests" => {
            quantity_in(resources.and_then(|r| r.requests.as_ref())).or_else(|| quantity_in(limits))
        }
        _ => return Err(unknown()),
    };
    let quantity = quantity.as_deref();
    let invalid = |text: &str| ConfigError::Invalid { what: "quantity", text: text.to_owned() };
    let divisor = selector.divisor.as_ref().map_or("1", |d| d.0.as_str());
    // The API's default for an unset divisor is `0`.
    let divisor = if divisor == "0" { "1" } else { divisor };
    let (amount, divisor) = match name {
        "cpu" => {
            let amount = match quantity {
                Some(text) => cpu_millis(text).map_err(|_| invalid(text))?,
                None if list == "limits" => context.node_cpu_millis,
                None => 0,
            };
            (amount, cpu_millis(divisor).map_err(|_| invalid(divisor))?)
        }
        "memory" | "ephemeral-storage" => {
            let amount = match quantity {
                Some(text) => bytes(text).map_err(|_| invalid(text))?,
                None if list == "limits" && name == "memory" => context.node_memory_bytes,
                None => 0,
            };
            (amount, bytes(divisor).map_err(|_| invalid(divisor))?)
        }
        _ => return Err(unknown()),
    };
    if amount < 0 || divisor <= 0 {
        return Err(invalid(selector.divisor.as_ref().map_or("", |d| d.0.as_str())));
    }
    Ok((amount / divisor + i64::from(amount % divisor != 0)).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_agent_state::Assignments;
    use serde_json::json;

    /// Checks what `read` returns for the pod `p`, whose container `a` has a CPU request and a
    /// memory limit.
    fn check(read: &dyn Fn(&PodContext<'_>) -> Result<String, ConfigError>, expected: &str) {
        let pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "d", "uid": "u", "labels": {"app": "web", "b": "\"x\""}},
            "spec": {"containers": [{"name": "a", "resources": {
                "requests": {"cpu": "250m"}, "limits": {"memory": "64Mi"}}}]}}))
        .unwrap();
        let context = PodContext {
            pod: &pod,
            pod_ip: Some("10.244.1.2".parse().unwrap()),
            node_name: "n1",
            host_ip: "192.168.0.1",
            ipv6: Default::default(),
            node_cpu_millis: 2000,
            node_memory_bytes: 1 << 30,
            assignments: &Assignments::default(),
        };
        assert_eq!(read(&context).map_err(|e| e.to_string()), Ok(expected.to_owned()));
    }

    #[test]
    fn field_references_have_the_pods_values() {
        for (path, expected) in [
            ("metadata.name", "p"),
            ("metadata.labels['app']", "web"),
            ("metadata.labels['none']", ""),
            ("metadata.labels", "app=\"web\"\nb=\"\\\"x\\\"\""),
            ("spec.nodeName", "n1"),
            ("status.podIP", "10.244.1.2"),
            ("status.hostIP", "192.168.0.1"),
        ] {
            check(&|context| field(context, path), expected);
        }
    }

    #[test]
    fn resources_are_divided_and_rounded_up() {
        for (name, divisor, expected) in [
            ("requests.cpu", None, "1"),
            ("requests.cpu", Some("1m"), "250"),
            // The container has no CPU limit: this is the node's capacity.
            ("limits.cpu", None, "2"),
            ("limits.memory", None, "67108864"),
            ("limits.memory", Some("1Mi"), "64"),
            ("requests.memory", Some("1Gi"), "1"),
            ("requests.ephemeral-storage", None, "0"),
        ] {
            let selector = ResourceFieldSelector {
                container_name: Some("a".into()),
                resource: name.into(),
                divisor: divisor.map(|d: &str| Quantity(d.to_owned())),
            };
            let default_container = None;
            check(&|context| resource(context, default_container, &selector), expected);
        }
    }

    #[test]
    fn unknown_fields_are_refused() {
        for path in ["metadata.nonsense", "spec.containers", "status.podIP['x']", ""] {
            // The error has the path.
            let path_in_error = |context: &PodContext<'_>| match field(context, path) {
                Err(ConfigError::Field(path)) => Ok(path),
                other => panic!("{other:?}"),
            };
            check(&path_in_error, path);
        }
    }
}
