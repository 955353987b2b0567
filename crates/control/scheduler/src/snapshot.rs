//! The scheduler's view of the cluster: nodes and the resources that their pods request.

mod nominations;
pub(crate) mod platforms;
mod preemption;
mod rebalancing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;

use crate::fnv::FnvMap;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::pod_term::{Namespaces, PodTerm};
use crate::requirement::Labels;
use crate::volume_needs::VolumeNeeds;
use crate::volume_use::VolumeUse;

pub use preemption::{Preemption, Victim, preempt};
pub use rebalancing::{Move, is_movable, rebalance};

/// Whether a pod is added to the counts of a snapshot, or removed from them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CountChange {
    Add,
    Remove,
}

/// Numbers of pods by node index.
pub(crate) type PodCounts = FnvMap<usize, u32>;

/// A pod that is bound to a node, or assumed to be.
#[derive(Clone, Debug)]
pub(crate) struct PlacedPod {
    pub(crate) uid: String,
    pub(crate) node: usize,
    pub(crate) info: Arc<PodInfo>,
    /// When the pod started; `None` if it has not.
    started: Option<Time>,
    /// Placed by [`crate::schedule`], but the binding has not been observed yet.
    is_assumed: bool,
}

/// The numbers of pods of one workload, which the scheduler spreads over the nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workload {
    pub(crate) pods_by_node: PodCounts,
    pub(crate) total: usize,
}

/// The numbers of pods in one namespace with the same labels: a selector matches all of them or
/// none.
#[derive(Clone, Debug, Default)]
pub(crate) struct LabelCounts {
    /// The pods, terminating ones included.
    pub(crate) all: PodCounts,
    /// The pods that are not terminating.
    pub(crate) active: PodCounts,
}

/// All nodes and placed pods, updated one object at a time.
///
/// Counts refer to nodes by index. A node keeps its index as long as the node or a pod on it
/// exists. Pods are counted on their node even before the node itself is added.
#[derive(Clone, Debug, Default)]
pub struct ClusterSnapshot {
    pub(crate) nodes: Vec<NodeInfo>,
    /// The indexes of the nodes by name.
    indexes: FnvMap<String, usize>,
    /// The indexes of `nodes` that are not in use.
    free_indexes: Vec<usize>,
    /// The number of pods on each of `nodes`.
    pod_counts: Vec<usize>,
    /// The indexes of the nodes that exist, ascending.
    pub(crate) present_nodes: Vec<usize>,
    /// The indexes of those that list images which they cannot run.
    with_foreign_images: BTreeSet<usize>,
    /// The placed pods by namespace and name.
    pods: FnvMap<(String, String), PlacedPod>,
    /// The workloads by namespace and [`PodInfo::workload`].
    pub(crate) workloads: FnvMap<(String, String), Workload>,
    /// The numbers of placed pods by namespace and labels.
    pub(crate) by_labels: FnvMap<(String, Labels), LabelCounts>,
    /// The required anti-affinity terms of placed pods, and the numbers of these pods.
    pub(crate) anti_affinity_terms: FnvMap<PodTerm, PodCounts>,
    pub(crate) namespaces: Namespaces,
    volume_use: VolumeUse,
    /// What the volumes of pending pods need, by the pods' uids.
    volume_needs: FnvMap<String, VolumeNeeds>,
    /// The nodes on which the tasks of Docker's services have failed too often, by the namespace
    /// and name of the service.
    failing_nodes: FnvMap<(String, String), Vec<String>>,
    /// The names of the tasks that an update replaces, by the namespace and name of their service.
    outgoing_tasks: FnvMap<(String, String), Vec<String>>,
    /// The nodes that take a pending pod despite their pressure, by the pod's uid.
    pressure_exemptions: FnvMap<String, BTreeSet<String>>,
    /// The pending pods for which others were evicted, counted on their nodes.
    nominations: BTreeMap<(String, String), PlacedPod>,
    /// The requirements of the pod that was updated last. A new leader reads the pods of a workload
    /// in a row, and they share theirs.
    last_info: Option<Arc<PodInfo>>,
    /// Where the next search that compares only a sample of the nodes starts.
    pub(crate) search_start: usize,
}

impl ClusterSnapshot {
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of existing nodes.
    pub fn node_count(&self) -> usize {
        self.present_nodes.len()
    }

