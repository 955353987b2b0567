//! The node of a task with a local named volume. Swarm starts the next task of a slot anywhere, with
//! an empty volume. Here it starts where the last one has run, unless someone has decided otherwise.

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_model::docker;
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::task_record::{TaskEnd, TaskRecord, TaskRecordSpec};

use crate::placement::NodeConstraints;
use crate::task_history::workload_of;
use crate::{failover, slots};

/// The node that has the volume of a new task. `None` if any will do: the slot has not run yet, or
/// the node is drained, or no longer meets the constraints.
pub(super) fn node_with_volume(cache: &Cache, pod: &Pod) -> Option<String> {
    docker::local_volume(&pod.metadata)?;
    let (slot, (_, workload)) = (slots::of_pod(pod)?, workload_of(pod, cache)?);
    let uid = &workload.meta().uid;
    let sets = cache.controlled::<ReplicaSet>(uid).filter_map(|set| set.metadata.uid.as_deref());
    let pods = sets.flat_map(|set| cache.controlled::<Pod>(set));
    let pods = pods.filter(|other| slots::of_pod(other) == Some(slot) && has_run(other));
    let present = pods.map(|other| {
        (other.metadata.creation_timestamp.as_ref().map(|time| time.0), true, other.node_name())
    });
    let records = cache.controlled::<TaskRecord>(uid).map(|record| &record.spec);
    let records = records.filter(|task| task.slot == Some(slot) && has_ended_there(task));
    let past = records.map(|task| (task.created_at, false, task.node_name.as_deref()));
    let node = present.chain(past).max()?.2?;
    let is_allowed = |node| NodeConstraints::of_pod(pod).is_none_or(|rules| rules.accept(node));
    let is_allowed = cache.node(node).is_none_or(|node| is_allowed(node));
    (is_allowed && failover::stays_on(cache, workload, node)).then(|| node.to_owned())
}

/// Whether the container of a task has ever started.
fn has_run(pod: &Pod) -> bool {
    let statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let mut states = statuses.flat_map(|status| status.state.iter().chain(&status.last_state));
    pod.phase() == PodPhase::Running || states.any(|state| state.terminated.is_some())
}

fn has_ended_there(task: &TaskRecordSpec) -> bool {
    task.node_name.is_some() && task.end != TaskEnd::Rejected
}
