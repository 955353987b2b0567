//! The scheduling algorithm. Pods with equal requirements form a class, for which the nodes are
//! filtered and scored once.
//!
//! Usually the candidates of a class are in one heap, sorted by cost
//! ([`NodeSearch::cheapest_feasible`]). Pods with affinity to others or spread constraints change
//! the cost of many nodes. For them the nodes are grouped by topology domains, with a heap for each
//! group ([`NodeSearch::cheapest_by_domains`]).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::class::{SelectedLabels, classify};
use crate::explanation::Explanation;
use crate::filter::{self, Rejection};
use crate::fnv::{FnvMap, hash_of};
use crate::image_locality::FailoverImages;
use crate::no_room::NoRoom;
use crate::pod_info::PodInfo;
use crate::score;
use crate::snapshot::{ClusterSnapshot, PodCounts};
use crate::task_refusal;
use crate::task_spread::TaskSpread;
use crate::topology::Topology;

/// A search compares at least this number of feasible nodes, if there are as many.
const MIN_SAMPLE: usize = 100;

/// The result for one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub outcome: SchedulingOutcome,
}

/// The node of a pod, or why it is unschedulable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchedulingOutcome {
    /// The name of the node to bind the pod to.
    Node(String),
    Unschedulable(Arc<Explanation>),
}

/// Schedules pods by priority, and pods of equal priority in the order of the list. Each placement
/// is assumed in the snapshot: call [`ClusterSnapshot::remove_pod`] if the binding fails. The
/// results are in the order of the list, and depend only on the arguments; the seed breaks ties.
pub fn schedule(snapshot: &mut ClusterSnapshot, pods: &[Arc<Pod>], seed: u64) -> Vec<Placement> {
    let mut infos: Vec<Arc<PodInfo>> = Vec::with_capacity(pods.len());
    for pod in pods {
        // The pods of a workload usually follow each other, and then share their requirements.
        let info = snapshot.requirements(pod);
        let same = infos.last().filter(|previous| ***previous == info).cloned();
        infos.push(same.unwrap_or_else(|| Arc::new(info)));
    }
    let labels = SelectedLabels::of(snapshot, &infos);
    let mut classes = classify(snapshot, &infos, &labels);
    classes.sort_by_key(|class| Reverse(class.info.priority));
    let mut outcomes: Vec<Option<SchedulingOutcome>> = vec![None; pods.len()];
    for class in &classes {
        let lifted = snapshot.lift_nominations(&class.info, &labels);
        let images = FailoverImages::of(snapshot, &class.info, &pods[class.pods[0]]);
        let mut search = NodeSearch::new(snapshot, &class.info, class.pods.len(), images, seed);
        for pod_index in &class.pods {
            let outcome = search.schedule_next(&pods[*pod_index], &infos[*pod_index]);
            outcomes[*pod_index] = Some(outcome);
        }
        snapshot.restore_nominations(lifted);
    }
    let placements = pods.iter().zip(outcomes);
    placements.filter_map(|(pod, outcome)| Some(placement(pod, outcome?))).collect()
}

fn placement(pod: &Pod, outcome: SchedulingOutcome) -> Placement {
    let (namespace, name) = key(pod);
    Placement { namespace, name, uid: pod.metadata.uid.clone().unwrap_or_default(), outcome }
}

/// The namespace and name of a pod.
fn key(pod: &Pod) -> (String, String) {
    (
        pod.metadata.namespace.clone().unwrap_or_default(),
        pod.metadata.name.clone().unwrap_or_default(),
    )
}

/// Whether the node has room for the pod, and can use its volumes now.
pub(crate) fn has_room(snapshot: &ClusterSnapshot, pod: &PodInfo, node_index: usize) -> bool {
    filter::has_room(pod, &snapshot.nodes[node_index])
        && snapshot.volume_conflict(pod, node_index).is_none()
        && snapshot.may_have_another_task(pod, node_index)
}

/// A node that passed the filters, with its cost for the next pod. Candidates are compared by the
/// fields in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    cost: i64,
    /// A hash of the seed and the node, which chooses between nodes of equal cost.
    tie_breaker: u64,
    node_index: usize,
}

