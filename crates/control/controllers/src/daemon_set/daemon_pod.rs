//! The pods of a DaemonSet: their tolerations, the nodes that should have one, and the affinity
//! that binds a pod to its node.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::DaemonSetSpec;
use k8s_openapi::api::core::v1::{Node, Pod, Toleration};
use pontoon_cache::Key;
use pontoon_model::names;
use pontoon_model::pod_state::PodExt;
use pontoon_scheduler::{NodeInfo, PodInfo, TaintEffect};
use serde_json::{Value, json};

use crate::edit;
use crate::plan::PlanAction;
use crate::pod_template;
use crate::revisions;

/// Whether a node should get a pod, and whether an existing one may stay.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeFit {
    pub(super) should_run: bool,
    pub(super) may_stay: bool,
}

/// The pod template of a DaemonSet, with the tolerations and the hash label of its pods.
pub(super) struct DaemonTemplate {
    template: Value,
    template_hash: String,
    /// What the scheduler would read of a pod with this template.
    pod_info: PodInfo,
}

impl DaemonTemplate {
    /// `template_hash` distinguishes this template from earlier ones.
    pub(super) fn new(mut template: Value, template_hash: String, spec: &DaemonSetSpec) -> Self {
        let hash_label =
            BTreeMap::from([(names::LABEL_CONTROLLER_REVISION_HASH, template_hash.as_str())]);
        pod_template::add_labels(&mut template, &hash_label);
        // The same tolerations are added to the JSON, of which pods are created, and to the typed
        // specification, with which nodes are checked.
        let mut pod_spec = spec.template.spec.clone().unwrap_or_default();
        let daemon_tolerations = tolerations(pod_spec.host_network == Some(true));
        for toleration in &daemon_tolerations {
            add_toleration(&mut template, edit::to_json(toleration));
        }
        pod_spec.tolerations.get_or_insert_default().extend(daemon_tolerations);
        let metadata = spec.template.metadata.clone().unwrap_or_default();
        let pod_info = PodInfo::of(&Pod { metadata, spec: Some(pod_spec), ..Pod::default() });
        Self { template, template_hash, pod_info }
    }

    /// Checks the affinity to a node and the constraints of a Docker service, and whether the node
    /// is cordoned or has taints.
    pub(super) fn fit(&self, node: &Node) -> NodeFit {
        let mut info = NodeInfo::unknown(node.metadata.name.as_deref().unwrap_or_default());
        info.refresh(node);
        let matches = self.pod_info.matches_node(&info.name, &info.labels)
            && self.pod_info.meets_constraints(&info);
        let tolerances = &self.pod_info.tolerances;
        let admits_new_pods =
            !info.is_cordoned_for(tolerances) && info.untolerated_taint(tolerances).is_none();
        // Only taints with this effect concern pods that run already.
        let spares_existing_pods = |taint: &pontoon_scheduler::Taint| {
            taint.effect != TaintEffect::NoExecute
                || tolerances.iter().any(|tolerance| tolerance.tolerates(taint))
        };
        NodeFit {
            should_run: matches && admits_new_pods,
            may_stay: matches && info.taints.iter().all(spares_existing_pods),
        }
    }

    /// Whether the pod was created with this template.
    pub(super) fn is_current(&self, pod: &Pod) -> bool {
        revisions::of_pod(pod) == Some(self.template_hash.as_str())
    }

    /// Creates the pod for a node. It has a required affinity to the node and is bound by the
    /// scheduler, which emits an event if the pod does not fit.
    pub(super) fn create_pod(&self, name: &str, node: &str, owner: &Key, uid: &str) -> PlanAction {
        let mut template = self.template.clone();
        let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
        let node_selector = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
        if !template["spec"]["affinity"].is_object() {
            template["spec"]["affinity"] = json!({});
        }
        let affinity = &mut template["spec"]["affinity"];
        if !affinity["nodeAffinity"].is_object() {
            affinity["nodeAffinity"] = json!({});
        }
        affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = node_selector;
        pod_template::create_pod(&template, name, owner, uid)
    }
}

/// The node that a pod is bound to, or else has a required affinity to; empty without either.
pub(crate) fn target_node(pod: &Pod) -> String {
    if let Some(node) = pod.node_name() {
        return node.to_owned();
    }
    let pod_info = PodInfo::of(pod);
    let affinity_nodes = pod_info.named_nodes().unwrap_or_default();
    affinity_nodes.first().copied().unwrap_or_default().to_owned()
}

/// The tolerations that Kubernetes adds to daemon pods.
fn tolerations(host_network: bool) -> Vec<Toleration> {
    let mut taints = vec![
        (names::TAINT_NOT_READY, "NoExecute"),
        (names::TAINT_UNREACHABLE, "NoExecute"),
        (names::TAINT_DISK_PRESSURE, "NoSchedule"),
        (names::TAINT_MEMORY_PRESSURE, "NoSchedule"),
        (names::TAINT_PID_PRESSURE, "NoSchedule"),
        (names::TAINT_UNSCHEDULABLE, "NoSchedule"),
    ];
    if host_network {
        taints.push((names::TAINT_NETWORK_UNAVAILABLE, "NoSchedule"));
    }
    let toleration = |(key, effect): (&str, &str)| Toleration {
        key: Some(key.to_owned()),
        operator: Some("Exists".to_owned()),
        effect: Some(effect.to_owned()),
        ..Toleration::default()
    };
    taints.into_iter().map(toleration).collect()
}

/// Adds a toleration to a pod template.
fn add_toleration(template: &mut Value, toleration: Value) {
    let Some(spec) = template.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let tolerations = spec.entry("tolerations").or_insert_with(|| json!([]));
    match tolerations.as_array_mut() {
        Some(tolerations) => tolerations.push(toleration),
        // The field was null.
        None => *tolerations = json!([toleration]),
    }
}
