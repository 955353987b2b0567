//! The scheduling requirements of a pod, parsed once and compared with many nodes.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    NodeSelectorTerm, Pod, PodSpec, Toleration, TopologySpreadConstraint,
};
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::volumes::claim_names;

use crate::node_info::{HostPort, NodeInfo, Taint, TaintEffect};
use crate::pod_term::PodTerm;
use crate::requirement::{LabelMatcher, Labels, Requirement, RequirementOperator};
use crate::resources::Resources;
use crate::task_rules::TaskRules;
use crate::volume_needs::VolumeNeeds;

/// The scheduler that a pod names, unless that is the built-in one.
#[must_use]
pub fn other_scheduler(pod: &Pod) -> Option<&str> {
    let name = pod.spec.as_ref()?.scheduler_name.as_deref();
    name.filter(|name| !matches!(*name, "" | "default-scheduler"))
}

/// A parsed toleration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tolerance {
    /// An empty key means every key if `value` is `None`.
    pub key: String,
    /// `None` means any value (`Exists`).
    pub value: Option<String>,
    /// `None` means every effect.
    pub effect: Option<TaintEffect>,
}

impl Tolerance {
    /// Parses a toleration; `None` if it has an unknown operator or effect, and matches nothing.
    pub fn of(toleration: &Toleration) -> Option<Self> {
        let value = match toleration.operator.as_deref() {
            None | Some("" | "Equal") => Some(toleration.value.clone().unwrap_or_default()),
            Some("Exists") => None,
            Some(_) => return None,
        };
        let effect = match toleration.effect.as_deref() {
            None | Some("") => None,
            Some(text) => Some(TaintEffect::parse(text)?),
        };
        Some(Self { key: toleration.key.clone().unwrap_or_default(), value, effect })
    }

    /// Whether the taint is tolerated.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        let matches_key = self.key == taint.key || (self.key.is_empty() && self.value.is_none());
        let matches_value = self.value.as_ref().is_none_or(|v| *v == taint.value);
        matches_key && matches_value && self.effect.is_none_or(|e| e == taint.effect)
    }
}

/// A node selector term: all its requirements must match.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeTerm {
    pub labels: Vec<Requirement>,
    pub fields: Vec<Requirement>,
}

impl NodeTerm {
    pub fn of(term: &NodeSelectorTerm) -> Self {
        let labels = term.match_expressions.iter().flatten().map(Requirement::from).collect();
        let fields = term.match_fields.iter().flatten().map(Requirement::from).collect();
        Self { labels, fields }
    }

    /// Whether a node matches. A term without requirements matches nothing, as in Kubernetes.
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        let has_field = |r: &Requirement| r.key == "metadata.name" && r.accepts(Some(name));
        let has_label = |r: &Requirement| r.accepts(labels.get(&r.key).map(String::as_str));
        !(self.labels.is_empty() && self.fields.is_empty())
            && self.fields.iter().all(has_field)
            && self.labels.iter().all(has_label)
    }
}

/// A parsed topology spread constraint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spread {
    pub topology_key: String,
    pub max_skew: i64,
    pub min_domains: usize,
    /// True for `DoNotSchedule`, and false for `ScheduleAnyway`.
    pub required: bool,
    /// The pods that are counted.
    pub selector: LabelMatcher,
    /// Only nodes that match the pod's node selector and affinity are counted.
    pub honor_affinity: bool,
    /// Only nodes whose taints the pod tolerates are counted.
    pub honor_taints: bool,
}

impl Spread {
    fn of(constraint: &TopologySpreadConstraint, pod_labels: &Labels) -> Self {
        let mut selector = LabelMatcher::optional(constraint.label_selector.as_ref());
        for key in constraint.match_label_keys.iter().flatten() {
            if let Some(value) = pod_labels.get(key) {
                selector.requirements.push(Requirement::equals(key, value));
            }
        }
        Self {
            topology_key: constraint.topology_key.clone(),
            max_skew: i64::from(constraint.max_skew.max(1)),
            min_domains: usize::try_from(constraint.min_domains.unwrap_or(1)).unwrap_or(1),
            required: constraint.when_unsatisfiable != "ScheduleAnyway",
            selector,
            honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
            honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
        }
    }
}

