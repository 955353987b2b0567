//! Evicts pods while a resource of the node is low: one at a time, in kubelet's order, and the next
//! only when the last has given back what it had.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::spec;
use pontoon_model::pod_resources::{self, RequestsOrLimits};
use pontoon_model::priority::MAX_USER_PRIORITY;
use tracing::warn;

use super::limits::{evicted, measure, pod_paths};
use super::signals::Resource;
use crate::agent::Agent;
use crate::node::facts::Facts;

/// The grace period of a victim, as in kubelet. The resource may run out meanwhile.
const GRACE: Duration = Duration::from_secs(1);
/// How long a victim may take to give its share back, and how often that is checked.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
const CLEANUP_INTERVAL: Duration = Duration::from_millis(500);

/// How much a pod uses of a resource.
struct Usage {
    pod: Arc<Pod>,
    amount: u64,
}

/// Evicts one pod if one of these resources is low, and waits until it has freed something.
/// Returns whether there was one.
pub(super) async fn relieve(agent: &Agent, resources: &[Resource]) -> bool {
    let facts = agent.facts();
    let low: Vec<Resource> = Resource::low(&facts).filter(|low| resources.contains(low)).collect();
    for resource in low {
        let mut usages = Vec::new();
        for pod in agent.running_pods() {
            usages.push(Usage { amount: used(agent, &pod, resource).await, pod });
        }
        // Measuring takes time.
        let facts = agent.facts();
        let Some(Usage { pod, amount }) = victim(&usages, resource, &facts) else { continue };
        let [available, using, request] =
            [resource.available(&facts), *amount, request(pod, resource)]
                .map(|n| resource.format(n));
        let message = format!(
            "The node was low on resource: {}. Available: {available}. The pod was using {using}, \
             request is {request}.",
            resource.name()
        );
        let (namespace, name) = (pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref());
        warn!(namespace, pod = name, reason = message, "evicting a pod");
        agent.evict(pod.metadata.uid.as_deref().unwrap_or_default(), evicted(message), Some(GRACE));
        let began = Instant::now();
        while began.elapsed() < CLEANUP_TIMEOUT {
            // The kernel, too, needs a moment to count what was freed.
            let has_freed = used(agent, pod, resource).await <= amount / 10;
            tokio::time::sleep(CLEANUP_INTERVAL).await;
            if has_freed {
                break;
            }
        }
        return true;
    }
    false
}

async fn used(agent: &Agent, pod: &Pod, resource: Resource) -> u64 {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    match resource {
        Resource::Memory => agent.working_set(uid),
        Resource::Space => measure(pod_paths(agent, uid, pod)).await.bytes,
        Resource::Inodes => measure(pod_paths(agent, uid, pod)).await.entries,
    }
}

/// The pod to evict: those that exceed their requests first, then those of a lower priority, then
/// those that use most above their requests. Critical pods are spared. So are all if they use too
/// little to help, as when a volume or a program of the host has taken the resource.
fn victim<'u>(usages: &'u [Usage], resource: Resource, facts: &Facts) -> Option<&'u Usage> {
    let threshold = resource.threshold(facts);
    let available = Some(resource.available(facts)).filter(|n| *n < threshold)?;
    let priority = |usage: &Usage| spec(&usage.pod).priority.unwrap_or(0);
    let candidates = usages.iter().filter(|usage| priority(usage) <= MAX_USER_PRIORITY);
    let total: u64 = candidates.clone().map(|usage| usage.amount).sum();
    if total < available.clamp(threshold / 16, threshold / 4) {
        return None;
    }
    // A pod is small beside the others if it has less than a tenth of an equal share.
    let small = total / 10 / candidates.clone().count() as u64;
    let rank = |usage: &&Usage| {
        let excess = i128::from(usage.amount) - i128::from(request(&usage.pod, resource));
        (excess > 0, Reverse(priority(usage)), excess)
    };
    candidates.filter(|usage| usage.amount > small).max_by_key(rank)
}

/// What a pod has requested of a resource.
fn request(pod: &Pod, resource: Resource) -> u64 {
    let requests = pod_resources::of_pod(spec(pod), RequestsOrLimits::Requests);
    let billionths = requests.get(resource.name()).copied().unwrap_or(0);
    u64::try_from(billionths / 1_000_000_000).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The index of the victim among pods with this usage, request (both in MiB) and priority, on
    /// a disk of 8 GB with this many MiB free.
    fn choose(free: u64, pods: &[(u64, u64, i32)]) -> Option<usize> {
        let usage = |(used, request, priority): &(u64, u64, i32)| {
            let resources = json!({"requests": {"ephemeral-storage": format!("{request}Mi")}});
            let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
            Usage {
                pod: serde_json::from_value(json!({"spec": spec})).unwrap(),
                amount: used << 20,
            }
        };
        let usages: Vec<Usage> = pods.iter().map(usage).collect();
        let facts =
            Facts { disk_bytes: 8 << 30, disk_available_bytes: free << 20, ..Facts::default() };
        let victim = victim(&usages, Resource::Space, &facts)?;
        usages.iter().position(|usage| std::ptr::eq(usage, victim))
    }

    #[test]
    fn victims_are_chosen_in_kubelets_order() {
        assert_eq!(choose(680, &[(900, 1024, 0), (80, 0, 0), (70, 0, 0)]), Some(1));
        assert_eq!(choose(680, &[(900, 1024, 0)]), Some(0));
        assert_eq!(choose(680, &[(90, 0, 1), (1100, 1024, 0), (80, 0, 0)]), Some(2));
    }

    #[test]
    fn pods_whose_eviction_would_not_help_and_critical_ones_are_spared() {
        let (small, critical) = ((8, 0, 0), (6_000, 0, 2_000_001_000));
        assert_eq!(choose(680, &[small, small, (6_987, 0, 100)]), Some(2));
        assert_eq!(choose(810, &[small; 5]), None);
        assert_eq!(choose(0, &[small, critical]), None);
        assert_eq!(choose(0, &[(500, 0, 0)]), Some(0), "it has taken what was left");
        assert_eq!(choose(900, &[(6_987, 0, 0)]), None, "the pressure is over");
    }
}