/// Candidates with the cheapest on top.
type CandidateHeap = BinaryHeap<Reverse<Candidate>>;

/// Nodes in the same topology domains, as far as the constraints of a class of pods use them.
struct DomainGroup {
    /// The index of one of the nodes, for which the constraints are checked. The result is the same
    /// for all.
    representative: usize,
    /// The nodes' values of the labels over which a Docker service is spread.
    spread_values: Vec<String>,
    candidates: CandidateHeap,
}

/// The search for nodes for one class of pods. Nodes are referred to by their index in the
/// snapshot.
struct NodeSearch<'a> {
    snapshot: &'a mut ClusterSnapshot,
    /// The requirements of the pods.
    info: &'a Arc<PodInfo>,
    topology: Topology,
    task_spread: TaskSpread,
    /// The nodes on which tasks of the pods' Docker service have failed too often.
    failing_nodes: Vec<usize>,
    /// The tasks of that service which an update replaces.
    outgoing: PodCounts,
    images: FailoverImages,
    seed: u64,
    /// The nodes to filter: all, or those that the pods name.
    nodes: Vec<usize>,
    /// The candidates for pods that are not coupled ([`PodInfo::is_coupled`]).
    candidates: CandidateHeap,
    /// The candidates for coupled pods, by topology domains.
    domain_groups: Vec<DomainGroup>,
    /// The index of the domain group of the last placement; `None` if the pods are not coupled.
    last_domain_group: Option<usize>,
    /// Whether the nodes have been filtered, which happens for the first pod of the class.
    is_started: bool,
    /// Whether all of `nodes` were filtered, and not only a sample.
    has_filtered_all: bool,
    /// Why the class is unschedulable; valid for its remaining pods, too.
    unschedulable: Option<Arc<Explanation>>,
    /// The number of pods in the class.
    class_size: usize,
}

impl<'a> NodeSearch<'a> {
    fn new(
        snapshot: &'a mut ClusterSnapshot,
        info: &'a Arc<PodInfo>,
        class_size: usize,
        images: FailoverImages,
        seed: u64,
    ) -> Self {
        let unschedulable = if info.gated {
            Some(Explanation::Gated)
        } else if snapshot.present_nodes.is_empty() && info.task_rules.is_some() {
            Some(Explanation::NoSuitableNode { is_global: false, refusals: BTreeMap::new() })
        } else if snapshot.present_nodes.is_empty() {
            Some(Explanation::NoNodes)
        } else {
            let problem = info.volumes.as_ref().and_then(|volumes| volumes.problem.clone());
            let nodes = snapshot.present_nodes.len();
            problem.map(|problem| Explanation::Volumes { nodes, problem })
        };
        let nodes = match info.named_nodes() {
            Some(names) => snapshot.present_indexes(&names),
            None => snapshot.present_nodes.clone(),
        };
        Self {
            topology: Topology::of(snapshot, info),
            task_spread: TaskSpread::of(snapshot, info),
            failing_nodes: snapshot.failing_nodes_of(info),
            outgoing: snapshot.outgoing_tasks_of(info),
            images,
            seed: hash_of(&(seed, &info.namespace, &info.workload)),
            nodes,
            candidates: BinaryHeap::new(),
            domain_groups: Vec::new(),
            last_domain_group: None,
            is_started: false,
            has_filtered_all: false,
            unschedulable: unschedulable.map(Arc::new),
            class_size,
            snapshot,
            info,
        }
    }

