//! Keeps the services of a stack that share volumes on one node, as they are under Compose. A task
//! that has no volumes of its own yet goes where its [`VolumeGroup`] is.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject};
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK};
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack_volumes::VolumeGroup;
use pontoon_model::volumes::{claim_names, only_node, volume_name};
use pontoon_scheduler::ClusterSnapshot;

use super::claim::selected_node;
use super::name_of;
use super::named::names_on;
use crate::failover;
use crate::placement::NodeConstraints;
use crate::task_history::workload_of;

/// Where a task's group lets it start.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GroupPlace {
    /// On one of the nodes that have this volume.
    Beside { volume: String, nodes: Vec<String> },
    /// The group has no node yet, and its first task decides.
    New {
        name: String,
        /// The nodes that suit all services; empty if they have no constraints.
        nodes: Vec<String>,
    },
}

/// What ties a volume to a node, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tie {
    Empty,
    Data,
    Task,
}

/// The strongest tie of each volume, by node.
type Ties<'c> = BTreeMap<&'c str, BTreeMap<String, Tie>>;

/// `None` if the task has no group, or cannot join it. The `snapshot` knows the tasks whose
/// bindings are not written yet.
pub(super) fn place_of(cache: &Cache, snapshot: &ClusterSnapshot, pod: &Pod) -> Option<GroupPlace> {
    let (_, workload) = workload_of(pod, cache)?;
    let service = service_of(cache, workload);
    let group = VolumeGroup::of(&service.meta().annotations)?;
    let namespace = pod.metadata.namespace.as_deref()?;
    if claim_names(pod).any(|claim| node_of_claim(cache, namespace, &claim).is_some()) {
        return None;
    }

    let constraints = NodeConstraints::of_pod(pod);
    let is_allowed = |node: &Node| constraints.as_ref().is_none_or(|rules| rules.accept(node));
    let mut ties = ties_of_volumes(cache, namespace, &group);
    if !failover::waits_for_node(service) {
        ties.clear();
    }
    add_ties_of_tasks(cache, snapshot, pod, service, &group, &mut ties);
    ties.retain(|node, _| cache.node(node).is_none_or(|node| is_allowed(node)));

    let replicas = service.get::<Deployment>().and_then(|deployment| deployment.spec.replicas);
    let replicas = usize::try_from(replicas.unwrap_or(1)).unwrap_or_default();
    if replicas > 1 && !group.all_replicas {
        return if ties.len() < replicas { None } else { beside(&ties) };
    }

    let own = names_on(cache, pod, "");
    let strongest = ties.values().map(|volumes| strength(volumes, &own)).max();
    ties.retain(|_, volumes| Some(strength(volumes, &own)) == strongest);
    beside(&ties).or_else(|| new_place(cache, &group))
}

/// The CronJob of a scheduled Job, or else the workload itself.
pub(super) fn service_of<'c>(cache: &'c Cache, workload: &'c CachedObject) -> &'c CachedObject {
    let schedule = workload.controller().and_then(|uid| cache.by_uid(uid));
    schedule.map_or(workload, |(_, cron_job)| cron_job)
}

/// The task's own volumes count before the others of its group.
fn strength(volumes: &BTreeMap<String, Tie>, own: &[String]) -> (Option<Tie>, usize, Option<Tie>) {
    let of_own = own.iter().filter_map(|name| volumes.get(name).copied());
    (of_own.clone().max(), of_own.count(), volumes.values().copied().max())
}

fn beside(ties: &Ties<'_>) -> Option<GroupPlace> {
    let volume = ties.values().next()?.keys().next()?.clone();
    Some(GroupPlace::Beside { volume, nodes: ties.keys().copied().map(str::to_owned).collect() })
}

/// `None` if the services' constraints keep them apart.
fn new_place(cache: &Cache, group: &VolumeGroup) -> Option<GroupPlace> {
    let name = group.volumes.first().or(group.claims.first())?.clone();
    if group.constraints.is_empty() {
        return Some(GroupPlace::New { name, nodes: Vec::new() });
    }

    let nodes = nodes_meeting(cache, &Vec::from_iter(group.constraints.clone()));
    (!nodes.is_empty()).then(|| GroupPlace::New { name, nodes: Vec::from_iter(nodes) })
}

/// The nodes that meet these placement constraints.
#[must_use]
pub fn nodes_meeting(cache: &Cache, constraints: &[String]) -> BTreeSet<String> {
    let constraints = NodeConstraints::of_texts(constraints);
    let nodes = cache.list::<Node>(None);
    let nodes = nodes.filter(|node| constraints.as_ref().is_none_or(|rules| rules.accept(node)));
    nodes.filter_map(|node| node.metadata.name.clone()).collect()
}

/// The node that has the volume of a claim or is making it, if no other node can use the volume.
#[must_use]
pub fn node_of_claim<'c>(cache: &'c Cache, namespace: &str, name: &str) -> Option<&'c str> {
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), name)?;
    match volume_name(claim) {
        Some(volume) => only_node(cache.get::<PersistentVolume>(None, volume)?),
        None => selected_node(claim),
    }
}

fn ties_of_volumes<'c>(cache: &'c Cache, namespace: &str, group: &VolumeGroup) -> Ties<'c> {
    let mut ties = Ties::new();
    for name in &group.volumes {
        for record in cache.related::<PersistentVolume>(&Relation::RecordOf(name.clone())) {
            let tie = if VolumeUse::of(record).bytes == Some(0) { Tie::Empty } else { Tie::Data };
            // An empty volume is not worth a wait.
            let node = only_node(record).filter(|node| tie == Tie::Data || is_in_use(cache, node));
            if let Some(node) = node {
                ties.entry(node).or_default().insert(name.clone(), tie);
            }
        }
    }

    for name in &group.claims {
        if let Some(node) = node_of_claim(cache, namespace, name) {
            ties.entry(node).or_default().insert(name.clone(), Tie::Data);
        }
    }
    ties
}

/// Adds the volumes of the stack's other tasks. A new volume has no record yet.
fn add_ties_of_tasks<'c>(
    cache: &'c Cache,
    snapshot: &'c ClusterSnapshot,
    pod: &Pod,
    service: &CachedObject,
    group: &VolumeGroup,
    ties: &mut Ties<'c>,
) {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let Some(stack) = service.meta().labels.get(LABEL_DOCKER_STACK) else { return };
    let peers = Relation::InStack(namespace.to_owned(), stack.clone());

    for (key, _) in cache.related_entries(&peers) {
        let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), key.name.clone())]);
        let tasks = cache.pods_labelled(namespace, &labels);
        for task in tasks.filter(|task| task.metadata.uid != pod.metadata.uid) {
            let chosen = || snapshot.node_of(namespace, &name_of(&task.metadata).1);
            let node = task.node_name().or_else(chosen).filter(|node| is_in_use(cache, node));
            let Some(node) = node.and_then(|node| cache.node(node)?.metadata.name.as_deref())
            else {
                continue;
            };

            let tie = if task.is_finished() { Tie::Empty } else { Tie::Task };
            let names = names_on(cache, task, node).into_iter();
            for name in names.filter(|name| group.volumes.contains(name)) {
                let known = ties.entry(node).or_default().entry(name).or_insert(tie);
                *known = tie.max(*known);
            }
        }
    }
}

/// Whether a node is in the cluster, and neither lost nor drained.
fn is_in_use(cache: &Cache, node: &str) -> bool {
    cache.node(node).is_some_and(|node| failover::no_execute_taints(node).next().is_none())
}
