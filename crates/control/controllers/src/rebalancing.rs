//! Which running pods the scheduler may move to better nodes.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::{Cache, CachedObject, Key, time};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{self, STACKS};
use pontoon_model::stack::{DeploymentPhase, StackName, StackSummary};
use pontoon_scheduler::{Move, is_movable};

use crate::{outages, pod_template, revisions, task_history};

/// The pods that may move; `None` if rebalancing is off or a node has changed lately. Leaving out
/// only the moves to that node would not help: the scheduler would send the replacements there.
pub fn movable_pods(now: Timestamp, cache: &Cache) -> Option<Vec<Arc<Pod>>> {
    let is_settled = |node: &Arc<Node>| {
        let since = node.ready_condition().and_then(ConditionExt::since);
        let is_cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
        // A node that stays away gets no pods.
        let settling_time = match node.is_ready() {
            true => outages::settling_time(node, now),
            false => outages::SETTLING_TIME,
        };
        let is_long_ago = |since: Timestamp| time::age(since, now) >= settling_time;
        let returned = outages::Outages::of(node).ended;
        is_cordoned || (since.is_some_and(is_long_ago) && returned.is_none_or(is_long_ago))
    };
    if !cache.settings.rebalance || !cache.list::<Node>(None).all(is_settled) {
        return None;
    }
    Some(
        cache
            .list::<Pod>(None)
            .filter(|pod| is_movable(pod) && shows_its_data(cache, pod))
            .cloned()
            .collect(),
    )
}

/// A task of a Docker service may have data in its image's `VOLUME`s, of which its pod says nothing.
/// A stack names those, from the first version on that has an origin.
fn shows_its_data(cache: &Cache, pod: &Pod) -> bool {
    let stack = || {
        let (key, workload) = task_history::workload_of(pod, cache)?;
        let label = workload.meta().labels.get(LABEL_DOCKER_STACK)?;
        let name = StackName::of_label(key.namespace(), label)?;
        cache.entry(&Key::new(STACKS, Some(&name.namespace), &name.name))?.stack_summary()
    };
    let names_volumes = |stack: &StackSummary| {
        stack.has_origin() && stack.phase() == Some(DeploymentPhase::Succeeded)
    };

    let is_task =
        pod.metadata.labels.iter().any(|labels| labels.contains_key(LABEL_DOCKER_SERVICE));
    !is_task || stack().is_some_and(names_volumes)
}

/// Whether the controller of a pod would replace it by an equal one, and can spare it meanwhile. If
/// it cannot create all pods that it wants, for example for lack of quota, it would not replace
/// this one, either. What an operator would do is not known, so the pods of custom objects stay.
pub fn will_be_replaced(cache: &Cache, moved: &Move) -> bool {
    let key = Key::new(resource::PODS, Some(&moved.namespace), &moved.name);
    let controller = cache.entry(&key).and_then(|pod| pod.controller());
    let controller = controller.and_then(|uid| cache.by_uid(uid));
    let Some((_, controller)) = controller.filter(|(key, _)| !key.resource.is_custom) else {
        return false;
    };
    let wanted = controller.object.field("spec.replicas").parse::<usize>();
    let pods = cache.controlled::<Pod>(&controller.meta().uid);
    let existing = pods.filter(|pod| !pod.is_terminating()).count();
    wanted.is_ok_and(|wanted| existing >= wanted) && !is_being_updated(cache, controller)
}

/// Whether the pod would have a replacement for which the scheduler chooses a node.
pub fn would_be_scheduled_again(cache: &Cache, pod: &Pod) -> bool {
    task_history::workload_of(pod, cache).is_some_and(|(_, workload)| {
        let spec = &pod_template::of_workload(workload)["spec"];
        spec.is_object() && spec["nodeName"].as_str().is_none_or(str::is_empty)
    })
}

/// Whether the workload of a pod's controller is being updated, or its update has stopped half-way.
/// Then it may have no more available pods than `maxUnavailable` demands, and a StatefulSet would
/// replace the pod by one of another version.
fn is_being_updated(cache: &Cache, controller: &CachedObject) -> bool {
    if let Some(set) = controller.get::<StatefulSet>() {
        let Some(status) = &set.status else { return true };
        let mut pods = cache.controlled::<Pod>(&controller.meta().uid);
        return status.observed_generation != set.metadata.generation
            || pods.any(|pod| revisions::of_pod(pod) != status.update_revision.as_deref());
    }
    let Some(deployment) = controller.controller() else { return false };
    let in_use = |set: &&Arc<ReplicaSet>| set.spec.replicas != Some(0);
    cache.controlled::<ReplicaSet>(deployment).filter(in_use).count() > 1
}

#[cfg(test)]
mod tests {
    use pontoon_scheduler::{ClusterSnapshot, rebalance};
    use serde_json::{Value, json};

    use super::*;
    use crate::cases::add_object;

    /// How many of two tasks on one node move to an empty one.
    fn moves(stack: Value) -> usize {
        let mut cache = Cache::default();
        let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}]);
        let labels = json!({LABEL_DOCKER_SERVICE: "web", LABEL_DOCKER_STACK: "shop"});
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "web", "controller": true});
        add_object(&mut cache, STACKS, stack);
        add_object(
            &mut cache,
            resource::REPLICA_SETS,
            json!({"metadata": {"name": "web", "uid": "web", "labels": labels}}),
        );
        for name in ["a", "b"] {
            let status = json!({"conditions": ready, "allocatable": {"pods": "9", "cpu": "1", "memory": "1Gi"}});
            add_object(
                &mut cache,
                resource::NODES,
                json!({"metadata": {"name": name}, "status": status}),
            );
            let task = json!({
                "metadata": {"namespace": "default", "name": name, "labels": labels, "ownerReferences": [owner]},
                "spec": {"nodeName": "a", "containers": []},
                "status": {"conditions": ready},
            });
            add_object(&mut cache, resource::PODS, task);
        }

        let mut snapshot = ClusterSnapshot::default();
        for node in cache.list::<Node>(None) {
            snapshot.upsert_node(node);
        }
        for pod in cache.list::<Pod>(None) {
            snapshot.upsert_pod(pod);
        }
        cache.settings.rebalance = true;
        let pods = movable_pods("2021-01-01T00:00:00Z".parse().unwrap(), &cache).unwrap();
        rebalance(&snapshot, &pods, 0).len()
    }

    #[test]
    fn tasks_move_once_their_stack_has_named_their_volumes() {
        for (name, origin, phase, expected) in [
            ("shop", json!({}), "Succeeded", 1),
            ("shop", json!({}), "RolledBack", 0),
            ("shop", Value::Null, "Succeeded", 0),
            ("other", json!({}), "Succeeded", 0),
        ] {
            let spec = json!({"version": {"origin": origin}});
            let stack =
                json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": phase}});
            assert_eq!(moves(stack), expected, "{name} {origin} {phase}");
        }
    }
}
