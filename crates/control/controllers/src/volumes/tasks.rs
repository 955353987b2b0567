//! The node of a task with a named volume. Swarm starts the next task of a slot anywhere, with an
//! empty volume. Here it starts where the volume is, unless someone has decided otherwise.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject};
use pontoon_model::docker;
use pontoon_model::docker_volumes::{VolumeUse, has_run, may_leave, recorded_name, slot_of};
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, ANNOTATION_DOCKER_LABELS, LABEL_UNNAMED_VOLUME,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::task_record::{TaskEnd, TaskRecord};
use pontoon_model::volumes::{claim_names, hold, only_node};
use pontoon_scheduler::ClusterSnapshot;

use super::annotation;
use super::groups::{self, GroupPlace};
use super::named::{names_on, records_volumes};
use crate::placement::NodeConstraints;
use crate::task_history::workload_of;
use crate::{failover, slots};

/// Where the named volumes of a new task let it start.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TaskNodes {
    /// For each volume that the task must have, its name and the nodes that have one.
    pub required: Vec<(String, Vec<String>)>,
    /// The nodes on which a volume of the task is being moved or restored.
    pub held: Vec<String>,
    /// The fields of [`GroupPlace::New`].
    pub new_group: Option<(String, Vec<String>)>,
}

/// The record of a volume that a task would have on the volume's node.
struct Candidate<'c> {
    name: &'c str,
    node: &'c str,
    is_held: bool,
    /// Whether its data has yet to come back after the restore of the cluster.
    is_awaited: bool,
    is_empty: bool,
    /// Whether a stack has named it, for this slot alone.
    is_unnamed: bool,
    /// Whether its name depends on its node, so that each node is meant to have its own.
    is_per_node: bool,
    /// When the last task of the slot that had this volume was created.
    used_at: Option<i64>,
}

pub(super) fn nodes_of_task(cache: &Cache, snapshot: &ClusterSnapshot, pod: &Pod) -> TaskNodes {
    let has_volume = docker::local_volume(&pod.metadata).is_some();
    if !has_volume && claim_names(pod).next().is_none() {
        return TaskNodes::default();
    }

    let candidates = if has_volume { candidates(cache, pod) } else { Vec::new() };
    let held = candidates.iter().filter(|one| one.is_held).map(|one| one.node.to_owned());
    let mut nodes = TaskNodes { held: held.collect(), ..TaskNodes::default() };
    let (own, found) = match volumes_of_slot(cache, pod, &candidates) {
        Some(SlotVolumes::Own(own)) => (own, None),
        Some(SlotVolumes::Found(found)) => (Vec::new(), Some(found)),
        None => (Vec::new(), None),
    };
    if !own.is_empty() {
        return TaskNodes { required: own, ..nodes };
    }

    let awaited = until_restored(&candidates);
    match (groups::place_of(cache, snapshot, pod).filter(|_| awaited.is_empty()), found) {
        (Some(GroupPlace::Beside { volume, nodes: all }), _) => {
            nodes.required = vec![(volume, all)]
        }
        (_, Some(found)) => nodes.required = vec![found],
        (Some(GroupPlace::New { name, nodes: all }), None) => nodes.new_group = Some((name, all)),
        (None, None) => nodes.required = awaited,
    }
    nodes
}

/// Volumes as in [`TaskNodes::required`].
enum SlotVolumes {
    /// Those that the slot has had, and must keep.
    Own(Vec<(String, Vec<String>)>),
    /// The data that the only task of a service or job finds by its name.
    Found((String, Vec<String>)),
}

/// What decides whether a task waits for the node of a volume.
struct Rules<'c> {
    cache: &'c Cache,
    workload: &'c CachedObject,
    /// The service's labels in Docker.
    labels: BTreeMap<String, String>,
    constraints: Option<NodeConstraints>,
}

