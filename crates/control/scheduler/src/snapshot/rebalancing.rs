//! Rebalancing: finds pods that the scheduler would place better today, for example because a node
//! has joined. Each move brings the cluster closer to balance, so that they come to an end.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume};
use pontoon_model::names::ANNOTATION_SAFE_TO_EVICT;
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::claim_names;

use super::{ClusterSnapshot, Workload};
use crate::fnv::hash_of;
use crate::pod_info::other_scheduler;
use crate::resources::Resources;
use crate::schedule::{SchedulingOutcome, schedule};

/// How many pods are moved at the same time, each of another workload.
const MAX_MOVES: usize = 10;
/// For how many workloads the scheduler is asked where it would place a pod.
const MAX_TRIALS: usize = 50;
/// The load of a node that has its share of all requests.
const FAIR_LOAD: i64 = 1_000;
/// The highest load, for nodes without allocatable resources.
const MAX_LOAD: i64 = 1_000 * FAIR_LOAD;
/// How much more load than the other one a node must have for a pod to move only because of that.
const MIN_DIFFERENCE: i64 = FAIR_LOAD / 2;

/// A pod that is to be evicted, so that its replacement starts on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The nodes from which and to which it moves.
    pub from: String,
    pub to: String,
}

/// Whether a pod can be moved to another node without a loss: a controller recreates it, it is
/// ready, and it has neither claims nor data on its node. An annotation can forbid the move, or
/// allow it in spite of the data, but not with claims: these may tie the pod to its node. The pods
/// of another scheduler stay, because it might put them back.
#[must_use]
pub fn is_movable(pod: &Pod) -> bool {
    let meta = &pod.metadata;
    let annotation = meta.annotations.as_ref().and_then(|a| a.get(ANNOTATION_SAFE_TO_EVICT));
    let annotation = annotation.map(String::as_str);
    let mut owners = meta.owner_references.iter().flatten();
    let controller = owners.find(|owner| owner.controller == Some(true));
    let Some(spec) = &pod.spec else { return false };
    // Pods of a DaemonSet belong to their node.
    controller.is_some_and(|controller| controller.kind != "DaemonSet")
        && spec.restart_policy.as_deref().unwrap_or("Always") == "Always"
        && meta.deletion_timestamp.is_none()
        && pod.is_ready()
        && other_scheduler(pod).is_none()
        && annotation != Some("false")
        && claim_names(pod).next().is_none()
        && (annotation == Some("true") || !has_local_data(spec))
}

fn has_local_data(spec: &PodSpec) -> bool {
    let is_local = |volume: &Volume| {
        let is_on_disk = |medium: Option<&str>| medium != Some("Memory");
        volume.host_path.is_some()
            || volume.empty_dir.as_ref().is_some_and(|dir| is_on_disk(dir.medium.as_deref()))
    };
    spec.volumes.iter().flatten().any(is_local)
}

/// How far a cluster is from balance. Each move reduces the first number, or else the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Imbalance {
    /// The sum of the squares of the numbers of pods of each workload on each node.
    workloads: u64,
    /// The sum of the squares of the nodes' loads.
    loads: i128,
}

/// Chooses pods to move. `pods` are those that are movable ([`is_movable`]); they only move if all
/// pods of their workload are, and if there are at least two. The seed chooses between workloads.
#[must_use]
pub fn rebalance(snapshot: &ClusterSnapshot, pods: &[Arc<Pod>], seed: u64) -> Vec<Move> {
    let mut workloads: BTreeMap<(&str, &str), Vec<&Arc<Pod>>> = BTreeMap::new();
    for pod in pods {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let mut owners = pod.metadata.owner_references.iter().flatten();
        if let Some(owner) = owners.find(|owner| owner.controller == Some(true)) {
            workloads.entry((namespace, owner.uid.as_str())).or_default().push(pod);
        }
    }
    let loads = snapshot.loads();
    let mut by_load: Vec<usize> = loads.keys().copied().collect();
    by_load.sort_by_cached_key(|node| loads[node]);

    let mut candidates: Vec<(u64, &Arc<Pod>)> = workloads
        .iter()
        .filter_map(|(key, pods)| {
            // The workload of a Docker service's tasks is not their controller.
            let first = (key.0.to_owned(), pods.first()?.metadata.name.clone()?);
            let workload = snapshot.workload(&snapshot.pods.get(&first)?.info)?;
            let is_complete = pods.len() >= 2 && pods.len() == workload.total;
            let pod =
                snapshot.worst_placed(workload, pods, &loads, &by_load).filter(|_| is_complete)?;
            Some((hash_of(&(seed, key)), pod))
        })
        .collect();
    if candidates.is_empty() {
        return Vec::new();
    }
    candidates.sort_by_key(|(hash, _)| *hash);
    let mut trial = snapshot.clone();
    let mut moves = Vec::new();
    for (_, pod) in candidates.into_iter().take(MAX_TRIALS) {
        moves.extend(trial.try_move(pod, seed));
        if moves.len() == MAX_MOVES {
            break;
        }
    }
    moves
}