    /// Finds a node for the next pod of the class, which has these requirements of its own.
    fn schedule_next(&mut self, pod: &Pod, info: &Arc<PodInfo>) -> SchedulingOutcome {
        let key = key(pod);
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        if let Some(node) = self.snapshot.placed_on(&key, &uid) {
            return SchedulingOutcome::Node(node.to_owned());
        }
        if let Some(unschedulable) = &self.unschedulable {
            return SchedulingOutcome::Unschedulable(Arc::clone(unschedulable));
        }
        let node_index = if self.info.is_coupled() {
            self.cheapest_by_domains()
        } else {
            self.cheapest_feasible()
        };
        let Some(node_index) = node_index else {
            let explanation = Arc::new(self.explain());
            self.unschedulable = Some(Arc::clone(&explanation));
            return SchedulingOutcome::Unschedulable(explanation);
        };
        self.snapshot.assume(key, uid, node_index, info);
        let node = &self.snapshot.nodes[node_index];
        self.topology.add_pod(node);
        self.task_spread.add(&self.info.spread_values(node), 1);
        // The node was taken from its heap. It returns with its new cost.
        let candidate = Reverse(self.candidate(node_index));
        match self.last_domain_group {
            Some(group_index) => self.domain_groups[group_index].candidates.push(candidate),
            None => self.candidates.push(candidate),
        }
        SchedulingOutcome::Node(self.snapshot.nodes[node_index].name.clone())
    }

    /// Takes the cheapest feasible node. Placing a pod changes only the cost of its own node, so no
    /// other node has to be scored again. Others may have become infeasible, but never feasible.
    fn cheapest_feasible(&mut self) -> Option<usize> {
        if !self.is_started {
            self.is_started = true;
            self.find_candidates(self.sample_size());
        }
        loop {
            while let Some(Reverse(candidate)) = self.candidates.pop() {
                if self.fits(candidate.node_index) {
                    return Some(candidate.node_index);
                }
            }
            if self.has_filtered_all {
                return None;
            }
            // The sample is used up.
            self.find_candidates(usize::MAX);
        }
    }

    /// Takes the cheapest feasible node for coupled pods, whose placements affect each other. The
    /// constraints have the same result for all nodes in the same domains, so they are checked once
    /// per group of nodes, and only the cheapest node of each group is compared.
    fn cheapest_by_domains(&mut self) -> Option<usize> {
        if !self.is_started {
            self.is_started = true;
            self.group_by_domains();
        }
        let spread_minimums = self.topology.spread_minimums();
        let mut cheapest: Option<((Vec<u32>, Candidate), usize)> = None;
        for (group_index, group) in self.domain_groups.iter_mut().enumerate() {
            let representative = &self.snapshot.nodes[group.representative];
            if self.topology.violation(representative, &spread_minimums).is_some() {
                continue;
            }
            // A full node stays full while the pods of this class are placed.
            while let Some(Reverse(candidate)) = group.candidates.peek()
                && !has_room(self.snapshot, self.info, candidate.node_index)
            {
                group.candidates.pop();
            }
            let Some(Reverse(mut candidate)) = group.candidates.peek().copied() else { continue };
            candidate.cost += self.topology.cost(representative);
            // The preferences of Docker's services come before all costs.
            let rank = (self.task_spread.counts_at(&group.spread_values), candidate);
            if cheapest.as_ref().is_none_or(|(cheapest_so_far, _)| rank < *cheapest_so_far) {
                cheapest = Some((rank, group_index));
            }
        }
        let (_, group_index) = cheapest?;
        self.last_domain_group = Some(group_index);
        let Reverse(candidate) = self.domain_groups[group_index].candidates.pop()?;
        Some(candidate.node_index)
    }

    /// Groups the nodes that pass the static filters by their topology domains.
    fn group_by_domains(&mut self) {
        let topology_keys = self.topology.keys();
        let mut group_indexes: FnvMap<(Vec<Option<String>>, Vec<String>), usize> =
            FnvMap::default();
        for node_index in std::mem::take(&mut self.nodes) {
            let node = &self.snapshot.nodes[node_index];
            if !filter::passes_static_filters(self.info, node) {
                continue;
            }
            let domains = topology_keys.iter().map(|key| node.labels.get(key).cloned()).collect();
            let spread_values = self.info.spread_values(node);
            let key = (domains, spread_values.clone());
            let group_index = *group_indexes.entry(key).or_insert_with(|| {
                self.domain_groups.push(DomainGroup {
                    representative: node_index,
                    spread_values,
                    candidates: BinaryHeap::new(),
                });
                self.domain_groups.len() - 1
            });
            let candidate = self.candidate(node_index);
            self.domain_groups[group_index].candidates.push(Reverse(candidate));
        }
    }