impl<'c> Rules<'c> {
    fn of(cache: &'c Cache, pod: &Pod, workload: &'c CachedObject) -> Self {
        let service = groups::service_of(cache, workload);
        let annotations = Some(&service.meta().annotations);
        Self {
            cache,
            workload: service,
            labels: docker::annotation(annotations, ANNOTATION_DOCKER_LABELS).unwrap_or_default(),
            constraints: NodeConstraints::of_pod(pod),
        }
    }

    /// Whether the task's constraints allow a node. A removed node may join again.
    fn allow(&self, node: &str) -> bool {
        let both = self.constraints.as_ref().zip(self.cache.node(node));
        both.is_none_or(|(constraints, node)| constraints.accept(node))
    }

    fn stay_with(&self, volume: &str, node: &str) -> bool {
        let needs_consent = !may_leave(&self.labels, &format!("{volume}@{node}"));
        failover::waits_for_node(self.workload) && (self.allow(node) || needs_consent)
    }

    /// An empty volume counts, too: a program may write its first file as it stops.
    fn keep(&self, volume: &Candidate<'_>) -> bool {
        let is_open = || self.allow(volume.node) && !failover::is_drained(self.cache, volume.node);
        self.stay_with(volume.name, volume.node) && (!volume.is_per_node || is_open())
    }
}

fn volumes_of_slot(cache: &Cache, pod: &Pod, candidates: &[Candidate<'_>]) -> Option<SlotVolumes> {
    let first_volume = docker::local_volume(&pod.metadata)?;
    let (_, workload) = workload_of(pod, cache)?;
    let rules = Rules::of(cache, pod, workload);

    // A task that was stopped for a move or restore waits for its end in any case.
    let binds = |volume: &&Candidate<'_>| volume.is_held || rules.keep(volume);
    let require = |volume: &Candidate<'_>| (volume.name.to_owned(), vec![volume.node.to_owned()]);
    let found = || {
        let attracts =
            |volume: &&Candidate<'_>| volume.is_held || (rules.allow(volume.node) && binds(volume));
        let found = with_most_data(candidates.iter().filter(attracts));
        found.filter(|_| has_one_task(workload)).map(SlotVolumes::Found)
    };
    let Some(slot) = slots::of_pod(pod) else {
        return found().filter(|_| workload.get::<Job>().is_some());
    };

    let last = last_node(cache, workload, slot);
    let is_unrecorded = |node: &&str| cache.node(node).is_some() && !records_volumes(cache, node);
    let own = of_slot(candidates);
    let on_last: Vec<_> = candidates.iter().filter(|one| Some(one.node) == last).collect();
    let required: Vec<_> = if let Some(node) = last.filter(is_unrecorded) {
        rules
            .stay_with(&first_volume, node)
            .then(|| (first_volume, vec![node.to_owned()]))
            .into_iter()
            .collect()
    } else if !own.is_empty() {
        own.into_iter().filter(binds).map(require).collect()
    } else if !on_last.is_empty() {
        on_last.into_iter().filter(binds).map(require).collect()
    } else if let Some(unnamed) = candidates.iter().filter(binds).find(|volume| volume.is_unnamed) {
        vec![require(unnamed)]
    } else {
        return found();
    };
    Some(SlotVolumes::Own(required))
}

/// While a volume awaits its data, a task must make no new one of that name: it would start empty,
/// and take the place of the data.
fn until_restored(candidates: &[Candidate<'_>]) -> Vec<(String, Vec<String>)> {
    let with_nodes = |awaited: &Candidate<'_>| {
        let namesakes = candidates.iter().filter(|one| one.name == awaited.name);
        (awaited.name.to_owned(), namesakes.map(|one| one.node.to_owned()).collect())
    };
    candidates.iter().filter(|one| one.is_awaited).map(with_nodes).collect()
}

fn candidates<'c>(cache: &'c Cache, pod: &Pod) -> Vec<Candidate<'c>> {
    let slot = slot_of(pod);
    // Only the slot finds the volumes whose names depend on their node.
    let names = names_on(cache, pod, "");
    let by_name = names.iter().cloned().map(Relation::RecordOf);
    let relations: Vec<Relation> = by_name.chain(slot.clone().map(Relation::UsedInSlot)).collect();
    let records = relations.iter().flat_map(|one| cache.related::<PersistentVolume>(one));
    let records: BTreeMap<_, _> =
        records.map(|record| (&record.metadata.name, &**record)).collect();

    let candidate = |record: &'c PersistentVolume| {
        let (name, node) = (recorded_name(record)?, only_node(record)?);
        let used = VolumeUse::of(record);
        names_on(cache, pod, node).iter().any(|mounted| mounted == name).then(|| Candidate {
            name,
            node,
            is_held: hold(record).is_some(),
            is_awaited: annotation(&record.metadata, ANNOTATION_AWAITS_RESTORE).is_some(),
            is_empty: used.bytes == Some(0),
            is_unnamed: used.labels.contains_key(LABEL_UNNAMED_VOLUME),
            is_per_node: !names.iter().any(|fixed| fixed == name),
            used_at: slot.as_ref().and_then(|slot| used.slots.get(slot).copied()),
        })
    };
    records.into_values().filter_map(candidate).collect()
}

