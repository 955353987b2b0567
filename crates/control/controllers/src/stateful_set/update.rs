//! Scaling down and the rolling update of a StatefulSet. Both delete pods from the highest ordinal
//! on.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::RollingUpdateStatefulSetStrategy;
use k8s_openapi::api::core::v1::Pod;
use pontoon_model::pod_state::PodExt;

use super::StatefulPods;
use crate::deployment::bounds::{Rounding, resolve};
use crate::plan::Plan;
use crate::revisions;

impl StatefulPods<'_> {
    /// Whether users delete the pods that are to be updated.
    pub(super) fn is_on_delete(&self) -> bool {
        let strategy = self.spec.update_strategy.as_ref();
        strategy.and_then(|s| s.type_.as_deref()) == Some("OnDelete")
    }

    fn rolling_update(&self) -> Option<&RollingUpdateStatefulSetStrategy> {
        self.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }

    /// The lowest ordinal that is updated. `partition` counts from the first one.
    pub(super) fn first_updated(&self) -> i64 {
        let partition = self.rolling_update().and_then(|update| update.partition).unwrap_or(0);
        self.wanted.start + i64::from(partition.max(0))
    }

    /// Deletes pods whose ordinals are not wanted any more. Returns whether the plan may go on.
    pub(super) fn delete_surplus(&self, plan: &mut Plan) -> bool {
        let surplus = self.pods.iter().filter(|(ordinal, _)| !self.wanted.contains(*ordinal));
        let surplus: Vec<&Arc<Pod>> = surplus.map(|(_, pod)| pod).collect();
        if !self.is_ordered() {
            surplus.iter().for_each(|pod| self.delete(pod, plan));
            return true;
        }
        let Some(last) = surplus.last() else { return true };
        // While another pod is unavailable, an application may need this one's data to recover.
        let others = &surplus[..surplus.len() - 1];
        if self.is_available(last) || others.iter().all(|pod| self.is_available(pod)) {
            self.delete(last, plan);
        }
        false
    }

    /// Deletes outdated pods, which are created again. Unavailable ones are deleted regardless of
    /// `maxUnavailable`.
    pub(super) fn replace_outdated(&self, plan: &mut Plan) {
        if self.is_on_delete() {
            return;
        }
        let replicas = self.wanted.end - self.wanted.start;
        let limit = self.rolling_update().and_then(|update| update.max_unavailable.as_ref());
        let max_unavailable = limit.map_or(1, |limit| {
            resolve(limit, i32::try_from(replicas).unwrap_or(i32::MAX), Rounding::Down)
        });
        let wanted = || self.pods.range(self.wanted.clone()).rev();
        let serving = wanted().filter(|(_, pod)| self.is_serving(pod)).count();
        let unavailable = replicas - i64::try_from(serving).unwrap_or(i64::MAX);
        // With 0 the update would never proceed.
        let mut deletable = i64::from(max_unavailable.max(1)) - unavailable;
        let first_updated = self.first_updated();
        for (_, pod) in
            wanted().filter(|(ordinal, pod)| **ordinal >= first_updated && self.is_old(pod))
        {
            if !self.is_serving(pod) {
                self.delete(pod, plan);
            } else if deletable > 0 {
                deletable -= 1;
                self.delete(pod, plan);
            }
        }
    }

    fn is_old(&self, pod: &Pod) -> bool {
        revisions::of_pod(pod) != Some(self.new.revision.as_str())
    }

    /// Whether the pod counts as available during an update. An old one only has to be ready: its
    /// template may have had a shorter `minReadySeconds`.
    fn is_serving(&self, pod: &Pod) -> bool {
        if self.is_old(pod) { pod.is_active() && pod.is_ready() } else { self.is_available(pod) }
    }
}