    /// How many feasible nodes to compare: as in kube-scheduler, a share of all. If the workload
    /// has fewer pods than that, one of these nodes has none of them, so that the pods are still
    /// spread evenly. Otherwise all nodes are compared. They also are for a failover, because only a
    /// few nodes may have the image.
    fn sample_size(&self) -> usize {
        if !self.images.is_empty() {
            return usize::MAX;
        }
        let nodes = self.nodes.len();
        // From 50% of a few nodes down to 5% of 5,625 or more.
        let percent = (50usize.saturating_sub(nodes / 125)).max(5);
        let sample = (nodes * percent / 100).max(MIN_SAMPLE);
        let placed_pods = self.snapshot.workload(self.info).map_or(0, |workload| workload.total);
        if placed_pods + self.class_size >= sample { usize::MAX } else { sample }
    }

    /// Filters nodes until `enough` of them are feasible. The next search starts where this one
    /// ends, so that all nodes get pods.
    fn find_candidates(&mut self, enough: usize) {
        self.candidates.clear();
        let nodes = std::mem::take(&mut self.nodes);
        let mut filtered = 0;
        let start = self.snapshot.search_start.checked_rem(nodes.len()).unwrap_or(0);
        for node_index in nodes[start..].iter().chain(&nodes[..start]) {
            if self.candidates.len() >= enough {
                break;
            }
            filtered += 1;
            if filter::passes_static_filters(self.info, &self.snapshot.nodes[*node_index])
                && self.fits(*node_index)
            {
                let candidate = self.candidate(*node_index);
                self.candidates.push(Reverse(candidate));
            }
        }
        self.has_filtered_all = filtered == nodes.len();
        if !self.has_filtered_all {
            self.snapshot.search_start = start + filtered;
        }
        self.nodes = nodes;
    }

    /// Whether the node has room for the pod and violates no constraint. Only for pods that are not
    /// coupled, which have no spread constraints.
    fn fits(&self, node_index: usize) -> bool {
        let node = &self.snapshot.nodes[node_index];
        let no_spread_minimums = [];
        has_room(self.snapshot, self.info, node_index)
            && self.topology.violation(node, &no_spread_minimums).is_none()
    }

    /// The node as a candidate, with its present cost but for that of the topology constraints.
    fn candidate(&self, node_index: usize) -> Candidate {
        let node = &self.snapshot.nodes[node_index];
        let workload = self.snapshot.workload(self.info);
        let workload_pods =
            workload.and_then(|w| w.pods_by_node.get(&node_index)).copied().unwrap_or(0);
        let outgoing = self.outgoing.get(&node_index).copied().unwrap_or(0);
        let is_failing = self.failing_nodes.contains(&node_index);
        Candidate {
            cost: score::cost(self.info, node, workload_pods, outgoing, is_failing)
                + score::download(self.images.missing_megabytes(node)),
            tie_breaker: hash_of(&(self.seed, node_index)),
            node_index,
        }
    }

    /// Counts the reasons why the nodes were rejected.
    fn explain(&self) -> Explanation {
        if self.info.task_rules.is_some() {
            return task_refusal::explain(self.snapshot, self.info, &self.topology);
        }

        let spread_minimums = self.topology.spread_minimums();
        let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
        let mut no_room = NoRoom::default();
        for node_index in &self.snapshot.present_nodes {
            let node = &self.snapshot.nodes[*node_index];
            let rejection = filter::rejection(self.info, node, &self.topology, &spread_minimums);
            let conflict =
                || self.snapshot.volume_conflict(self.info, *node_index).map(Rejection::Volumes);
            let Some(rejection) = rejection.or_else(conflict) else { continue };

            if rejection == Rejection::Resources {
                for shortage in node.allocatable.lacking(&node.requested, &self.info.requests) {
                    no_room.cpu |= shortage.name == "cpu";
                    no_room.memory |= shortage.name == "memory";
                }
            }
            for reason in filter::reasons(self.info, node, rejection) {
                *reasons.entry(reason).or_default() += 1;
            }
        }
        Explanation::NoFit { nodes: self.snapshot.present_nodes.len(), reasons, no_room }
    }
}