    /// The number of bound and assumed pods.
    pub fn pod_count(&self) -> usize {
        self.pods.len()
    }

    /// A node by name.
    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.indexes.get(name).map(|i| &self.nodes[*i]).filter(|n| n.present)
    }

    /// The node that a pod is bound or assumed to be bound to.
    pub fn node_of(&self, namespace: &str, name: &str) -> Option<&str> {
        let placed = self.pods.get(&(namespace.to_owned(), name.to_owned()))?;
        Some(&self.nodes[placed.node].name)
    }

    /// Adds or updates a node.
    pub fn upsert_node(&mut self, node: &Node) {
        let Some(name) = node.metadata.name.as_deref() else { return };
        let index = self.index_of(name);
        self.nodes[index].refresh(node);
        match self.nodes[index].foreign_images.is_empty() {
            true => self.with_foreign_images.remove(&index),
            false => self.with_foreign_images.insert(index),
        };
        if let Err(position) = self.present_nodes.binary_search(&index) {
            self.present_nodes.insert(position, index);
        }
    }

    /// Whether this state of a node differs from the known one in anything that matters for the
    /// scheduler. Most updates of nodes are only heartbeats.
    pub fn is_changed_by(&self, node: &Node) -> bool {
        let known = node.metadata.name.as_deref().and_then(|name| self.node(name));
        known.is_none_or(|known| {
            let mut updated = known.clone();
            updated.refresh(node);
            updated != *known
        })
    }

    /// Removes a node. Its pods are counted until they are removed, too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(index) = self.indexes.get(name).copied() else { return };
        self.nodes[index].present = false;
        self.with_foreign_images.remove(&index);
        if let Ok(position) = self.present_nodes.binary_search(&index) {
            self.present_nodes.remove(position);
        }
        self.free_index_if_unused(index);
    }

    /// Adds or updates a namespace, whose labels affinity terms may select.
    pub fn upsert_namespace(&mut self, namespace: &Namespace) {
        let Some(name) = namespace.metadata.name.clone() else { return };
        let labels = namespace.metadata.labels.clone().unwrap_or_default();
        self.namespaces.insert(name, labels);
    }

    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    /// Adds or updates a volume, which may take storage of its node.
    pub fn upsert_volume(&mut self, volume: &PersistentVolume) {
        self.volume_use.upsert(volume);
    }

    pub fn remove_volume(&mut self, name: &str) {
        self.volume_use.remove(name);
    }

    /// Sets what the volumes of the next pods need, by the pods' uids. Pods without volumes have no
    /// entry.
    pub fn set_volume_needs(&mut self, needs: FnvMap<String, VolumeNeeds>) {
        self.volume_needs = needs;
    }

    /// Sets where the CSI drivers of the next pods run.
    pub fn set_drivers(&mut self, nodes: crate::NodeDrivers) {
        self.volume_use.drivers.nodes = nodes;
    }

    /// Sets on which nodes the tasks of Docker's services have failed too often, by the namespace
    /// and name of the service. Pods of such a service get another node if there is one.
    pub fn set_failing_nodes(&mut self, nodes: FnvMap<(String, String), Vec<String>>) {
        self.failing_nodes = nodes;
    }

    /// The indexes of the nodes on which tasks of the pod's Docker service have failed too often.
    pub(crate) fn failing_nodes_of(&self, pod: &PodInfo) -> Vec<usize> {
        let service =
            pod.labels.get(LABEL_DOCKER_SERVICE).filter(|_| !self.failing_nodes.is_empty());
        let key = service.map(|service| (pod.namespace.clone(), service.clone()));
        let nodes = key.and_then(|key| self.failing_nodes.get(&key)).into_iter().flatten();
        self.present_indexes(&nodes.map(String::as_str).collect::<Vec<_>>())
    }

    /// Sets the names of the tasks that the next pods will replace, by the namespace and name of
    /// their service. These tasks only break ties in the spread.
    pub fn set_outgoing_tasks(&mut self, tasks: FnvMap<(String, String), Vec<String>>) {
        self.outgoing_tasks = tasks;
    }

    /// How many of the pods in [`Self::workload`] are such tasks.
    pub(crate) fn outgoing_tasks_of(&self, pod: &PodInfo) -> PodCounts {
        let key = |name: &String| (pod.namespace.clone(), name.clone());
        let service = pod.labels.get(LABEL_DOCKER_SERVICE).map(key);
        let names = service.and_then(|service| self.outgoing_tasks.get(&service));
        let tasks = names.into_iter().flatten().filter_map(|name| self.pods.get(&key(name)));

        let mut counts = PodCounts::default();
        for task in tasks.filter(|task| !task.info.terminating) {
            adjust(&mut counts, task.node, CountChange::Add);
        }
        counts
    }

    /// Sets which nodes take the next pods despite pressure, by the pods' uids. The pods still
    /// get another node if there is one.
    pub fn set_pressure_exemptions(&mut self, nodes: FnvMap<String, BTreeSet<String>>) {
        self.pressure_exemptions = nodes;
    }

    /// Whether the node has fewer tasks of the pod's Docker service than it may have.
    pub(crate) fn may_have_another_task(&self, pod: &PodInfo, index: usize) -> bool {
        let limit = pod.task_rules.as_ref().and_then(|rules| rules.max_per_node);
        limit.is_none_or(|limit| {
            let tasks = self.workload(pod).and_then(|workload| workload.pods_by_node.get(&index));
            tasks.is_none_or(|tasks| u64::from(*tasks) < limit)
        })
    }

    /// The requirements of a pending pod.
    pub(crate) fn requirements(&self, pod: &Pod) -> PodInfo {
        let needs = pod.metadata.uid.as_ref().and_then(|uid| self.volume_needs.get(uid));
        let exemptions =
            pod.metadata.uid.as_ref().and_then(|uid| self.pressure_exemptions.get(uid));
        let info = PodInfo {
            volumes: needs.cloned().map(Box::new),
            pressure_exemptions: exemptions.cloned().unwrap_or_default(),
            ..PodInfo::of(pod)
        };
        PodInfo { foreign_nodes: self.foreign_nodes(pod, &info), ..info }
    }

    /// Why a node cannot provide the pod's volumes now.
    pub(crate) fn volume_conflict(&self, pod: &PodInfo, index: usize) -> Option<&'static str> {
        self.volume_use.conflict(pod, &self.nodes[index], index)
    }

    /// Adds or updates a pod. Pending and finished pods are not counted, except for pending ones
    /// that are assumed to be bound.
    pub fn upsert_pod(&mut self, pod: &Pod) {
        let (Some(namespace), Some(name)) = (&pod.metadata.namespace, &pod.metadata.name) else {
            return;
        };
        let key = (namespace.clone(), name.clone());
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        match pod.node_name() {
            Some(node) if !pod.is_finished() => {
                let mut info = PodInfo::of(pod);
                // The index of the node, below, replaces its name.
                info.node_name = None;
                let same = self.last_info.take().filter(|last| **last == info);
                let (node, info) = (self.index_of(node), same.unwrap_or_else(|| Arc::new(info)));
                self.last_info = Some(Arc::clone(&info));
                let started = pod.status.as_ref().and_then(|s| s.start_time.clone());
                self.place(key, PlacedPod { uid, node, info, started, is_assumed: false });
            }
            _ => {
                // An update from before the binding must not undo the assumption.
                let is_assumed = self.pods.get(&key).is_some_and(|p| p.is_assumed && p.uid == uid);
                if pod.is_finished() || !is_assumed {
                    self.remove_pod(namespace, name);
                }
            }
        }
    }

    /// Removes a pod that was deleted or could not be bound.
    pub fn remove_pod(&mut self, namespace: &str, name: &str) {
        if let Some(placed) = self.pods.remove(&(namespace.to_owned(), name.to_owned())) {
            self.uncount(&placed);
        }
    }

    /// Counts a pod on the node that was chosen for it, before it is bound.
    pub(crate) fn assume(
        &mut self,
        key: (String, String),
        uid: String,
        node: usize,
        info: &Arc<PodInfo>,
    ) {
        let (info, started) = (Arc::clone(info), None);
        self.place(key, PlacedPod { uid, node, info, started, is_assumed: true });
    }

    /// The name of the node of a pod that is placed already; `None` if it is not, or if a deleted
    /// pod with the same name is.
    pub(crate) fn placed_on(&self, key: &(String, String), uid: &str) -> Option<&str> {
        let placed = self.pods.get(key).filter(|p| p.uid == uid)?;
        Some(&self.nodes[placed.node].name)
    }

    /// The workload of a pod with these requirements; `None` if none of its pods is placed.
    pub(crate) fn workload(&self, info: &PodInfo) -> Option<&Workload> {
        self.workloads.get(&(info.namespace.clone(), info.workload.clone()))
    }

    /// The indexes of the named nodes that are present.
    pub(crate) fn present_indexes(&self, names: &[&str]) -> Vec<usize> {
        let indexes = names.iter().filter_map(|name| self.indexes.get(*name).copied());
        indexes.filter(|index| self.nodes[*index].present).collect()
    }

    /// The index of a node. A new one gets an index.
    fn index_of(&mut self, name: &str) -> usize {
        if let Some(index) = self.indexes.get(name) {
            return *index;
        }
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.nodes.push(NodeInfo::default());
            self.pod_counts.push(0);
            self.nodes.len() - 1
        });
        self.nodes[index] = NodeInfo::unknown(name);
        self.pod_counts[index] = 0;
        self.indexes.insert(name.to_owned(), index);
        index
    }

    /// Frees the index if neither the node nor a pod on it exists.
    fn free_index_if_unused(&mut self, index: usize) {
        if !self.nodes[index].present && self.pod_counts[index] == 0 {
            self.indexes.remove(&self.nodes[index].name);
            self.free_indexes.push(index);
        }
    }

    /// Adds a placed pod, or replaces its earlier state.
    fn place(&mut self, key: (String, String), placed: PlacedPod) {
        // Most updates change nothing that is counted: the binding of an assumed pod, or its start.
        if let Some(earlier) = self.pods.get_mut(&key)
            && earlier.node == placed.node
            && earlier.info == placed.info
        {
            // Other pods may share the earlier requirements.
            *earlier = PlacedPod { info: Arc::clone(&earlier.info), ..placed };
            return;
        }
        // The earlier state is removed afterwards, so that the index of its node, which may be the
        // same, is not freed in between.
        self.count(&placed, CountChange::Add);
        if let Some(earlier) = self.pods.insert(key, placed) {
            self.uncount(&earlier);
        }
    }

    fn uncount(&mut self, placed: &PlacedPod) {
        self.count(placed, CountChange::Remove);
        self.free_index_if_unused(placed.node);
    }

    /// Adds a pod to all counts, or removes it from them.
    fn count(&mut self, placed: &PlacedPod, change: CountChange) {
        let (index, info) = (placed.node, placed.info.as_ref());
        let node = &mut self.nodes[index];
        match change {
            CountChange::Add => {
                self.pod_counts[index] += 1;
                node.add_pod(&info.requests, &info.host_ports);
            }
            CountChange::Remove => {
                self.pod_counts[index] -= 1;
                node.remove_pod(&info.requests, &info.host_ports);
            }
        }
        let pods = self.by_labels.entry((info.namespace.clone(), info.labels.clone())).or_default();
        adjust(&mut pods.all, index, change);
        if !info.terminating {
            adjust(&mut pods.active, index, change);
            let workload = self.workloads.entry((info.namespace.clone(), info.workload.clone()));
            let workload = workload.or_default();
            adjust(&mut workload.pods_by_node, index, change);
            match change {
                CountChange::Add => workload.total += 1,
                CountChange::Remove => workload.total -= 1,
            }
            if workload.total == 0 {
                self.workloads.remove(&(info.namespace.clone(), info.workload.clone()));
            }
        }
        for term in &info.anti_affinity {
            let counts = self.anti_affinity_terms.entry(term.clone()).or_default();
            adjust(counts, index, change);
            if counts.is_empty() {
                self.anti_affinity_terms.remove(term);
            }
        }
        self.volume_use.count(info, &self.nodes[index], index, change);
        self.remove_unused_labels(info);
    }

    fn remove_unused_labels(&mut self, info: &PodInfo) {
        let key = (info.namespace.clone(), info.labels.clone());
        if self.by_labels.get(&key).is_some_and(|l| l.all.is_empty()) {
            self.by_labels.remove(&key);
        }
    }
}

/// Increments or decrements a count, and removes it at 0.
pub(crate) fn adjust(counts: &mut PodCounts, index: usize, change: CountChange) {
    if change == CountChange::Add {
        *counts.entry(index).or_default() += 1;
    } else if let Some(count) = counts.get_mut(&index) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&index);
        }
    }
}
