//! Translates resource requests and limits to cgroup limits and `oom_score_adj`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_agent_state::pod_spec::{all_containers, containers, docker_settings, is_sidecar};
use pontoon_container::ResourceLimits;
use pontoon_model::docker::ContainerSettings;
use pontoon_model::quantity::{bytes, cpu_millis};

use super::ConfigError;
use crate::pod::qos::qos_class;

/// The period of CPU quotas.
const PERIOD_US: u64 = 100_000;
/// The kernel's bounds for CPU shares and quotas.
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;
const MIN_QUOTA_US: u64 = 1_000;
/// The shares of Docker's containers, whatever their limits and reservations are.
const DOCKER_SHARES: u64 = 1024;
/// Anyone who can deploy can set `cpu_shares`, so it must not starve the pods of others.
const MAX_COMPOSE_SHARES: u64 = 4 * DOCKER_SHARES;

/// The requests and limits of one container in millicores and bytes; `None` if unset.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct RequestedResources {
    cpu_request: Option<u64>,
    cpu_limit: Option<u64>,
    memory_request: Option<u64>,
    memory_limit: Option<u64>,
}

/// The container's `oom_score_adj` on a node with this amount of memory, computed as by kubelet: of
/// two burstable containers, the one with the smaller memory request is killed first.
pub(crate) fn oom_score_adj(
    pod: &Pod,
    container: &Container,
    node_memory_bytes: i64,
) -> Result<i32, ConfigError> {
    let node_bytes = u64::try_from(node_memory_bytes).unwrap_or_default().max(1);
    // From 1000 for no request down to 0 for a request of all memory.
    let score = |container: &Container| -> Result<i32, ConfigError> {
        let request = requested_resources(container)?.memory_request.unwrap_or(0).min(node_bytes);
        let share = u128::from(request) * 1000 / u128::from(node_bytes);
        Ok(1000 - share as i32)
    };
    Ok(match qos_class(pod) {
        "Guaranteed" => -997,
        "BestEffort" => 1000,
        _ => {
            let mut adjustment = score(container)?;
            if is_sidecar(container) {
                // A sidecar must not be killed before the containers that depend on it.
                let main_scores =
                    containers(pod).iter().map(score).collect::<Result<Vec<_>, _>>()?;
                adjustment = adjustment.min(main_scores.into_iter().max().unwrap_or(adjustment));
            }
            // Stays between those of the other two classes.
            adjustment.clamp(3, 999)
        }
    })
}

/// The limits of one container.
pub(crate) fn container_limits(container: &Container) -> Result<ResourceLimits, ConfigError> {
    requested_resources(container).map(to_limits)
}

/// The cgroup limits of the whole pod: the sums of its containers' limits, or no limit if one of
/// them has none. `pids` is the node's limit of processes per pod, if it has one.
pub(crate) fn pod_limits(pod: &Pod, pids: Option<u64>) -> Result<ResourceLimits, ConfigError> {
    let all = all_containers(pod).map(requested_resources).collect::<Result<Vec<_>, _>>()?;
    // The sum of `Option`s is `None` if one of them is.
    let sum = |field: fn(&RequestedResources) -> Option<u64>| -> Option<u64> {
        all.iter().map(field).sum()
    };
    let requests: u64 = all.iter().filter_map(|one| one.cpu_request).sum();
    let limits = to_limits(RequestedResources {
        cpu_request: Some(requests),
        cpu_limit: sum(|one| one.cpu_limit),
        memory_request: None,
        // Docker's containers can also have swap, which a limit of the pod would not allow.
        memory_limit: sum(|one| one.memory_limit).filter(|_| docker_settings(pod).is_none()),
    });
    let cpu_shares = docker_settings(pod).as_ref().map(pod_shares).or(limits.cpu_shares);
    Ok(ResourceLimits { pids, cpu_shares, ..limits })
}

/// Gives the limits of a container with these settings Docker's CPU weight and quota.
pub(crate) fn apply_docker(settings: &ContainerSettings, limits: &mut ResourceLimits) {
    limits.cpu_shares = Some(docker_shares(settings));
    // The pod's limit is at least as high. Earlier versions have accepted what the kernel refuses.
    let exact = settings
        .run
        .cpu_quota
        .filter(|it| it.quota >= 1000 && (1000..=1_000_000).contains(&it.period));
    if let Some(exact) = exact.filter(|_| limits.cpu_quota_us.is_some()) {
        (limits.cpu_quota_us, limits.cpu_period_us) = (Some(exact.quota), Some(exact.period));
    }
}

