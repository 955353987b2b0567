//! The steps of the strategies RollingUpdate and Recreate.

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::pod_state::PodExt;

use super::rollout::{OwnedReplicaSet, Rollout};

impl Rollout<'_> {
    /// One step of a rolling update: scales up the new ReplicaSet, or else scales down old ones.
    /// Doing both in one plan would base the second decision on outdated numbers.
    pub(super) fn rolling_update_step(&mut self) {
        if self.scale_new_replica_set() {
            return;
        }
        self.scale_down_old_replica_sets();
    }

    /// The replicas that the new ReplicaSet may have without exceeding the maximum number of pods.
    /// It has `current` replicas, and does not shrink to make room.
    pub(super) fn allowed_new_replicas(&self, current: i32) -> i32 {
        let desired = self.bounds.replicas;
        if !self.bounds.is_rolling {
            return desired;
        }
        // Pods count until their ReplicaSet has deleted them.
        let old_pods = self.old.iter().map(|set| set.replicas.max(set.existing_pods));
        let old_pods = old_pods.fold(0, i32::saturating_add);
        let room = self.bounds.max_pods() - old_pods - current;
        if room <= 0 { current } else { current + room.min(desired - current) }
    }

    /// Scales the new ReplicaSet as far as allowed. Returns whether its size changed.
    pub(super) fn scale_new_replica_set(&mut self) -> bool {
        let Some(new) = self.new.clone() else { return false };
        let desired = self.bounds.replicas;
        let replicas =
            if new.replicas > desired { desired } else { self.allowed_new_replicas(new.replicas) };
        self.scale(&new, replicas)
    }

    /// Scales down the old ReplicaSets, oldest first, as far as enough pods stay available.
    fn scale_down_old_replica_sets(&mut self) {
        let new_unavailable = self.new.as_ref().map_or(0, |n| n.replicas - n.available);
        let min_available = self.bounds.min_available();
        // A new pod replaces an old one only once it is available.
        let removable = self.total_replicas() - min_available - new_unavailable;
        if removable <= 0 {
            return;
        }
        let mut scaled_sets = self.old.clone();
        // Unavailable pods are removed first, from all old ReplicaSets.
        let mut removed = 0;
        for set in &mut scaled_sets {
            let unavailable = (set.replicas - set.available).min(removable - removed).max(0);
            set.replicas -= unavailable;
            removed += unavailable;
        }
        // Then available pods, if more than the minimum are available.
        let mut removable_available =
            (self.total_available() - min_available).min(removable - removed);
        for set in &mut scaled_sets {
            let available = set.replicas.min(removable_available).max(0);
            set.replicas -= available;
            removable_available -= available;
        }
        for (current, scaled) in self.old.clone().iter().zip(scaled_sets) {
            if current.replicas != scaled.replicas {
                self.scale(current, scaled.replicas);
            }
        }
    }

    /// For the strategy Recreate: scales the old ReplicaSets to 0. Returns whether any was larger.
    pub(super) fn scale_old_to_zero(&mut self) -> bool {
        let active: Vec<OwnedReplicaSet> =
            self.old.iter().filter(|set| set.replicas > 0).cloned().collect();
        for set in &active {
            self.scale(set, 0);
        }
        !active.is_empty()
    }

    /// For the strategy Recreate: whether pods of old revisions still run, terminating ones
    /// included.
    pub(super) fn has_running_old_pods(&self) -> bool {
        self.old.iter().any(|set| {
            let uid = set.rs.metadata.uid.as_deref().unwrap_or_default();
            self.cache.controlled::<Pod>(uid).any(|pod| !pod.is_finished())
        })
    }
}
