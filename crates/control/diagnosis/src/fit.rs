//! Why one node does not take a pending pod, from the verdict of the scheduler's own filters.

use pontoon_model::names::{TAINT_NOT_READY, TAINT_UNREACHABLE};
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PODS};
use pontoon_scheduler::{NodeInfo, PodInfo, Rejection, TaskRefusal, Verdict};

use crate::cause::{Cause, Lack, Misfit};
use crate::finding::{Finding, Show, State};
use crate::words::pairs;

/// Empty if the pod fits. The last finding needs no other resource.
pub fn findings(pod: &PodInfo, node: &NodeInfo, verdict: Verdict) -> Vec<Finding> {
    let finding = |misfit| Finding::new(State::Failing, Show::Fit, Cause::Fit(misfit));
    let misfit = match verdict {
        Verdict::Fits => return Vec::new(),
        Verdict::Waits(why) => {
            let detailed = finding(Misfit::AwaitsVolume(Some(why)));
            let plain = finding(Misfit::AwaitsVolume(None));
            return vec![detailed.read_from(PERSISTENT_VOLUME_CLAIMS), plain];
        }
        Verdict::Rejected(Rejection::Resources) => {
            let words = node.allocatable.shortages(&node.requested, &pod.requests).join(", ");
            let detailed = finding(shortage(pod, node)).read_from(PODS);
            return vec![detailed, finding(Misfit::Insufficient(words))];
        }
        Verdict::Rejected(Rejection::Taint(taint)) => match taint.key.as_str() {
            TAINT_NOT_READY | TAINT_UNREACHABLE => Misfit::NodeNotReady,
            _ => Misfit::Taint(taint),
        },
        Verdict::Rejected(Rejection::Selector) => {
            let wanted = pod.node_selector.iter();
            let missing =
                pairs(wanted.filter(|(name, value)| node.labels.get(*name) != Some(*value)));
            if missing.is_empty() { Misfit::NodeAffinity } else { Misfit::MissingLabels(missing) }
        }
        Verdict::Rejected(Rejection::Cordoned) => Misfit::Cordoned,
        Verdict::Rejected(Rejection::OtherNode) => Misfit::OtherNode,
        Verdict::Rejected(Rejection::Ports) => Misfit::PortTaken,
        Verdict::Rejected(Rejection::Volumes(words)) => Misfit::Volume(words),
        Verdict::Rejected(Rejection::Topology(violation)) => Misfit::OtherPods(violation),
        Verdict::Rejected(Rejection::Platform) | Verdict::Refused(TaskRefusal::Platform) => {
            Misfit::Platform
        }
        Verdict::Refused(TaskRefusal::TaskLimit) => Misfit::TaskLimit,
        // The filters for all pods have found Swarm's other reasons before.
        Verdict::Refused(_) => Misfit::Constraints,
    };
    vec![finding(misfit)]
}

fn shortage(pod: &PodInfo, node: &NodeInfo) -> Misfit {
    let mut lacks = Vec::new();
    for shortage in node.allocatable.lacking(&node.requested, &pod.requests) {
        if shortage.name == "pods" {
            return Misfit::PodLimit(shortage.allocatable);
        }
        lacks.push(Lack {
            resource: shortage.name.to_owned(),
            requested: shortage.requested,
            free: shortage.allocatable.saturating_sub(shortage.used).max(0),
        });
    }
    Misfit::Lacks(lacks)
}
