//! Binds a claim to a volume, in steps that can be repeated: the volume is reserved for the claim,
//! the claim gets the volume's name, and then its status says so.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus,
};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, Key};
use pontoon_model::names::{
    ANNOTATION_BIND_COMPLETED, ANNOTATION_BOUND_BY_CONTROLLER, ANNOTATION_SELECTED_NODE,
    PROVISIONER_LOCAL,
};
use pontoon_model::{resource, volumes};
use serde_json::{Value, json};

use super::conditions::{self, BOUND, Finding};
use super::{annotation, choice, claim_ref, classes, name_of, owner_uid, provisioning, volume_key};
use crate::edit;
use crate::plan::{EventType, PatchedPart, Plan};

/// The reconciliation of one claim.
pub(super) struct ClaimSync<'c> {
    pub(super) now: Timestamp,
    pub(super) key: &'c Key,
    pub(super) claim: &'c PersistentVolumeClaim,
    pub(super) cache: &'c Cache,
    pub(super) plan: Plan,
}

pub(super) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let claim = cache.get::<PersistentVolumeClaim>(key.namespace.as_deref(), &key.name);
    let Some(claim) = claim else { return Plan::none() };
    let mut sync = ClaimSync { now, key, claim, cache, plan: Plan::none() };
    match volumes::volume_name(claim) {
        Some(name) => sync.bind_to(name),
        // It needs no volume any more.
        None if claim.metadata.deletion_timestamp.is_some() => {}
        None => sync.find_volume(),
    }
    sync.plan
}

/// Whether claims of the class get their volume only when a pod needs it.
pub(super) fn waits_for_pod(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// The node that the scheduler has selected for the first pod of a claim without a volume.
pub(super) fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    annotation(&claim.metadata, ANNOTATION_SELECTED_NODE).filter(|node| !node.is_empty())
}

impl<'c> ClaimSync<'c> {
    /// Finds a volume for a claim that has none, or provisions one.
    fn find_volume(&mut self) {
        if let Some(volume) = self.reserved_volume() {
            return self.take(volume);
        }
        if let Some(class) = volumes::class_of_claim(self.claim) {
            return self.find_in_class(class);
        }
        // The claim is older than the default class.
        let classes = self.cache.entries(resource::STORAGE_CLASSES, None);
        match volumes::default_class(classes.map(|(_, class)| class.meta())) {
            Some(class) => self.patch_claim(json!({ "spec": { "storageClassName": class } })),
            None => self.find_in_class(""),
        }
    }