/// The scheduling requirements of a pod. Pods with equal requirements form a class, for which nodes
/// are filtered only once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodInfo {
    pub namespace: String,
    pub labels: Labels,
    /// Identifies the pods that the scheduler spreads evenly over the nodes, such as those of a
    /// ReplicaSet: the uid of their controller, or the labels of pods without one. The tasks of a
    /// Docker service have its name, since an update replaces them one for one.
    pub workload: String,
    pub requests: Resources,
    pub host_ports: Vec<HostPort>,
    /// `spec.nodeName`.
    pub node_name: Option<String>,
    pub node_selector: BTreeMap<String, String>,
    /// The required node affinity: one of the terms must match. `None` if the pod has none.
    pub required_nodes: Option<Vec<NodeTerm>>,
    /// The preferred node affinity, with weights.
    pub preferred_nodes: Vec<(i32, NodeTerm)>,
    pub tolerances: Vec<Tolerance>,
    /// The required pod affinity.
    pub affinity: Vec<PodTerm>,
    /// The required pod anti-affinity.
    pub anti_affinity: Vec<PodTerm>,
    /// The preferred pod affinity with weights, and the anti-affinity with negative ones.
    pub preferred_pods: Vec<(i32, PodTerm)>,
    pub spread: Vec<Spread>,
    pub priority: i32,
    /// Terminating pods keep their resources, but do not count for the spread.
    pub terminating: bool,
    /// The pod has scheduling gates, and must not be scheduled yet.
    pub gated: bool,
    /// The names of the claims that the pod uses.
    pub claims: Vec<String>,
    /// What its volumes need; `None` if that is nothing, or once the pod is bound.
    pub volumes: Option<Box<VolumeNeeds>>,
    /// The nodes that it avoids because they cannot run its images; none once the pod is bound.
    pub(crate) foreign_nodes: BTreeSet<String>,
    /// The nodes that take it despite their pressure; none once the pod is bound.
    pub(crate) pressure_exemptions: BTreeSet<String>,
    /// The rules of the Docker service that the pod belongs to.
    pub(crate) task_rules: Option<Box<TaskRules>>,
}

