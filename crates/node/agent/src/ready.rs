//! Reports the node's problems, and what it is waiting for: those, and pods that are not ready.

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::ProblemKind;
use pontoon_model::conditions;
use pontoon_model::pod_state::{PodConditionType, PodExt, PodPhase};

use crate::agent::Agent;
use crate::pod::worker::PodSnapshot;

impl Agent {
    /// The node's problems, one sentence each.
    pub fn problems(&self) -> Vec<String> {
        let problems = self.problems_by_kind().into_iter();
        problems.filter(|(kind, _)| !kind.is_warning()).map(|(_, text)| text).collect()
    }

    /// Says which volumes their CSI drivers do not release.
    pub fn stuck_volumes_warning(&self) -> Option<String> {
        self.csi().warning()
    }

    /// The node's problems and the pods that are not ready, one sentence each.
    pub fn waits_for(&self) -> Vec<String> {
        let mut problems = self.problems_by_kind();
        // A firewall that cannot be checked is most likely open, and waiting would not help.
        problems.remove(&ProblemKind::FirewallCheck);
        // Someone has to stop a program or change a Service.
        problems.remove(&ProblemKind::PublishedPorts);
        problems.remove(&ProblemKind::Ingress);
        problems.remove(&ProblemKind::Bridges);
        problems.remove(&ProblemKind::PoolAddresses);
        problems.retain(|kind, _| !kind.is_warning());
        let mut reasons: Vec<String> = problems.into_values().collect();
        if !self.has_adopted() {
            reasons.push("the running pods are still being recovered".to_owned());
        }
        let recovering = self.recovering_pods();
        reasons.extend(recovering.iter().map(|pod| describe(pod, "is still being recovered")));
        reasons.extend(
            self.pod_snapshots()
                .iter()
                .filter(|snapshot| !is_settled(snapshot))
                .map(|snapshot| describe(&snapshot.pod, "is not ready")),
        );
        reasons
    }
}

/// Whether the pod is ready, terminating, or in a terminal phase.
fn is_settled(snapshot: &PodSnapshot) -> bool {
    PodPhase::of(&snapshot.status).is_finished()
        || snapshot.pod.is_terminating()
        || conditions::is_true(snapshot.status.conditions.iter().flatten(), PodConditionType::Ready)
}

fn describe(pod: &Pod, state: &str) -> String {
    let (namespace, name) = (&pod.metadata.namespace, &pod.metadata.name);
    let text = |part: &Option<String>| part.clone().unwrap_or_default();
    format!("pod {}/{} {state}", text(namespace), text(name))
}
