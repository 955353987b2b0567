//! Pod affinity, pod anti-affinity and topology spread constraints of one class of pods. A topology
//! domain is the set of nodes with the same value of a label.

use crate::filter;
use crate::fnv::FnvMap;
use crate::node_info::NodeInfo;
use crate::pod_info::{PodInfo, Spread};
use crate::pod_term::PodTerm;
use crate::requirement::Labels;
use crate::snapshot::{ClusterSnapshot, PodCounts};

/// What the cost is reduced by for each pod in the node's domain that a preferred pod affinity term
/// selects, multiplied by the term's weight (1 to 100). For comparison, a pod of the same workload
/// on the node costs 1,000,000 (`score.rs`).
const PREFERRED_POD: i64 = 10_000;
/// Cost of each pod in the node's domain that a spread constraint with `ScheduleAnyway` selects.
const SPREAD_POD: i64 = 500_000;
/// A node without the label of that constraint costs as much as a domain with this many pods.
const MISSING_DOMAIN: i64 = 1_000;

/// The numbers of pods that match a selector, by topology domain.
#[derive(Clone, Debug, Default)]
struct Domains {
    /// The topology key, a label of nodes.
    key: String,
    /// The number of pods for each value of that label.
    counts: FnvMap<String, i64>,
    /// Whether the pods of the class themselves match the selector.
    matches_class: bool,
}

impl Domains {
    /// The number of matching pods in the domain of a node; `None` if the node lacks the label.
    fn count_at(&self, node: &NodeInfo) -> Option<i64> {
        let value = node.labels.get(&self.key)?;
        Some(self.counts.get(value).copied().unwrap_or(0))
    }

    fn add(&mut self, node: &NodeInfo, pods: i64) {
        if let Some(value) = node.labels.get(&self.key) {
            *self.counts.entry(value.clone()).or_default() += pods;
        }
    }
}

/// The constraints of one class, updated while its pods are placed. For each constraint there are
/// the numbers of pods that it selects.
#[derive(Debug, Default)]
pub(crate) struct Topology {
    spread: Vec<(Spread, Domains)>,
    /// Required affinity of the class.
    affinity: Vec<Domains>,
    /// Required anti-affinity of the class.
    anti_affinity: Vec<Domains>,
    /// Required anti-affinity of placed pods against the class, with the numbers of these pods.
    existing_anti_affinity: Vec<Domains>,
    /// Preferred affinity of the class with weights, and anti-affinity with negative ones.
    preferred: Vec<(i64, Domains)>,
}

/// The constraint that a node violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// The domain would have too many pods for a spread constraint.
    Skew,
    /// The node does not have the label of a spread constraint.
    MissingLabel,
    Affinity,
    AntiAffinity,
    /// The anti-affinity of a pod in one of the node's domains.
    ExistingAntiAffinity,
}

impl Violation {
    /// In the words of kube-scheduler.
    pub fn message(self) -> &'static str {
        match self {
            Self::Skew => "node(s) didn't match pod topology spread constraints",
            Self::MissingLabel => {
                "node(s) didn't match pod topology spread constraints (missing required label)"
            }
            Self::Affinity => "node(s) didn't match pod affinity rules",
            Self::AntiAffinity => "node(s) didn't match pod anti-affinity rules",
            Self::ExistingAntiAffinity => {
                "node(s) didn't satisfy existing pods anti-affinity rules"
            }
        }
    }
}

impl Topology {
    pub(crate) fn of(snapshot: &ClusterSnapshot, info: &PodInfo) -> Self {
        let selected_pods = |term: &PodTerm| {
            let is_selected = |namespace: &str, labels: &Labels| {
                term.selects(namespace, labels, &snapshot.namespaces)
            };
            let mut domains = Domains {
                key: term.topology_key.clone(),
                matches_class: is_selected(&info.namespace, &info.labels),
                ..Domains::default()
            };
            for ((namespace, labels), pods) in &snapshot.by_labels {
                if is_selected(namespace, labels) {
                    add_counts(&mut domains, snapshot, &pods.all);
                }
            }
            domains
        };
        let mut existing_anti_affinity = Vec::new();
        for (term, counts) in &snapshot.anti_affinity_terms {
            if term.selects(&info.namespace, &info.labels, &snapshot.namespaces) {
                let mut domains = Domains { key: term.topology_key.clone(), ..Domains::default() };
                add_counts(&mut domains, snapshot, counts);
                existing_anti_affinity.push(domains);
            }
        }
        Self {
            spread: info
                .spread
                .iter()
                .map(|s| (s.clone(), spread_domains(snapshot, info, s)))
                .collect(),
            affinity: info.affinity.iter().map(selected_pods).collect(),
            anti_affinity: info.anti_affinity.iter().map(selected_pods).collect(),
            existing_anti_affinity,
            preferred: info
                .preferred_pods
                .iter()
                .map(|(weight, term)| (i64::from(*weight), selected_pods(term)))
                .collect(),
        }
    }

