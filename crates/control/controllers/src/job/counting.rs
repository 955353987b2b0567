//! Counts the pods of a Job that have ended.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::pod_state::{PodExt, PodPhase};

use super::failure_policy::{FailureAction, action_for};
use super::index::{IndexFailures, fails_index, index_of};
use super::{JobRun, completions};

impl JobRun<'_> {
    /// The next pod that has ended and was not counted.
    pub(super) fn next_to_count(&self) -> Option<&Arc<Pod>> {
        let mut failed = self.pods.failed.iter().filter(|pod| !self.awaits_replacement(pod));
        self.pods.succeeded.first().or_else(|| failed.next())
    }

    /// Adds a pod to the new status, and returns it.
    pub(super) fn count_next_pod(&mut self) -> Option<Arc<Pod>> {
        let pod = Arc::clone(self.next_to_count()?);
        let is_other = |other: &Arc<Pod>| !Arc::ptr_eq(other, &pod);
        self.pods.succeeded.retain(is_other);
        self.pods.failed.retain(is_other);
        let has_succeeded = pod.phase() == PodPhase::Succeeded;
        if !self.is_indexed() {
            if has_succeeded {
                increment(&mut self.status.succeeded);
            } else {
                self.count_failure(&pod, None);
            }
            return Some(pod);
        }
        // Pods without a valid index do not count. The Job may have been scaled down.
        if let Some(index) = index_of(&pod).filter(|index| *index < completions(self.spec)) {
            if !has_succeeded {
                self.count_failure(&pod, Some(index));
            } else if !self.failed.contains(index) {
                self.completed.insert(index);
            }
        }
        Some(pod)
    }

    fn count_failure(&mut self, pod: &Pod, index: Option<u32>) {
        let action = action_for(self.spec, pod);
        if action == FailureAction::Ignore {
            return;
        }
        increment(&mut self.status.failed);
        if let Some(index) = index
            && fails_index(self.spec, pod)
            && !self.completed.contains(index)
        {
            self.failed.insert(index);
        }
        if let FailureAction::FailJob(message) = action {
            self.fail("PodFailurePolicy", &message);
        }
    }

    /// Whether the pod is the last failed one of an index that gets another pod. It has the number
    /// of the index's failures, and must not disappear before its replacement takes that over.
    fn awaits_replacement(&self, pod: &Pod) -> bool {
        if self.spec.backoff_limit_per_index.is_none() || self.is_ending() {
            return false;
        }
        let Some(index) = index_of(pod).filter(|index| *index < completions(self.spec)) else {
            return false;
        };
        let is_open = !self.completed.contains(index) && !self.failed.contains(index);
        let newest = self.pods.newest_by_index.get(&index).copied().unwrap_or(0);
        is_open && !fails_index(self.spec, pod) && IndexFailures::before(pod).total() >= newest
    }
}

fn increment(count: &mut Option<i32>) {
    *count = Some(count.unwrap_or(0).saturating_add(1));
}
