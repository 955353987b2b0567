//! The phase of a volume, and what happens to it when its claim is gone.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::{Cache, Key, Liveness};
use pontoon_model::csi;
use pontoon_model::docker_volumes::is_record;
use pontoon_model::names::{
    ANNOTATION_BOUND_BY_CONTROLLER, ANNOTATION_PROVISIONED_BY, FINALIZER_PROVISIONER,
};
use pontoon_model::replicated::Replication;
use pontoon_model::volumes::{self, VolumeState};
use serde_json::json;

use super::{annotation, claim_ref, owner_key, owner_uid};
use crate::edit;
use crate::plan::{Absent, EventType, PatchedPart, Plan, PlanAction};

/// The claim of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VolumeOwner {
    /// No claim has the volume, or a user has reserved it for a name.
    None,
    /// The claim will get the volume.
    Binding,
    Bound,
    /// The claim has got another volume meanwhile.
    Elsewhere,
    Deleted,
}

impl VolumeOwner {
    fn of(volume: &PersistentVolume, cache: &Cache) -> Self {
        let Some(owner) = claim_ref(volume) else { return Self::None };
        let Some(uid) = owner_uid(owner) else { return Self::None };
        let name = owner.name.as_deref().unwrap_or_default();
        let claim = cache.get::<PersistentVolumeClaim>(owner.namespace.as_deref(), name);
        match claim.filter(|claim| claim.metadata.uid.as_deref() == Some(uid)) {
            None => Self::Deleted,
            Some(claim) => match volumes::volume_name(claim) {
                None => Self::Binding,
                Some(name) if volume.metadata.name.as_deref() == Some(name) => Self::Bound,
                Some(_) => Self::Elsewhere,
            },
        }
    }
}

/// Whether a claim has the volume. The phase may not say so yet, or any more.
pub(super) fn is_bound(volume: &PersistentVolume, cache: &Cache) -> bool {
    current_phase(volume) == "Bound" || VolumeOwner::of(volume, cache) == VolumeOwner::Bound
}

/// Records the phase, and then reclaims the volume of a deleted claim. A volume that was deleted
/// itself stays until its claim is gone, and until its node has removed the data if the reclaim
/// policy says so.
pub(super) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(entry) = cache.entry(key) else { return plan };
    let Some(volume) = entry.get::<PersistentVolume>() else { return plan };
    let owner = VolumeOwner::of(volume, cache);
    let is_ours = volumes::is_provisioned_here(volume);
    let is_deleting = reclaim_policy(volume) == "Delete";
    let has_provisioner = annotation(&volume.metadata, ANNOTATION_PROVISIONED_BY).is_some();
    let state = VolumeState::of(volume);
    let obstacle = if is_deleting && is_ours { obstacle(volume, &state, cache) } else { None };
    let is_unbound = matches!(owner, VolumeOwner::Elsewhere | VolumeOwner::Deleted);
    let (phase, message) = match owner {
        VolumeOwner::Bound => ("Bound", None),
        VolumeOwner::None => ("Available", None),
        VolumeOwner::Binding if current_phase(volume) == "Available" => ("Available", None),
        VolumeOwner::Binding => ("Pending", None),
        VolumeOwner::Elsewhere if !has_provisioner => (current_phase(volume), None),
        // A driver's provisioner also deletes the volumes that were made by hand.
        _ if is_deleting && !has_provisioner && csi::source(volume).is_none() => {
            ("Failed", Some(NO_PROVISIONER))
        }
        _ => ("Released", obstacle.as_deref()),
    };
    if let Some(patch) = phase_patch(now, key, volume, phase, message) {
        // An external provisioner deletes the data once it sees the phase, and the cache may not
        // have seen a new claim yet.
        if let Some(key) = owner_key(volume).filter(|_| owner == VolumeOwner::Deleted && !is_ours) {
            let uid = claim_ref(volume).and_then(owner_uid).map(str::to_owned);
            plan.push(PlanAction::CheckAbsent(Absent { key, uid }));
        }
        plan.push(patch);
        if let Some(message) = message {
            let subject = edit::object_reference(cache, key);
            plan.event(&subject, EventType::Warning, "VolumeFailedDelete", message.to_owned());
        }
    } else if volume.metadata.deletion_timestamp.is_some() {
        let is_held = entry.meta().finalizers.iter().any(|f| f == FINALIZER_PROVISIONER);
        let has_copies = Replication::of(volume).is_some_and(|it| !it.nodes().is_empty());
        let is_done = !is_deleting || (!has_copies && (state.removed || !has_node(volume, cache)));
        if is_ours && is_held && is_done && owner != VolumeOwner::Bound {
            plan.push(edit::remove_finalizer(entry, key, FINALIZER_PROVISIONER));
        }
    } else if is_unbound && ((is_deleting && is_ours) || is_given_up(volume, &state, cache)) {
        // Somebody may have decided to keep the data just now.
        plan.push(edit::check_unchanged(cache, key));
        plan.push(delete(key, volume, owner));
    } else if owner == VolumeOwner::Elsewhere && !has_provisioner {
        plan.push(release(key, volume));
    }
    plan
}