    /// The topology keys of all constraints.
    pub(crate) fn keys(&self) -> Vec<String> {
        let spread = self.spread.iter().map(|(_, d)| d);
        let preferred = self.preferred.iter().map(|(_, d)| d);
        let all = spread
            .chain(&self.affinity)
            .chain(&self.anti_affinity)
            .chain(&self.existing_anti_affinity)
            .chain(preferred);
        let mut keys: Vec<String> = all.map(|d| d.key.clone()).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Counts one more pod of the class on a node. The anti-affinity of pods of the class against
    /// each other is in `anti_affinity`, so that `existing_anti_affinity` does not change.
    pub(crate) fn add_pod(&mut self, node: &NodeInfo) {
        let spread = self.spread.iter_mut().map(|(_, d)| d);
        let preferred = self.preferred.iter_mut().map(|(_, d)| d);
        let all = spread.chain(&mut self.affinity).chain(&mut self.anti_affinity).chain(preferred);
        for domains in all.filter(|d| d.matches_class) {
            domains.add(node, 1);
        }
    }

    /// For each spread constraint, the number of pods in the domain that has the fewest. With fewer
    /// domains than `minDomains` it counts as 0. It is computed once per pod, not once per node.
    pub(crate) fn spread_minimums(&self) -> Vec<i64> {
        let minimum = |(spread, domains): &(Spread, Domains)| {
            let has_min_domains = domains.counts.len() >= spread.min_domains;
            let lowest = domains.counts.values().min().copied().unwrap_or(0);
            if has_min_domains { lowest } else { 0 }
        };
        self.spread.iter().map(minimum).collect()
    }

    /// The first constraint that the node violates. `spread_minimums` are those of the method of
    /// that name.
    pub(crate) fn violation(&self, node: &NodeInfo, spread_minimums: &[i64]) -> Option<Violation> {
        for ((spread, domains), minimum) in self.spread.iter().zip(spread_minimums) {
            if !spread.required {
                continue;
            }
            let Some(count) = domains.count_at(node) else { return Some(Violation::MissingLabel) };
            let count_with_pod = count + i64::from(domains.matches_class);
            if count_with_pod - minimum > spread.max_skew {
                return Some(Violation::Skew);
            }
        }
        if self.existing_anti_affinity.iter().any(|d| d.count_at(node).is_some_and(|n| n > 0)) {
            return Some(Violation::ExistingAntiAffinity);
        }
        if self.anti_affinity.iter().any(|d| d.count_at(node).is_some_and(|n| n > 0)) {
            return Some(Violation::AntiAffinity);
        }
        // If pods have affinity to their own class, the first one may go to any domain.
        let is_first =
            self.affinity.iter().all(|d| d.matches_class && d.counts.values().all(|n| *n == 0));
        let is_satisfied = |d: &Domains| d.count_at(node).is_some_and(|n| n > 0 || is_first);
        if self.affinity.iter().all(is_satisfied) { None } else { Some(Violation::Affinity) }
    }

    /// The cost of the node by preferred constraints; lower is better.
    pub(crate) fn cost(&self, node: &NodeInfo) -> i64 {
        let preferred = self
            .preferred
            .iter()
            .map(|(weight, d)| -weight * d.count_at(node).unwrap_or(0) * PREFERRED_POD);
        let spread = self.spread.iter().filter(|(s, _)| !s.required);
        let spread = spread.map(|(_, d)| d.count_at(node).unwrap_or(MISSING_DOMAIN) * SPREAD_POD);
        preferred.chain(spread).sum()
    }
}

/// The pods by domain for a spread constraint, including the empty domains of eligible nodes.
fn spread_domains(snapshot: &ClusterSnapshot, info: &PodInfo, spread: &Spread) -> Domains {
    let matches_class = spread.selector.matches(&info.labels);
    let mut domains =
        Domains { key: spread.topology_key.clone(), matches_class, ..Domains::default() };
    let is_eligible = |node: &NodeInfo| {
        (!spread.honor_affinity || info.matches_node(&node.name, &node.labels))
            && (!spread.honor_taints || filter::tolerates_node(info, node))
    };
    for index in &snapshot.present_nodes {
        let node = &snapshot.nodes[*index];
        if is_eligible(node) {
            domains.add(node, 0);
        }
    }
    for ((namespace, labels), pods) in &snapshot.by_labels {
        if *namespace == info.namespace && spread.selector.matches(labels) {
            for (index, count) in &pods.active {
                let node = &snapshot.nodes[*index];
                if node.present && is_eligible(node) {
                    domains.add(node, i64::from(*count));
                }
            }
        }
    }
    domains
}

/// Adds the numbers of pods on nodes to the domains of the nodes.
fn add_counts(domains: &mut Domains, snapshot: &ClusterSnapshot, counts: &PodCounts) {
    for (index, pods) in counts {
        domains.add(&snapshot.nodes[*index], i64::from(*pods));
    }
}