/// The volumes that the last task of the slot has had.
fn of_slot<'a, 'c>(candidates: &'a [Candidate<'c>]) -> Vec<&'a Candidate<'c>> {
    let last = candidates.iter().filter_map(|one| one.used_at).max();
    let of_last = candidates.iter().filter(|one| last.is_some() && one.used_at == last);
    let by_name: BTreeMap<_, _> = of_last.map(|one| (one.name, one)).collect();
    by_name.into_values().collect()
}

/// The nodes that have data in the most of a task's volumes, and the name of one such volume.
fn with_most_data<'a, 'c: 'a>(
    candidates: impl Iterator<Item = &'a Candidate<'c>>,
) -> Option<(String, Vec<String>)> {
    let mut by_node: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for one in candidates.filter(|one| !one.is_empty) {
        by_node.entry(one.node).or_default().push(one.name);
    }

    let most = by_node.values().map(Vec::len).max()?;
    by_node.retain(|_, names| names.len() == most);
    let name = *by_node.values().next()?.first()?;
    Some((name.to_owned(), by_node.into_keys().map(str::to_owned).collect()))
}

fn has_one_task(workload: &CachedObject) -> bool {
    let replicas = workload.get::<Deployment>().map(|deployment| deployment.spec.replicas);
    let at_once = || Some(workload.get::<Job>()?.spec.as_ref()?.parallelism);
    replicas.or_else(at_once).is_some_and(|count| count.unwrap_or(1) == 1)
}

/// The node of the slot's last task. It decides only where no record names the slot: data from
/// before protocol version 8 has no records until its node reports, and the slot may not have run
/// since.
fn last_node<'c>(cache: &'c Cache, workload: &'c CachedObject, slot: u32) -> Option<&'c str> {
    let uid = &workload.meta().uid;
    let sets = cache.controlled::<ReplicaSet>(uid).filter_map(|set| set.metadata.uid.as_deref());
    let pods = sets.flat_map(|set| cache.controlled::<Pod>(set));
    let pods = pods.filter(|other| slots::of_pod(other) == Some(slot) && has_run(other));
    let present = pods.map(|other| {
        (other.metadata.creation_timestamp.as_ref().map(|time| time.0), true, other.node_name())
    });

    let records = cache.controlled::<TaskRecord>(uid).map(|record| &record.spec);
    let records = records.filter(|task| {
        task.slot == Some(slot) && task.node_name.is_some() && task.end != TaskEnd::Rejected
    });
    let past = records.map(|task| (task.created_at, false, task.node_name.as_deref()));
    present.chain(past).max()?.2
}

#[cfg(test)]
mod tests;