const NO_PROVISIONER: &str = "the volume was created by hand, so its data must be deleted by hand; \
                              then delete the PersistentVolume";

fn reclaim_policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or_default()
}

fn current_phase(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether the node with the data exists. One that was removed from the cluster cannot delete it.
fn has_node(volume: &PersistentVolume, cache: &Cache) -> bool {
    volumes::only_node(volume).is_some_and(|node| cache.node(node).is_some())
}

/// Whether the record of one of Docker's volumes goes with its claim, so that services can start
/// over. No data is deleted. A node that has the volume reports it, and the claim returns.
fn is_given_up(volume: &PersistentVolume, state: &VolumeState, cache: &Cache) -> bool {
    is_record(volume) && (!has_node(volume, cache) || obstacle(volume, state, cache).is_some())
}

/// Why the node does not delete the data.
fn obstacle(volume: &PersistentVolume, state: &VolumeState, cache: &Cache) -> Option<String> {
    if state.problem.is_some() {
        return state.problem.clone();
    }
    let node = volumes::only_node(volume).filter(|_| has_node(volume, cache))?;
    let is_down = cache.liveness(node).is_some_and(|liveness| liveness != Liveness::Alive);
    is_down.then(|| {
        format!("node \"{node}\" does not respond; it deletes the data when it is back, or removed")
    })
}

fn phase_patch(
    now: Timestamp,
    key: &Key,
    volume: &PersistentVolume,
    phase: &str,
    message: Option<&str>,
) -> Option<PlanAction> {
    let old = volume.status.clone().unwrap_or_default();
    let is_same = old.phase.as_deref() == Some(phase);
    let status = PersistentVolumeStatus {
        phase: Some(phase.to_owned()),
        message: message.map(str::to_owned),
        last_phase_transition_time: if is_same {
            old.last_phase_transition_time.clone()
        } else {
            Some(Time(now))
        },
        ..old.clone()
    };
    edit::status_patch(key, &volume.metadata, Some(&old), &status)
}

/// Deletes the volume. Its node then removes the data.
fn delete(key: &Key, volume: &PersistentVolume, owner: VolumeOwner) -> PlanAction {
    // The cache may not have seen a new claim yet.
    let claim = owner_key(volume).filter(|_| owner == VolumeOwner::Deleted);
    let uid = claim_ref(volume).and_then(owner_uid).map(str::to_owned);
    PlanAction::Delete {
        key: key.clone(),
        uid: volume.metadata.uid.clone().unwrap_or_default(),
        grace_seconds: None,
        propagation: None,
        only_if_absent: claim.map(|key| Absent { key, uid }).into_iter().collect(),
    }
}

/// Makes a volume available again whose claim has got another one.
fn release(key: &Key, volume: &PersistentVolume) -> PlanAction {
    let is_chosen_by_us = annotation(&volume.metadata, ANNOTATION_BOUND_BY_CONTROLLER).is_some();
    let patch = if is_chosen_by_us {
        let annotations = json!({ ANNOTATION_BOUND_BY_CONTROLLER: null });
        json!({ "metadata": { "annotations": annotations }, "spec": { "claimRef": null } })
    } else {
        json!({ "spec": { "claimRef": { "uid": null } } })
    };
    edit::conditional_patch(key, &volume.metadata, PatchedPart::Whole, patch)
}
