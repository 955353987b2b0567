//! Updates the status of bound claims, and resizes volumes that this cluster has provisioned. The
//! controller writes the requested size into the PersistentVolume, the node applies and reports it,
//! and then the controller copies it to the claim's `status.capacity`.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaimStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_model::replicated::{BYTES_MAX, is_replicated};
use pontoon_model::volumes::{
    VolumeState, capacity, claimed_size, is_provisioned_here, nodes_with_data, only_node,
    requested_size, storage,
};
use serde_json::json;

use super::claim::ClaimSync;
use super::conditions::{self, Finding};
use super::{provisioning, volume_key};
use crate::edit;
use crate::plan::{EventType, PatchedPart};
use crate::replication::placement;

impl ClaimSync<'_> {
    /// Updates the status of a claim that is bound to this volume.
    pub(super) fn sync_bound(&mut self, volume: &PersistentVolume) {
        let old = self.claim.status.clone().unwrap_or_default();
        let is_new = old.phase.as_deref() != Some("Bound");
        let spec = volume.spec.as_ref();
        let mut status = PersistentVolumeClaimStatus {
            phase: Some("Bound".to_owned()),
            access_modes: spec.and_then(|spec| spec.access_modes.clone()),
            ..old
        };
        if !is_provisioned_here(volume) {
            // Later sizes are written by whoever resizes the volume.
            if is_new {
                status.capacity = spec.and_then(|spec| spec.capacity.clone());
                status.current_volume_attributes_class_name =
                    spec.and_then(|spec| spec.volume_attributes_class_name.clone());
            }
            return self.update_status(status, &[conditions::BOUND], Vec::new());
        }
        let state = VolumeState::of(volume);
        let mut findings = Vec::new();
        findings.extend(self.resize(volume, &state));
        if let Some(why) = state.unlimited {
            findings.push(Finding {
                condition: conditions::SIZE_ENFORCED,
                is_true: false,
                kind: EventType::Normal,
                reason: "NoProjectQuota",
                message: format!("containers can write more than the claim requests: {why}"),
            });
        }
        let old_size = claimed_size(self.claim);
        if let Some(size) = &state.size {
            status.capacity = Some(storage(size));
        }
        self.update_status(status, conditions::OF_VOLUME, findings);
        let has_grown =
            old_size > 0 && state.size.as_ref().is_some_and(|size| bytes(size) > old_size);
        if has_grown {
            let message = "the volume has the requested size".to_owned();
            self.event(EventType::Normal, "VolumeResizeSuccessful", message);
        }
    }

    /// Gives the volume the size that the claim requests, if its node has room for that. Returns a
    /// condition if the resize has failed or is in progress.
    fn resize(&mut self, volume: &PersistentVolume, state: &VolumeState) -> Option<Finding> {
        let size = capacity(volume);
        // A smaller request cancels an expansion that has failed.
        let wanted = requested_size(self.claim).max(claimed_size(self.claim));
        let node = only_node(volume).unwrap_or_default();
        let failure = |condition, reason, message| Finding {
            condition,
            is_true: true,
            kind: EventType::Warning,
            reason,
            message,
        };
        let resize_failed = "VolumeResizeFailed";
        if wanted > size {
            if let Some(message) = self.why_too_large(volume, wanted) {
                return Some(failure(conditions::RESIZE_ERROR, resize_failed, message));
            }
            self.set_capacity(volume, wanted);
        } else if wanted < size && state.problem.is_some() && !is_replicated(volume) {
            // The copies of a replicated volume may have grown, and never shrink.
            self.set_capacity(volume, wanted);
        }
        let is_resized = state.size.as_ref().is_none_or(|applied| bytes(applied) >= wanted);
        if let Some(problem) = state.problem.clone() {
            return Some(if is_resized {
                failure(conditions::ABNORMAL, conditions::ABNORMAL, problem)
            } else {
                failure(conditions::NODE_RESIZE_ERROR, resize_failed, problem)
            });
        }
        (!is_resized).then(|| Finding {
            condition: conditions::RESIZING,
            is_true: true,
            kind: EventType::Normal,
            reason: "Resizing",
            message: format!("waiting for node \"{node}\" to resize the volume"),
        })
    }

    fn why_too_large(&self, volume: &PersistentVolume, wanted: i64) -> Option<String> {
        if is_replicated(volume) && wanted > BYTES_MAX {
            return Some(placement::too_large());
        }

        let more = wanted - capacity(volume);
        nodes_with_data(volume).iter().find_map(|node| {
            let free = provisioning::free_storage(self.cache, self.cache.node(node)?);
            (more > free).then(|| provisioning::not_enough_storage(node, more, free))
        })
    }

    fn set_capacity(&mut self, volume: &PersistentVolume, wanted: i64) {
        let spec = self.claim.spec.as_ref();
        let requests = spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        let current = self.claim.status.as_ref().and_then(|status| status.capacity.as_ref());
        // Keep the notation of the request, such as `1Gi`.
        let sizes = [requests, current].into_iter().flatten().filter_map(|all| all.get("storage"));
        let mut sizes = sizes.filter(|Quantity(size)| bytes(size) == wanted);
        if let Some(size) = sizes.next() {
            let patch = json!({ "spec": { "capacity": { "storage": size } } });
            let key = volume_key(volume);
            self.plan.push(edit::conditional_patch(
                &key,
                &volume.metadata,
                PatchedPart::Whole,
                patch,
            ));
        }
    }
}

fn bytes(size: &str) -> i64 {
    pontoon_model::quantity::bytes(size).unwrap_or(0)
}