/// The shares of a container with these settings.
fn docker_shares(settings: &ContainerSettings) -> u64 {
    let of_compose = settings.compose.as_ref().and_then(|compose| compose.cpu_shares);
    let of_compose = of_compose.map(|shares| shares.min(MAX_COMPOSE_SHARES));
    settings.run.cpu_shares.or(of_compose).unwrap_or(DOCKER_SHARES).clamp(MIN_SHARES, MAX_SHARES)
}

/// The highest shares among a pod's containers, so that one with few doesn't starve the others.
fn pod_shares(settings: &ContainerSettings) -> u64 {
    settings.sidecars.values().map(docker_shares).fold(docker_shares(settings), u64::max)
}

/// For each resource the higher of two limits; no limit is the highest.
pub(crate) fn higher(a: &ResourceLimits, b: &ResourceLimits) -> ResourceLimits {
    let higher = |a: Option<u64>, b: Option<u64>| a.zip(b).map(|(a, b)| a.max(b));
    ResourceLimits {
        cpu_shares: higher(a.cpu_shares, b.cpu_shares),
        cpu_quota_us: higher(a.cpu_quota_us, b.cpu_quota_us),
        cpu_period_us: higher(a.cpu_period_us, b.cpu_period_us),
        memory_bytes: higher(a.memory_bytes, b.memory_bytes),
        pids: higher(a.pids, b.pids),
    }
}

/// The requests and limits of a container. An unset request defaults to the limit.
fn requested_resources(container: &Container) -> Result<RequestedResources, ConfigError> {
    let resources = container.resources.as_ref();
    let requests = resources.and_then(|r| r.requests.as_ref());
    let limits = resources.and_then(|r| r.limits.as_ref());
    let cpu_limit = amount(limits, "cpu", cpu_millis)?;
    let memory_limit = amount(limits, "memory", bytes)?;
    Ok(RequestedResources {
        cpu_request: amount(requests, "cpu", cpu_millis)?.or(cpu_limit),
        cpu_limit,
        memory_request: amount(requests, "memory", bytes)?.or(memory_limit),
        memory_limit,
    })
}

/// The quantity with this name in `map`, as a number; `None` if it is unset or zero.
fn amount<E>(
    map: Option<&BTreeMap<String, Quantity>>,
    name: &str,
    parse: fn(&str) -> Result<i64, E>,
) -> Result<Option<u64>, ConfigError> {
    let Some(quantity) = map.and_then(|map| map.get(name)) else { return Ok(None) };
    let amount = parse(&quantity.0).ok().and_then(|amount| u64::try_from(amount).ok());
    let invalid = || ConfigError::Invalid { what: "quantity", text: quantity.0.clone() };
    amount.map(|amount| Some(amount).filter(|&amount| amount > 0)).ok_or_else(invalid)
}