impl PodInfo {
    /// Parses the requirements of a pod.
    pub fn of(pod: &Pod) -> Self {
        let empty = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&empty);
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let labels = pod.metadata.labels.clone().unwrap_or_default();
        let affinity = spec.affinity.as_ref();
        let node_affinity = affinity.and_then(|a| a.node_affinity.as_ref());
        let required_nodes = node_affinity
            .and_then(|n| n.required_during_scheduling_ignored_during_execution.as_ref())
            .map(|s| s.node_selector_terms.iter().map(NodeTerm::of).collect());
        let preferred_nodes = node_affinity
            .and_then(|n| n.preferred_during_scheduling_ignored_during_execution.as_ref())
            .map(|p| p.iter().map(|t| (t.weight, NodeTerm::of(&t.preference))).collect());
        let spread = spec.topology_spread_constraints.iter().flatten();
        Self {
            workload: workload(pod, &labels),
            requests: Resources::of_pod(spec),
            host_ports: HostPort::of_pod(pod),
            node_name: spec.node_name.clone().filter(|n| !n.is_empty()),
            node_selector: spec.node_selector.clone().unwrap_or_default(),
            required_nodes,
            preferred_nodes: preferred_nodes.unwrap_or_default(),
            tolerances: spec.tolerations.iter().flatten().filter_map(Tolerance::of).collect(),
            affinity: PodTerm::required_affinity(affinity, &namespace, &labels),
            anti_affinity: PodTerm::required_anti_affinity(affinity, &namespace, &labels),
            preferred_pods: PodTerm::preferred(affinity, &namespace, &labels),
            spread: spread.map(|c| Spread::of(c, &labels)).collect(),
            priority: spec.priority.unwrap_or(0),
            terminating: pod.metadata.deletion_timestamp.is_some(),
            gated: spec.scheduling_gates.as_ref().is_some_and(|g| !g.is_empty()),
            claims: claim_names(pod).collect(),
            volumes: None,
            foreign_nodes: BTreeSet::new(),
            pressure_exemptions: BTreeSet::new(),
            task_rules: TaskRules::of(pod).map(Box::new),
            namespace,
            labels,
        }
    }

    /// Whether a node meets the constraints of the pod's Docker service. They count while the pod
    /// runs, too.
    pub fn meets_constraints(&self, node: &NodeInfo) -> bool {
        self.task_rules.as_ref().is_none_or(|rules| rules.meets_constraints(node))
    }

    /// Whether the pod's Docker service has such constraints.
    pub fn has_constraints(&self) -> bool {
        self.task_rules.as_ref().is_some_and(|rules| rules.has_constraints())
    }

    /// The node's values of the labels over which the pod's Docker service is spread.
    pub(crate) fn spread_values(&self, node: &NodeInfo) -> Vec<String> {
        let rules = self.task_rules.as_ref();
        rules.map_or_else(Vec::new, |rules| rules.spread_values(node))
    }

    /// Whether a node matches `nodeName`, `nodeSelector` and the required node affinity.
    pub fn matches_node(&self, name: &str, labels: &Labels) -> bool {
        self.node_name.as_ref().is_none_or(|p| p == name)
            && self.node_selector.iter().all(|(k, v)| labels.get(k) == Some(v))
            && self
                .required_nodes
                .as_ref()
                .is_none_or(|terms| terms.iter().any(|t| t.matches(name, labels)))
    }

    /// The only possible nodes, if the pod requires them by name, as DaemonSet pods do. `None` if
    /// other nodes are possible.
    pub fn named_nodes(&self) -> Option<Vec<&str>> {
        if let Some(name) = &self.node_name {
            return Some(vec![name]);
        }
        let mut names = Vec::new();
        for term in self.required_nodes.as_ref()? {
            let listed = term.fields.iter().find_map(|field| match &field.operator {
                RequirementOperator::In(values) if field.key == "metadata.name" => Some(values),
                _ => None,
            })?;
            names.extend(listed.iter().map(String::as_str));
        }
        names.sort_unstable();
        names.dedup();
        Some(names)
    }

    /// The selectors of other pods in the pod's constraints.
    pub(crate) fn selectors(&self) -> impl Iterator<Item = &LabelMatcher> {
        let preferred = self.preferred_pods.iter().map(|(_, term)| term);
        let terms = self.affinity.iter().chain(&self.anti_affinity).chain(preferred);
        terms.map(|term| &term.selector).chain(self.spread.iter().map(|spread| &spread.selector))
    }

    /// Whether the placement of a pod of this class can make other nodes feasible for the next one,
    /// or change their cost. Anti-affinity does neither: it can only make them infeasible.
    pub fn is_coupled(&self) -> bool {
        !self.affinity.is_empty()
            || !self.preferred_pods.is_empty()
            || !self.spread.is_empty()
            || self.task_rules.as_ref().is_some_and(|rules| !rules.spread.is_empty())
    }
}

/// The value of [`PodInfo::workload`].
fn workload(pod: &Pod, labels: &Labels) -> String {
    if let Some(service) = labels.get(LABEL_DOCKER_SERVICE) {
        return format!("{LABEL_DOCKER_SERVICE}={service}");
    }
    let mut owners = pod.metadata.owner_references.iter().flatten();
    match owners.find(|o| o.controller == Some(true)) {
        Some(owner) => owner.uid.clone(),
        None => labels.iter().map(|(k, v)| format!("{k}={v},")).collect(),
    }
}
