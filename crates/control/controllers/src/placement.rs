//! The placement of Docker's tasks: constraints that nodes must also meet while tasks run, nodes
//! that the scheduler avoids because tasks have failed there, and the spread during an update.

pub(crate) mod pressure;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, Key, time};
use pontoon_model::names::{
    ANNOTATION_PLACEMENT, LABEL_CONTROLLER_REVISION_HASH, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK,
    LABEL_POD_TEMPLATE_HASH,
};
use pontoon_model::resource::{PODS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_model::task_record::{TaskEnd, TaskRecord, TaskRecordSpec};
use pontoon_scheduler::fnv::FnvMap;
use pontoon_scheduler::{ClusterSnapshot, NodeInfo, PodInfo};
use serde_json::{Value, json};

pub use self::pressure::pressure_exemptions;
use crate::plan::{PatchedPart, PlanAction};
use crate::{edit, task_history};

/// After this number of failures of a service's tasks, the scheduler prefers other nodes, as in
/// Swarm.
const MAX_FAILURES: u32 = 5;
/// The period over which these failures count.
const FAILURE_PERIOD: SignedDuration = SignedDuration::from_mins(5);

/// The constraints of a service on the nodes of its tasks.
pub(crate) struct NodeConstraints(PodInfo);

impl NodeConstraints {
    /// The constraints in a pod template; `None` if it has none.
    pub(crate) fn of(template: &Value) -> Option<Self> {
        Self::parse(template["metadata"]["annotations"][ANNOTATION_PLACEMENT].as_str()?)
    }

    /// The constraints in a pod; `None` if it has none.
    pub(crate) fn of_pod(pod: &Pod) -> Option<Self> {
        Self::parse(pod.metadata.annotations.as_ref()?.get(ANNOTATION_PLACEMENT)?)
    }

    /// `None` for an empty list.
    pub(crate) fn of_texts(constraints: &[String]) -> Option<Self> {
        Self::parse(&json!({ "constraints": constraints }).to_string())
    }

    /// The constraints in the value of [`ANNOTATION_PLACEMENT`]; `None` if it has none.
    pub(crate) fn parse(placement: &str) -> Option<Self> {
        let placement = (ANNOTATION_PLACEMENT.to_owned(), placement.to_owned());
        let metadata =
            ObjectMeta { annotations: Some([placement].into()), ..ObjectMeta::default() };
        let pod = Pod { metadata, ..Pod::default() };
        Some(Self(PodInfo::of(&pod))).filter(|constraints| constraints.0.has_constraints())
    }

    pub(crate) fn accept(&self, node: &Node) -> bool {
        let mut info = NodeInfo::unknown(node.metadata.name.as_deref().unwrap_or_default());
        info.refresh(node);
        self.0.meets_constraints(&info)
    }
}

/// Gives a pod the placement in this template, if it has another one.
pub(crate) fn renewal(pod: &Pod, template: &Value) -> Option<PlanAction> {
    let (meta, placement) =
        (&pod.metadata, &template["metadata"]["annotations"][ANNOTATION_PLACEMENT]);
    let own = meta.annotations.as_ref().and_then(|all| all.get(ANNOTATION_PLACEMENT));
    if own.map(String::as_str) == placement.as_str() {
        return None;
    }
    let key = Key::new(PODS, meta.namespace.as_deref(), meta.name.as_deref()?);
    let patch = json!({"metadata": {"annotations": {ANNOTATION_PLACEMENT: placement}}});
    Some(edit::conditional_patch(&key, meta, PatchedPart::Whole, patch))
}

/// Whether a workload with these labels belongs to a stack that the cluster keeps.
pub(crate) fn is_of_kept_stack(
    cache: &Cache,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> bool {
    let label = labels.get(LABEL_DOCKER_STACK);
    let stack = label.and_then(|label| StackName::of_label(namespace, label));
    stack.and_then(|stack| cache.entry(&Key::new(STACKS, Some(namespace), &stack.name))).is_some()
}

/// Tells the scheduler about the Docker services of these pods: on which nodes their tasks have
/// failed too often, which tasks the pods replace, and where they may start despite pressure.
pub fn describe_services(
    now: Timestamp,
    cache: &Cache,
    snapshot: &mut ClusterSnapshot,
    pods: &[Arc<Pod>],
) {
    let (mut failing, mut outgoing) = (FnvMap::default(), FnvMap::default());
    for pod in pods {
        let labels = pod.metadata.labels.as_ref();
        let Some(service) = labels.and_then(|all| all.get(LABEL_DOCKER_SERVICE)) else { continue };
        let key = (pod.metadata.namespace.clone().unwrap_or_default(), service.clone());
        failing.entry(key.clone()).or_insert_with(|| failing_nodes(now, cache, pod));
        outgoing.entry(key).or_insert_with(|| outgoing_tasks(cache, pod));
    }
    snapshot.set_failing_nodes(failing);
    snapshot.set_outgoing_tasks(outgoing);
    snapshot.set_pressure_exemptions(pressure_exemptions(cache, pods));
}

/// The names of the tasks in the other revisions of a kept stack's service. Swarm counts them in
/// the spread, so tasks that start before the old ones stop crowd the remaining nodes.
fn outgoing_tasks(cache: &Cache, pod: &Pod) -> Vec<String> {
    let Some((key, workload)) = task_history::workload_of(pod, cache) else { return Vec::new() };
    if !is_of_kept_stack(cache, key.namespace(), &workload.meta().labels) {
        return Vec::new();
    }

    let owners = pod.metadata.owner_references.as_deref().unwrap_or_default();
    let sets = cache.controlled::<ReplicaSet>(&workload.meta().uid);
    let uids = sets.filter_map(|set| set.metadata.uid.as_deref());
    let others = uids.filter(|uid| owners.iter().all(|owner| owner.uid != *uid));
    let tasks = others.flat_map(|uid| cache.controlled::<Pod>(uid));
    tasks.filter_map(|task| task.metadata.name.clone()).collect()
}

/// The nodes on which tasks with the pod's template have failed too often of late.
fn failing_nodes(now: Timestamp, cache: &Cache, pod: &Pod) -> Vec<String> {
    let Some((_, workload)) = task_history::workload_of(pod, cache) else { return Vec::new() };
    let labels = pod.metadata.labels.as_ref();
    let label = |name: &str| labels.and_then(|all| all.get(name));
    let template = label(LABEL_POD_TEMPLATE_HASH).or_else(|| label(LABEL_CONTROLLER_REVISION_HASH));
    let is_recent =
        |time: Option<Timestamp>| time.is_some_and(|at| time::age(at, now) <= FAILURE_PERIOD);
    let has_failed = |task: &TaskRecordSpec| {
        matches!(task.end, TaskEnd::Failed | TaskEnd::Rejected)
            && task.template_hash.as_ref() == template
            && is_recent(task.finished_at)
    };
    // The failures of each pod. Only the last ones have records, but all are counted.
    let mut failures: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    for record in cache.controlled::<TaskRecord>(&workload.meta().uid) {
        let task = &record.spec;
        let Some(node) = task.node_name.as_deref().filter(|_| has_failed(task)) else { continue };
        let count = failures.entry((node, task.pod_uid.as_str())).or_default();
        let all = if is_recent(task.created_at) { task.run.saturating_add(1) } else { 0 };
        *count = count.saturating_add(1).max(all);
    }
    let mut by_node: BTreeMap<&str, u32> = BTreeMap::new();
    for ((node, _), count) in failures {
        let total = by_node.entry(node).or_default();
        *total = total.saturating_add(count);
    }
    let failing = by_node.into_iter().filter(|(_, count)| *count >= MAX_FAILURES);
    failing.map(|(node, _)| node.to_owned()).collect()
}
