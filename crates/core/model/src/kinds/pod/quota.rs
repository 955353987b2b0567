//! What pods use of quotas.

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use serde_json::Value;

use crate::defaults::qos_class;
use crate::kinds::persistent_volume_claim::is_storage;
use crate::pod_resources::{self, Amounts, RequestsOrLimits, of_pod};
use crate::quota::{ObjectUsage, QuotaAmounts};
use crate::resource::Typed;
use crate::validate::read;

/// The resources of containers that quotas can limit by name: `cpu`, `requests.cpu`, `limits.cpu`.
const COMPUTE: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
const PREFIXES: [&str; 3] = ["requests.", "limits.", "hugepages-"];

pub(super) static AMOUNTS: QuotaAmounts = QuotaAmounts {
    include: |name| {
        let is_requested = PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        !is_storage(name) && (is_requested || COMPUTE.contains(&name))
    },
    add,
};

fn add(pod: &Value, usage: &mut ObjectUsage) {
    let Some(spec) = pod.get("spec") else { return };
    usage.is_best_effort = qos_class(spec) == "BestEffort";
    // Validation rejects specifications that cannot be decoded.
    usage.pod = read(spec).ok();
    if let Some(spec) = usage.pod.as_ref().filter(|_| !Pod::has_ended(pod)) {
        add_containers(spec, &mut usage.amounts);
    }
}

fn add_containers(pod: &PodSpec, amounts: &mut Amounts) {
    let mut overhead = pod_resources::amounts(pod.overhead.as_ref());
    let mut requests = of_pod(pod, RequestsOrLimits::Requests);
    pod_resources::add(&mut requests, &overhead);
    // The overhead does not limit what has no limit.
    let mut limits = of_pod(pod, RequestsOrLimits::Limits);
    overhead.retain(|name, _| limits.contains_key(name));
    pod_resources::add(&mut limits, &overhead);
    for (name, amount) in requests {
        // Extended resources, such as `example.com/gpu`, have only the longer name.
        if !name.contains('/') {
            amounts.insert(name.clone(), amount);
        }
        amounts.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in limits {
        if COMPUTE.contains(&name.as_str()) {
            amounts.insert(format!("limits.{name}"), amount);
        }
    }
}