    /// The volume that was reserved for the claim, by an earlier plan or by a user.
    fn reserved_volume(&self) -> Option<&'c PersistentVolume> {
        let (namespace, name) = name_of(&self.claim.metadata);
        let uid = self.claim.metadata.uid.as_deref();
        let relation = Relation::VolumeOf(namespace, name);
        let mut reserved = self.cache.related::<PersistentVolume>(&relation);
        let is_ours = |volume: &PersistentVolume| {
            volume.metadata.deletion_timestamp.is_none()
                && claim_ref(volume).is_some_and(|o| owner_uid(o).is_none_or(|o| Some(o) == uid))
        };
        reserved.find(|volume| is_ours(volume)).map(|volume| &**volume)
    }

    fn find_in_class(&mut self, name: &str) {
        let class = classes::of_unbound(self.cache, self.claim);
        let node = selected_node(self.claim);
        // A claim that will be refused says so at once.
        let is_refused = |class: &StorageClass| {
            class.provisioner == PROVISIONER_LOCAL
                && provisioning::refusal(self.cache, self.claim, class).is_some()
        };
        if node.is_none() && class.is_some_and(|class| waits_for_pod(class) && !is_refused(class)) {
            let message = "waiting for first consumer to be created before binding".to_owned();
            return self.wait(EventType::Normal, "WaitForFirstConsumer", message);
        }
        let is_usable = |volume: &PersistentVolume| match node {
            Some(node) => {
                self.cache.node(node).is_some_and(|node| choice::is_usable_on(volume, node))
            }
            None => true,
        };
        let candidates = choice::candidates(self.cache, self.claim);
        if let Some(volume) = candidates.into_iter().find(|volume| is_usable(volume)) {
            return self.reserve(volume);
        }
        match class {
            Some(class) => self.provision(class, node),
            None if name.is_empty() => {
                let message = "no persistent volumes available for this claim and no storage class \
                               is set: create a PersistentVolume or a default StorageClass";
                self.wait(EventType::Normal, "FailedBinding", message.to_owned());
            }
            None => {
                let message = format!("storageclass.storage.k8s.io \"{name}\" not found");
                self.wait(EventType::Warning, "ProvisioningFailed", message);
            }
        }
    }

    /// Reserves a volume for the claim, so that no other gets it.
    fn reserve(&mut self, volume: &PersistentVolume) {
        let mut patch = json!({ "spec": { "claimRef": self.reference() } });
        if claim_ref(volume).is_none() {
            patch["metadata"]["annotations"] = json!({ ANNOTATION_BOUND_BY_CONTROLLER: "yes" });
        }
        let key = volume_key(volume);
        self.plan.push(edit::conditional_patch(&key, &volume.metadata, PatchedPart::Whole, patch));
    }

    /// The reference from the volume to the claim.
    pub(super) fn reference(&self) -> ObjectReference {
        ObjectReference { resource_version: None, ..edit::object_reference(self.cache, self.key) }
    }

    /// Gives the claim the volume that is reserved for it, as soon as that can be used.
    fn take(&mut self, volume: &PersistentVolume) {
        if claim_ref(volume).and_then(owner_uid).is_none() {
            return self.reserve_requested(volume);
        }
        if !provisioning::is_ready(volume) {
            return self.await_creation(volume);
        }
        let name = name_of(&volume.metadata).1;
        let annotations =
            json!({ ANNOTATION_BIND_COMPLETED: "yes", ANNOTATION_BOUND_BY_CONTROLLER: "yes" });
        self.patch_claim(json!({
            "metadata": { "annotations": annotations }, "spec": { "volumeName": name },
        }));
        if volumes::is_provisioned_here(volume) {
            let message = format!("Successfully provisioned volume {name}");
            self.event(EventType::Normal, "ProvisioningSucceeded", message);
        }
    }

    /// Reserves a volume that a user has chosen for the claim, if it fits.
    fn reserve_requested(&mut self, volume: &PersistentVolume) {
        match choice::mismatch(volume, self.claim) {
            Some(why) => {
                let name = name_of(&volume.metadata).1;
                let message = format!("Cannot bind to requested volume \"{name}\": {why}");
                self.wait(EventType::Warning, "VolumeMismatch", message);
            }
            None => self.reserve(volume),
        }
    }

    /// Completes the binding to the volume that the claim names, and keeps its status current.
    fn bind_to(&mut self, name: &str) {
        let is_complete = annotation(&self.claim.metadata, ANNOTATION_BIND_COMPLETED).is_some();
        let Some(volume) = self.cache.get::<PersistentVolume>(None, name) else {
            let message = format!("persistentvolume \"{name}\" not found");
            return match is_complete {
                true => self.lose("ClaimLost", format!("{message}: its data may be lost")),
                false => self.wait(EventType::Normal, "FailedBinding", message),
            };
        };
        let Some(owner) = claim_ref(volume) else { return self.reserve_requested(volume) };
        let (namespace, claim) = name_of(&self.claim.metadata);
        let is_owner = owner.namespace.as_ref() == Some(&namespace)
            && owner.name.as_ref() == Some(&claim)
            && owner_uid(owner).is_none_or(|uid| self.claim.metadata.uid.as_deref() == Some(uid));
        if !is_owner {
            let message = format!("volume \"{name}\" already bound to a different claim");
            return match is_complete {
                true => self.lose("ClaimMisbound", message),
                false => self.wait(EventType::Normal, "FailedBinding", message),
            };
        }
        if owner_uid(owner).is_none() {
            return self.reserve_requested(volume);
        }
        if is_complete {
            self.sync_bound(volume);
        } else if provisioning::is_ready(volume) {
            let annotations = json!({ ANNOTATION_BIND_COMPLETED: "yes" });
            self.patch_claim(json!({ "metadata": { "annotations": annotations } }));
        } else {
            self.await_creation(volume);
        }
    }

    /// Records why the claim has no volume yet.
    pub(super) fn wait(&mut self, kind: EventType, reason: &'static str, message: String) {
        let status = self.claim.status.clone().unwrap_or_default();
        let status = PersistentVolumeClaimStatus { phase: Some("Pending".to_owned()), ..status };
        let finding = Finding { condition: BOUND, is_true: false, kind, reason, message };
        self.update_status(status, &[BOUND], vec![finding]);
    }

    /// Records that the claim has lost its volume.
    fn lose(&mut self, reason: &'static str, message: String) {
        let status = PersistentVolumeClaimStatus {
            phase: Some("Lost".to_owned()),
            conditions: self.claim.status.as_ref().and_then(|status| status.conditions.clone()),
            ..PersistentVolumeClaimStatus::default()
        };
        let kind = EventType::Warning;
        let finding = Finding { condition: BOUND, is_true: false, kind, reason, message };
        self.update_status(status, conditions::OF_VOLUME, vec![finding]);
    }

    /// Writes the status with what was found, in the place of all conditions of these types.
    /// Findings that are new become Events.
    pub(super) fn update_status(
        &mut self,
        mut status: PersistentVolumeClaimStatus,
        types: &[&str],
        findings: Vec<Finding>,
    ) {
        conditions::set(self.now, &mut status, types, &findings);
        let old = self.claim.status.as_ref();
        let Some(patch) = edit::status_patch(self.key, &self.claim.metadata, old, &status) else {
            return;
        };
        self.plan.push(patch);
        for Finding { kind, reason, message, .. } in
            findings.into_iter().filter(|finding| !finding.is_known(old))
        {
            self.event(kind, reason, message);
        }
    }

    /// Patches everything but the status. The reconciler runs again after that.
    pub(super) fn patch_claim(&mut self, patch: Value) {
        let patch =
            edit::conditional_patch(self.key, &self.claim.metadata, PatchedPart::Whole, patch);
        self.plan.push(patch);
    }

    pub(super) fn event(&mut self, kind: EventType, reason: &'static str, message: String) {
        self.plan.event(&edit::object_reference(self.cache, self.key), kind, reason, message);
    }
}
