//! Writes the bindings of a scheduling round. They cost ten times as much as the decisions, so
//! several tasks share them.

use std::sync::Arc;

use futures::future::{FutureExt, join_all};
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Key;
use pontoon_controllers::EventType;
use pontoon_model::object::Object;
use pontoon_model::resource::PODS;
use pontoon_scheduler::ClusterSnapshot;
use tokio::task::JoinSet;

use super::events::{reference, scheduler_event};
use super::held::{HeldWrites, PlannedBinding, PodKey};
use crate::leader::context::Leader;
use crate::leader::metrics;

/// The bindings of one task. Tokio lets a task receive this many responses in one turn.
const BINDINGS_PER_TASK: usize = 128;
/// Most tasks at the same time. With more, other tasks would wait longer for their turns.
const TASKS_MAX: usize = 4;

/// Binds the pods that were placed in this snapshot. Returns those that have to be scheduled again.
/// Dropping the future aborts the tasks.
pub(super) async fn bind_all(
    leader: &Arc<Leader>,
    held: &HeldWrites,
    snapshot: &ClusterSnapshot,
    mut bindings: Vec<PlannedBinding>,
) -> Vec<Arc<Pod>> {
    // A node whose pods are bound together gets them in one message, and answers with one.
    bindings.sort_by(|a, b| a.node.cmp(&b.node));
    let mut bindings = bindings.into_iter();
    let (mut tasks, mut not_bound) = (JoinSet::new(), Vec::new());
    loop {
        while tasks.len() < TASKS_MAX && bindings.len() > 0 {
            let chunk: Vec<PlannedBinding> = bindings.by_ref().take(BINDINGS_PER_TASK).collect();
            let chunk = for_unchanged_nodes(leader, snapshot, chunk, &mut not_bound);
            let (leader, held) = (Arc::clone(leader), held.clone());
            let writes = async move {
                join_all(chunk.into_iter().map(|binding| bind(&leader, &held, binding))).await
            };
            tasks.spawn(writes.boxed());
        }
        match tasks.join_next().await {
            Some(Ok(results)) => not_bound.extend(results.into_iter().filter_map(Result::err)),
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // A task is only cancelled when the runtime shuts down.
            Some(Err(_)) | None => return not_bound,
        }
    }
}

/// Keeps the bindings whose nodes are still as in the snapshot, and adds the pods of the others to
/// `not_bound`. A large round takes seconds, in which a node can be cordoned, lost or deleted.
fn for_unchanged_nodes(
    leader: &Leader,
    snapshot: &ClusterSnapshot,
    mut bindings: Vec<PlannedBinding>,
    not_bound: &mut Vec<Arc<Pod>>,
) -> Vec<PlannedBinding> {
    let cache = leader.view.read();
    let nodes = bindings.chunk_by(|a, b| a.node == b.node).map(|same_node| &same_node[0].node);
    let has_changed = |node: &&String| cache.node(node).is_none_or(|n| snapshot.is_changed_by(n));
    let changed: Vec<String> = nodes.filter(has_changed).cloned().collect();
    for binding in bindings.extract_if(.., |binding| changed.contains(&binding.node)) {
        not_bound.extend(cache.get::<Pod>(Some(&binding.namespace), &binding.name).cloned());
    }
    bindings
}

/// Binds a pod. Returns the pod if it has to be scheduled again.
async fn bind(
    leader: &Arc<Leader>,
    held: &HeldWrites,
    binding: PlannedBinding,
) -> Result<(), Arc<Pod>> {
    let key = Key::new(PODS, Some(&binding.namespace), &binding.name);
    let cached = leader.view.read().entry(&key).cloned();
    // It may have been deleted during the round.
    let Some(cached) = cached.filter(|one| one.meta().uid == binding.uid) else { return Ok(()) };
    let write = write(Arc::clone(leader), cached.object.clone(), binding.clone());
    if held.bind(write.boxed(), binding).await {
        return Ok(());
    }
    cached.get().cloned().map_or(Ok(()), Err)
}

/// Writes a binding, and records an event.
async fn write(leader: Arc<Leader>, pod: Object, binding: PlannedBinding) -> Result<(), PodKey> {
    let PlannedBinding { namespace, name, uid, node } = binding;
    match leader.objects.bind_cached(&pod, &node).await {
        Ok(bound) => {
            leader.view.apply_written(bound);
            metrics::SCHEDULED.increment();
            let message = format!("Successfully assigned {namespace}/{name} to {node}");
            let event = scheduler_event(EventType::Normal, "Scheduled", message);
            leader.recorder.record(reference(namespace, name, uid), event);
            Ok(())
        }
        // It was deleted, or has been bound before.
        Err(status) if status.is_not_found() || status.is_conflict() => Ok(()),
        Err(status) => {
            tracing::warn!(pod = name, node, error = status.message, "cannot bind a pod");
            let message = format!("Binding rejected: {}", status.message);
            let event = scheduler_event(EventType::Warning, "FailedScheduling", message);
            leader.recorder.record(reference(namespace.clone(), name.clone(), uid), event);
            Err((namespace, name))
        }
    }
}