/// CPU requests become shares, and limits become quotas and memory limits.
fn to_limits(requested: RequestedResources) -> ResourceLimits {
    let shares = requested.cpu_request.unwrap_or(0).saturating_mul(1024) / 1000;
    let quota = requested
        .cpu_limit
        .map(|millis| (millis.saturating_mul(PERIOD_US) / 1000).max(MIN_QUOTA_US));
    ResourceLimits {
        cpu_shares: Some(shares.clamp(MIN_SHARES, MAX_SHARES)),
        cpu_quota_us: quota,
        cpu_period_us: quota.map(|_| PERIOD_US),
        memory_bytes: requested.memory_limit,
        pids: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The limits of a pod whose containers have these resources.
    fn limits(resources: &[Value]) -> ResourceLimits {
        let containers: Vec<Value> = resources
            .iter()
            .enumerate()
            .map(|(i, resources)| json!({"name": format!("c{i}"), "resources": resources}))
            .collect();
        let pod = json!({"metadata": {}, "spec": {"containers": containers}});
        pod_limits(&serde_json::from_value(pod).unwrap(), Some(4096)).unwrap()
    }

    #[test]
    fn cpu_requests_become_shares_and_limits_quotas() {
        let one = json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "2", "memory": "64Mi"}});
        let expected = ResourceLimits {
            cpu_shares: Some(512),
            cpu_quota_us: Some(200_000),
            cpu_period_us: Some(100_000),
            memory_bytes: Some(64 << 20),
            pids: Some(4096),
        };
        assert_eq!(limits(std::slice::from_ref(&one)), expected);
        let two = limits(&[one.clone(), one.clone()]);
        assert_eq!((two.cpu_shares, two.memory_bytes), (Some(1024), Some(128 << 20)));
        let unlimited = limits(&[one, json!({})]);
        assert_eq!((unlimited.cpu_quota_us, unlimited.memory_bytes), (None, None));
    }

    #[test]
    fn the_pod_of_a_docker_container_leaves_room_for_its_swap() {
        let memory = json!({"limits": {"memory": "64Mi"}});
        let metadata = json!({"annotations": {"pontoon.io/container": "{}"}});
        let spec = json!({"containers": [{"name": "c", "resources": memory}]});
        let pod = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        assert_eq!(pod_limits(&pod, None).unwrap().memory_bytes, None);
        let container = &pod.spec.as_ref().unwrap().containers[0];
        assert_eq!(container_limits(container).unwrap().memory_bytes, Some(64 << 20));
    }

    #[test]
    fn dockers_containers_and_their_pods_weigh_the_same_whatever_their_limits() {
        let exact = json!({"run": {"cpuShares": 256, "cpuQuota": {"quota": 5000, "period": 9000}}});
        let too_small = json!({"run": {"cpuQuota": {"quota": 5, "period": 9}}});
        let limited = json!({"limits": {"cpu": "2"}, "requests": {"cpu": "100m"}});
        for (settings, resources, shares, quota) in [
            (json!({}), json!({}), 1024, None),
            (json!({}), limited.clone(), 1024, Some(200_000)),
            (too_small, limited.clone(), 1024, Some(200_000)),
            (exact, limited, 256, Some(5000)),
            (json!({"compose": {"cpuShares": 90}}), json!({}), 90, None),
            (json!({"compose": {"cpuShares": 1}}), json!({}), 2, None),
            (json!({"compose": {"cpuShares": 262_144}}), json!({}), 4096, None),
        ] {
            let metadata = json!({"annotations": {"pontoon.io/container": settings.to_string()}});
            let spec = json!({"containers": [{"name": "c", "resources": resources}]});
            let pod = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
            assert_eq!(pod_limits(&pod, None).unwrap().cpu_shares, Some(shares));
            let mut limits = container_limits(&containers(&pod)[0]).unwrap();
            apply_docker(&docker_settings(&pod).unwrap(), &mut limits);
            assert_eq!((limits.cpu_shares, limits.cpu_quota_us), (Some(shares), quota));
        }
    }

    #[test]
    fn a_pod_weighs_as_much_as_its_heaviest_container() {
        let settings = json!({"compose": {"cpuShares": 2}, "sidecars": {"side": {}}});
        assert_eq!(pod_shares(&serde_json::from_value(settings).unwrap()), 1024);
    }

    #[test]
    fn containers_with_smaller_memory_requests_are_killed_first() {
        let memory = |bytes: &str| json!({"requests": {"memory": bytes}});
        let both = json!({"cpu": "1", "memory": "1Gi"});
        // The score of the container with this index, init containers first. The node has 8 GiB.
        let score = |spec: Value, index: usize| {
            let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            let all: Vec<&Container> = all_containers(&pod).collect();
            oom_score_adj(&pod, all[index], 8 << 30).unwrap()
        };
        // The spec of a pod with two containers that have these resources.
        let spec = |first: Value, second: Value| {
            json!({"containers": [
                {"name": "a", "resources": first}, {"name": "b", "resources": second}]})
        };
        let guaranteed = spec(json!({"limits": both}), json!({"limits": both}));
        assert_eq!(score(guaranteed, 0), -997);
        let best_effort = spec(json!({}), json!({}));
        assert_eq!(score(best_effort, 0), 1000);
        let burstable = spec(memory("2Gi"), json!({}));
        assert_eq!((score(burstable.clone(), 0), score(burstable, 1)), (750, 999));
        let larger_than_the_node = spec(memory("80Gi"), json!({}));
        assert_eq!(score(larger_than_the_node, 0), 3);
        let mut with_sidecar = spec(memory("4Gi"), memory("2Gi"));
        with_sidecar["initContainers"] = json!([{"name": "s", "restartPolicy": "Always"}]);
        assert_eq!(score(with_sidecar, 0), 750, "the sidecar has that of container b");
    }

    #[test]
    fn shares_and_quotas_are_clamped_to_the_kernels_range() {
        assert_eq!(limits(&[json!({})]).cpu_shares, Some(2));
        assert_eq!(limits(&[json!({"limits": {"cpu": "1m"}})]).cpu_quota_us, Some(1000));
        assert_eq!(limits(&[json!({"requests": {"cpu": "1000000"}})]).cpu_shares, Some(262_144));
    }
}
