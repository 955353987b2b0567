//! Evicts pods while a resource of the node is low: one at a time, and the next only when the last
//! has given back what it had. The order is the kubelet's, except that the pod which has caused a
//! memory shortage goes before a larger one.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_agent_state::pod_spec::{containers, spec};
use pontoon_model::pod_resources::{self, RequestsOrLimits};
use pontoon_model::pod_state::PodPhase;
use pontoon_model::priority::MAX_USER_PRIORITY;
use tracing::warn;

use super::growth::MemoryBaseline;
use super::limits::{evicted, measure, pod_paths};
use super::signals::Resource;
use crate::agent::Agent;
use crate::node::facts::Facts;
use crate::pod::unhealthy::has_writable_data;
use crate::pod::worker::PodSnapshot;

/// The grace period of a victim, as in kubelet. The resource may run out meanwhile.
const GRACE: Duration = Duration::from_secs(1);
/// How long a victim may take to give its share back, and how often that is checked.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
const CLEANUP_INTERVAL: Duration = Duration::from_millis(500);

/// How much a pod uses of a resource.
struct Usage {
    pod: Arc<Pod>,
    amount: u64,
    /// Its share in a memory shortage; see [`MemoryBaseline::growth`].
    growth: u64,
}

/// Evicts one pod if one of these resources is low, and waits until it has freed something.
/// Returns whether there was one.
pub(super) async fn relieve(
    agent: &Agent,
    resources: &[Resource],
    baseline: &Mutex<MemoryBaseline>,
) -> bool {
    let facts = agent.facts();
    let low: Vec<Resource> = Resource::low(&facts).filter(|low| resources.contains(low)).collect();
    for resource in low {
        let mut usages = Vec::new();
        for pod in candidates(agent, resource) {
            let amount = used(agent, &pod, resource).await;
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            let growth = match resource {
                Resource::Memory => baseline.lock().growth(uid, amount, &facts),
                Resource::Space | Resource::Inodes => 0,
            };
            usages.push(Usage { pod, amount, growth });
        }
        // Measuring takes time.
        let facts = agent.facts();
        let Some(Usage { pod, amount, .. }) = victim(&usages, resource, &facts) else { continue };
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

fn candidates(agent: &Agent, resource: Resource) -> Vec<Arc<Pod>> {
    if resource != Resource::Memory {
        return agent.running_pods();
    }
    // A deleted pod can keep growing during its grace period, and others must not pay for that.
    let mut pods = agent.pod_snapshots();
    pods.retain(|PodSnapshot { sandbox, status, .. }| {
        sandbox.is_some() && status.reason.is_none() && !PodPhase::of(status).is_finished()
    });
    pods.into_iter().map(|snapshot| snapshot.pod).collect()
}

async fn used(agent: &Agent, pod: &Pod, resource: Resource) -> u64 {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    match resource {
        Resource::Memory => agent.working_set(uid),
        Resource::Space => measure(pod_paths(agent, uid, pod)).await.bytes,
        Resource::Inodes => measure(pod_paths(agent, uid, pod)).await.entries,
    }
}

/// The pod to evict: those that exceed their requests first, then those of a lower priority. For
/// memory, those that have grown come next, and then those without data. Last, it's the one that
/// uses most above its request.
///
/// Critical pods are spared. So are all if they use too little to help, as when a volume or a
/// program of the host has taken the resource.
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
        let has_grown = usage.growth > 0;
        let is_stateless = resource == Resource::Memory && !writes_data(&usage.pod);
        (excess > 0, Reverse(priority(usage)), has_grown, is_stateless, usage.growth, excess)
    };
    candidates.filter(|usage| usage.amount > small || usage.growth > 0).max_by_key(rank)
}

fn writes_data(pod: &Pod) -> bool {
    containers(pod).iter().any(|container| has_writable_data(pod, &container.name))
}

/// What a pod has requested of a resource.
fn request(pod: &Pod, resource: Resource) -> u64 {
    let requests = pod_resources::of_pod(spec(pod), RequestsOrLimits::Requests);
    let billionths = requests.get(resource.name()).copied().unwrap_or(0);
    u64::try_from(billionths / 1_000_000_000).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_CONTAINER;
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
                growth: 0,
            }
        };
        let usages: Vec<Usage> = pods.iter().map(usage).collect();
        let facts =
            Facts { disk_bytes: 8 << 30, disk_available_bytes: free << 20, ..Facts::default() };
        let victim = victim(&usages, Resource::Space, &facts)?;
        usages.iter().position(|usage| std::ptr::eq(usage, victim))
    }

    /// A task with a named volume, which uses and has grown by this many MiB.
    fn task(name: &str, writes: bool, used: u64, growth: u64) -> Usage {
        let settings = json!({"volumes": {"v": {"name": "data"}}}).to_string();
        let mount = json!({"name": "v", "mountPath": "/data", "readOnly": !writes});
        let pod = json!({
            "metadata": {"name": name, "annotations": {ANNOTATION_CONTAINER: settings}},
            "spec": {"containers": [{"name": "c", "volumeMounts": [mount]}],
                     "volumes": [{"name": "v", "emptyDir": {}}]},
        });
        Usage {
            pod: serde_json::from_value(pod).unwrap(),
            amount: used << 20,
            growth: growth << 20,
        }
    }

    #[test]
    fn the_pod_that_grew_is_evicted_before_a_steady_database() {
        let db = |used, growth| task("db", true, used, growth);
        let app = |used, growth| task("app", false, used, growth);
        for (usages, expected) in [
            ([db(900, 0), app(300, 200)], "app"),
            // It's tiny beside the database.
            ([db(8000, 0), app(120, 100)], "app"),
            ([db(900, 0), task("uploads", true, 300, 200)], "uploads"),
            ([db(300, 200), app(900, 0)], "db"),
            ([db(900, 70), app(300, 50)], "app"),
            // A program of the host has taken the memory.
            ([db(900, 0), app(300, 0)], "app"),
            ([db(900, 0), app(5, 0)], "db"),
        ] {
            let facts = Facts {
                memory_bytes: 16 << 30,
                memory_available_bytes: 90 << 20,
                ..Facts::default()
            };
            let victim = victim(&usages, Resource::Memory, &facts).unwrap();
            assert_eq!(victim.pod.metadata.name.as_deref(), Some(expected));
        }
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
