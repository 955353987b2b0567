//! The pods of a Job, classified by what the controller has to do with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use pontoon_cache::Key;
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::{names, resource};

use super::index::{IndexFailures, index_of};

/// The pods that a Job controls.
#[derive(Default)]
pub(super) struct JobPods {
    /// Pods that run, or wait for a node.
    pub(super) active: Vec<Arc<Pod>>,
    /// Deleted pods that have to end before they are replaced, and counted if they count.
    pub(super) stopping: Vec<Arc<Pod>>,
    /// Succeeded pods that the Job has not counted yet.
    pub(super) succeeded: Vec<Arc<Pod>>,
    /// Failed pods that it has not counted yet.
    pub(super) failed: Vec<Arc<Pod>>,
    /// Pods that the Job does not need, and will not count. They still have to be deleted.
    pub(super) given_up: Vec<Arc<Pod>>,
    /// Pods that have ended by themselves, counted or not.
    pub(super) ended: Vec<Arc<Pod>>,
    /// How many deleted pods their nodes have yet to stop.
    pub(super) terminating: usize,
    /// How many failures the newest uncounted pod of each completion index had before it.
    pub(super) newest_by_index: BTreeMap<u32, u32>,
}

impl JobPods {
    /// Sorts the pods. A terminating pod counts as failed, unless `must_end` is set: then it counts
    /// after its end.
    pub(super) fn new(pods: Vec<Arc<Pod>>, must_end: bool) -> Self {
        let mut sorted = Self::default();
        for pod in pods {
            let is_terminating = pod.is_terminating();
            let is_finished = pod.is_finished();
            // Its node has removed such a pod, or was lost: no other phase will follow.
            let is_gone = is_terminating && pod.metadata.deletion_grace_period_seconds == Some(0);
            let is_stopping = is_terminating && !is_finished && !is_gone;
            sorted.terminating += usize::from(is_stopping);
            if is_finished && !is_terminating {
                sorted.ended.push(Arc::clone(&pod));
            }
            if let Some(index) = index_of(&pod).filter(|_| is_tracked(&pod)) {
                let newest = sorted.newest_by_index.entry(index).or_default();
                *newest = (*newest).max(IndexFailures::before(&pod).total());
            }
            let list = match pod.phase() {
                _ if is_stopping && must_end => &mut sorted.stopping,
                _ if !is_tracked(&pod) && (is_finished || is_terminating) => continue,
                _ if !is_tracked(&pod) => &mut sorted.given_up,
                PodPhase::Succeeded => &mut sorted.succeeded,
                PodPhase::Failed => &mut sorted.failed,
                _ if !is_terminating => &mut sorted.active,
                _ => &mut sorted.failed,
            };
            list.push(pod);
        }
        sorted
    }

    /// Whether each pod that the Job counts has ended, and is counted.
    pub(super) fn are_counted(&self) -> bool {
        let uncounted = [&self.active, &self.stopping, &self.succeeded, &self.failed];
        uncounted.into_iter().all(Vec::is_empty)
    }

    /// Whether, in addition, no pod runs any more.
    pub(super) fn have_ended(&self) -> bool {
        self.are_counted() && self.given_up.is_empty() && self.terminating == 0
    }
}

/// Whether the pod has the finalizer of pods that their Job has yet to count.
pub(super) fn is_tracked(pod: &Pod) -> bool {
    let mut finalizers = pod.metadata.finalizers.iter().flatten();
    finalizers.any(|finalizer| finalizer == names::FINALIZER_JOB_TRACKING)
}

pub(super) fn key_of(pod: &Pod) -> Key {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    Key::new(resource::PODS, pod.metadata.namespace.as_deref(), name)
}

/// The statuses of the pod's containers, init containers first.
pub(super) fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| {
        let init = status.init_container_statuses.iter().flatten();
        init.chain(status.container_statuses.iter().flatten())
    })
}

/// When the last container of a finished pod ended.
pub(super) fn ended_at(pod: &Pod) -> Timestamp {
    let terminated = container_statuses(pod).filter_map(|c| c.state.as_ref()?.terminated.as_ref());
    let last_end = terminated.filter_map(|t| t.finished_at.as_ref()).map(|time| time.0).max();
    let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    last_end.or(created).unwrap_or(Timestamp::MIN)
}
