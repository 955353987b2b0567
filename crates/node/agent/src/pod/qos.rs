//! A pod's quality of service (QoS) class, by Kubernetes' rule.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_agent_state::pod_spec::all_containers;
use pontoon_model::quantity::nanos;

/// The resources that determine the class.
const RESOURCES: [&str; 2] = ["cpu", "memory"];

/// `Guaranteed` if all containers have equal requests and limits for CPU and memory, `BestEffort`
/// if none has any, else `Burstable`.
pub(crate) fn qos_class(pod: &Pod) -> &'static str {
    let mut has_resources = false;
    let mut guaranteed = true;
    for container in all_containers(pod) {
        let resources = container.resources.as_ref();
        let requests = resources.and_then(|resources| resources.requests.as_ref());
        let limits = resources.and_then(|resources| resources.limits.as_ref());
        for resource in RESOURCES {
            let limit = quantity(limits, resource).unwrap_or(0);
            // An unset request defaults to the limit, unlike one of 0.
            let request = quantity(requests, resource).unwrap_or(limit);
            has_resources |= request > 0 || limit > 0;
            guaranteed &= limit > 0 && request == limit;
        }
    }
    match (has_resources, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

/// A request or limit in billionths; `None` if it is unset.
fn quantity(map: Option<&BTreeMap<String, Quantity>>, resource: &str) -> Option<i128> {
    nanos(&map?.get(resource)?.0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn class(resources: &[Value]) -> &'static str {
        let containers: Vec<Value> = resources
            .iter()
            .enumerate()
            .map(|(i, resources)| json!({"name": format!("c{i}"), "resources": resources}))
            .collect();
        let pod = json!({"metadata": {}, "spec": {"containers": containers}});
        qos_class(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn the_class_follows_from_requests_and_limits() {
        let only_limits = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        let equal = json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": "1Gi"}});
        assert_eq!(class(&[json!({}), json!({})]), "BestEffort");
        assert_eq!(class(&[only_limits.clone(), equal.clone()]), "Guaranteed");
        assert_eq!(class(&[only_limits.clone(), json!({})]), "Burstable");
        assert_eq!(class(&[json!({"requests": {"cpu": "100m"}})]), "Burstable");
        assert_eq!(class(&[json!({"requests": {"cpu": "0"}})]), "BestEffort");
        assert_eq!(class(&[json!({"requests": {"cpu": "0m"}})]), "BestEffort");
        let same_amounts = json!({"requests": {"cpu": "1000m", "memory": "1024Mi"}, "limits": {"cpu": "1", "memory": "1Gi"}});
        assert_eq!(class(&[same_amounts]), "Guaranteed");
        let zero_request =
            json!({"requests": {"cpu": "0"}, "limits": {"cpu": "1", "memory": "1Gi"}});
        assert_eq!(class(&[zero_request]), "Burstable");
    }
}