impl ClusterSnapshot {
    /// The load of each node, by index: its requests in relation to those of an average node.
    fn loads(&self) -> BTreeMap<usize, i64> {
        let nodes = || self.present_nodes.iter().map(move |index| (*index, &self.nodes[*index]));
        let amounts: [fn(&Resources) -> i64; 3] =
            [|r| r.cpu_millis, |r| r.memory_bytes, |r| r.pods];
        let mut loads: BTreeMap<usize, i64> = nodes().map(|(index, _)| (index, 0)).collect();
        let mut counted: i64 = 0;
        for amount in amounts {
            let allocatable: i128 =
                nodes().map(|(_, node)| i128::from(amount(&node.allocatable))).sum();
            let requested: i128 =
                nodes().map(|(_, node)| i128::from(amount(&node.requested))).sum();
            if requested <= 0 {
                continue;
            }
            counted += 1;
            for (index, node) in nodes() {
                let own = i128::from(amount(&node.requested)).saturating_mul(allocatable);
                let fair = i128::from(amount(&node.allocatable).max(1)).saturating_mul(requested);
                let load = own.saturating_mul(i128::from(FAIR_LOAD)) / fair;
                let load = i64::try_from(load).unwrap_or(MAX_LOAD).clamp(0, MAX_LOAD);
                *loads.entry(index).or_default() += load;
            }
        }
        loads.values_mut().for_each(|load| *load /= counted.max(1));
        loads
    }

    pub(crate) fn imbalance(&self) -> Imbalance {
        let counts = self.workloads.values().flat_map(|workload| workload.pods_by_node.values());
        let square = |load: i64| i128::from(load) * i128::from(load);
        Imbalance {
            workloads: counts.map(|count| u64::from(*count) * u64::from(*count)).sum(),
            loads: self.loads().into_values().map(square).sum(),
        }
    }

    /// A pod of the workload on the node that has the most of them, and of these nodes the highest
    /// load; `None` if no other node can be better. `by_load` has the least loaded node first.
    fn worst_placed<'p>(
        &self,
        workload: &Workload,
        pods: &[&'p Arc<Pod>],
        loads: &BTreeMap<usize, i64>,
        by_load: &[usize],
    ) -> Option<&'p Arc<Pod>> {
        let load = |node: &usize| loads.get(node).copied().unwrap_or(0);
        let count = |node: &usize| workload.pods_by_node.get(node).copied().unwrap_or(0);
        let worst =
            workload.pods_by_node.keys().max_by_key(|node| (count(node), load(node), **node))?;
        let most = count(worst);
        let could_spread = most >= 2 && by_load.iter().any(|node| count(node) + 2 <= most);
        let is_lighter = |node: &&usize| load(worst).saturating_sub(load(node)) >= MIN_DIFFERENCE;
        let could_relieve = by_load.iter().take_while(is_lighter).any(|node| count(node) < most);
        let name = &self.nodes[*worst].name;
        let is_there = |pod: &&&Arc<Pod>| {
            pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) == Some(name)
        };
        pods.iter().find(is_there).copied().filter(|_| could_spread || could_relieve)
    }

    /// Schedules the pod again, and keeps the result if it is better.
    fn try_move(&mut self, pod: &Arc<Pod>, seed: u64) -> Option<Move> {
        let before = (self.imbalance(), self.loads());
        let (namespace, name) = (pod.metadata.namespace.as_ref()?, pod.metadata.name.as_ref()?);
        let from = pod.spec.as_ref()?.node_name.clone()?;
        let mut replacement = Pod::clone(pod);
        replacement.spec.get_or_insert_default().node_name = None;
        self.remove_pod(namespace, name);
        let placements = schedule(self, &[Arc::new(replacement)], seed);
        let to = match placements.into_iter().next().map(|placement| placement.outcome) {
            Some(SchedulingOutcome::Node(to))
                if to != from && self.is_better(&before, &from, &to) =>
            {
                to
            }
            _ => {
                self.upsert_pod(pod);
                return None;
            }
        };
        Some(Move {
            namespace: namespace.clone(),
            name: name.clone(),
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            from,
            to,
        })
    }

    /// Whether a move was worth it, given the state before.
    fn is_better(
        &self,
        (imbalance, loads): &(Imbalance, BTreeMap<usize, i64>),
        from: &str,
        to: &str,
    ) -> bool {
        let after = self.imbalance();
        let load = |node: &str| self.indexes.get(node).and_then(|index| loads.get(index)).copied();
        let difference = load(from).unwrap_or(0).saturating_sub(load(to).unwrap_or(0));
        after.workloads < imbalance.workloads
            || (after < *imbalance && difference >= MIN_DIFFERENCE)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Whether a ready pod of a ReplicaSet is movable with these changes.
    fn is_movable_with(changes: Value) -> bool {
        let owner = json!({"apiVersion": "apps/v1", "kind": changes["owner"].as_str().unwrap_or("ReplicaSet"),
            "name": "r", "uid": "r", "controller": true});
        let pod = json!({
            "metadata": {"name": "p", "ownerReferences": [owner], "annotations": changes["annotations"]},
            "spec": {"containers": [], "volumes": changes["volumes"], "restartPolicy": changes["restartPolicy"],
                "schedulerName": changes["schedulerName"]},
            "status": {"conditions": [{"type": "Ready", "status": changes["ready"].as_str().unwrap_or("True")}]},
        });
        is_movable(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn pods_with_local_data_or_an_annotation_stay() {
        let safe = |value: &str| json!({ANNOTATION_SAFE_TO_EVICT: value});
        let scratch = json!([{"name": "v", "emptyDir": {}}]);
        let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        assert!(is_movable_with(json!({})));
        assert!(is_movable_with(
            json!({"volumes": [{"name": "v", "emptyDir": {"medium": "Memory"}}]})
        ));
        assert!(is_movable_with(json!({"volumes": scratch, "annotations": safe("true")})));
        for changes in [
            json!({"volumes": scratch}),
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/x"}}]}),
            json!({"volumes": claim}),
            json!({"volumes": claim, "annotations": safe("true")}),
            json!({"annotations": safe("false")}),
            json!({"owner": "DaemonSet"}),
            json!({"restartPolicy": "Never"}),
            json!({"ready": "False"}),
            json!({"schedulerName": "other"}),
        ] {
            assert!(!is_movable_with(changes.clone()), "{changes}");
        }
    }
}
