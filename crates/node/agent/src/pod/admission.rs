//! Whether this node takes a new pod, by kubelet's rules and in its words. Pure. A pod that names
//! its node has passed no scheduler, and the scheduler may have known an older state of the node.

pub(crate) mod ledger;
mod succession;

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_agent_state::pod_spec::{is_docker_container, spec};
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::{
    LABEL_DOCKER_SERVICE, LABEL_OS, TAINT_MEMORY_PRESSURE, TAINT_NOT_READY, TAINT_UNREACHABLE,
};
use pontoon_model::node_state::{NodeConditionType, NodeExt};
use pontoon_model::priority::MAX_USER_PRIORITY;
use pontoon_scheduler::{HostPort, NodeInfo, PodInfo, Resources, Taint, TaintEffect};

use super::qos::qos_class;
use super::state::PodFailure;

/// What a pod takes of its node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Demand {
    requests: Resources,
    ports: Vec<HostPort>,
}

impl Demand {
    /// A container of `docker run` takes only its ports: Docker reserves nothing for it.
    pub(crate) fn of(pod: &Pod) -> Self {
        let requests = match is_docker_container(pod) {
            true => Resources::default(),
            false => Resources::of_pod(spec(pod)),
        };
        Self { requests, ports: HostPort::of_pod(pod) }
    }

    fn add(&mut self, other: &Self) {
        self.requests.add(&other.requests);
        self.ports.extend_from_slice(&other.ports);
    }
}

/// What the other pods take of the node.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// By those that were admitted, and stay.
    staying: Demand,
    /// By those that terminate, and by older ones that are not decided yet.
    passing: Demand,
}

/// The answer to a new pod.
#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    Admit,
    /// The pod may fit once other pods have ended or were decided; the text says what it lacks.
    Wait(String),
    Reject(PodFailure),
}

/// Whether the pod is admitted whatever the node's resources and pressure are. Docker's and Swarm's
/// nodes refuse no container.
pub(crate) fn is_exempt(pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    let is_task = labels.is_some_and(|all| all.contains_key(LABEL_DOCKER_SERVICE));
    is_docker_container(pod) || (is_task && pod.metadata.owner_references.is_some())
}

/// Whether the pod's status says that its node has admitted it. A record may be lost in a power
/// failure.
pub(crate) fn has_started(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

/// The node's pressure that keeps the pod out. Critical pods always start, and under memory
/// pressure also those that request something or tolerate it.
fn pressure_against<'n>(pod: &Pod, node: &'n Node) -> Option<&'n str> {
    let mut tolerations = spec(pod).tolerations.iter().flatten();
    let tolerates_memory_pressure = qos_class(pod) != "BestEffort"
        || tolerations.any(|own| own.key.as_deref().is_none_or(|key| key == TAINT_MEMORY_PRESSURE));
    let against = node.conditions().iter().filter(|c| c.is_true()).find(|c| {
        c.is(NodeConditionType::DiskPressure)
            || (c.is(NodeConditionType::MemoryPressure) && !tolerates_memory_pressure)
    });
    against
        .map(ConditionExt::type_)
        .filter(|_| spec(pod).priority.unwrap_or(0) <= MAX_USER_PRIORITY)
}

/// The verdict on a new pod. `node` is the node's own object.
pub(crate) fn judge(pod: &Pod, node: Option<&Node>, usage: &Usage) -> Verdict {
    if is_exempt(pod) {
        return Verdict::Admit;
    }
    if let Some(failure) = wrong_system(pod) {
        return Verdict::Reject(failure);
    }
    // The node's first report brings its resources and its own labels.
    let has_reported = |node: &&Node| node.status.as_ref().is_some_and(|s| s.allocatable.is_some());
    let Some(object) = node.filter(has_reported) else {
        return Verdict::Wait("The node has not reported its resources yet".to_owned());
    };
    if let Some(condition) = pressure_against(pod, object) {
        // Unlike kubelet, which rejects it: its controller would create the next one at once.
        return Verdict::Wait(format!("The node has the condition {condition}"));
    }
    let mut node = NodeInfo::unknown(object.metadata.name.as_deref().unwrap_or_default());
    node.refresh(object);
    let pod = PodInfo::of(pod);
    if let Some(failure) = misfit(&pod, &node, &usage.staying) {
        return Verdict::Reject(failure);
    }
    let mut all = usage.staying.clone();
    all.add(&usage.passing);
    misfit(&pod, &node, &all).map_or(Verdict::Admit, |failure| Verdict::Wait(failure.message))
}

fn failure(reason: &str, message: &str) -> PodFailure {
    PodFailure { reason: reason.to_owned(), message: message.to_owned() }
}

fn wrong_system(pod: &Pod) -> Option<PodFailure> {
    let label = pod.metadata.labels.as_ref().and_then(|labels| labels.get(LABEL_OS));
    if label.is_some_and(|system| system != "linux") {
        let why = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return Some(failure("PodOSSelectorNodeLabelDoesNotMatch", why));
    }
    let why = "Failed to admit pod as the OS field doesn't match node OS";
    let is_other = spec(pod).os.as_ref().is_some_and(|system| system.name != "linux");
    is_other.then(|| failure("PodOSNotSupported", why))
}

/// The first check that the pod fails beside pods that take `used`, in kubelet's order.
fn misfit(pod: &PodInfo, node: &NodeInfo, used: &Demand) -> Option<PodFailure> {
    let predicate = |name, why| Some(failure(name, &format!("Predicate {name} failed: {why}")));
    if let Some(short) = node.allocatable.lacking(&used.requests, &pod.requests).next() {
        let message = format!(
            "Node didn't have enough resource: {}, requested: {}, used: {}, capacity: {}",
            short.name, short.requested, short.used, short.allocatable
        );
        return Some(PodFailure { reason: format!("OutOf{}", short.name), message });
    }
    if !pod.matches_node(&node.name, &node.labels) {
        return predicate("NodeAffinity", "node(s) didn't match Pod's node affinity/selector");
    }
    if pod.host_ports.iter().any(|port| used.ports.iter().any(|taken| taken.collides(port))) {
        return predicate(
            "NodePorts",
            "node(s) didn't have free ports for the requested pod ports",
        );
    }
    // A node that starts pods is back, although the taints of its absence may last a moment longer.
    let keeps_away = |taint: &Taint| {
        taint.effect == TaintEffect::NoExecute
            && ![TAINT_NOT_READY, TAINT_UNREACHABLE].contains(&taint.key.as_str())
            && !pod.tolerances.iter().any(|tolerance| tolerance.tolerates(taint))
    };
    if node.taints.iter().any(keeps_away) {
        return predicate("TaintToleration", "node(s) had taints that the pod didn't tolerate");
    }
    None
}

#[cfg(test)]
mod tests;
