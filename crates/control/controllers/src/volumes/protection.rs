//! Keeps claims that pods use, volumes that are bound, and VolumeAttributesClasses that either
//! have: removes their finalizers only after that.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::relations::{self, Relation};
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::names::{
    ANNOTATION_DELETED_CLAIM, FINALIZER_ATTRIBUTES_PROTECTION, FINALIZER_CLAIM_PROTECTION,
    FINALIZER_VOLUME_PROTECTION,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volume_undo::DeletedClaim;
use pontoon_model::{resource, volumes};
use serde_json::json;

use super::{claim_ref, pods_naming_claim, reclaim, volume_key};
use crate::edit;
use crate::plan::{PatchedPart, Plan, PlanAction};

/// The claim, or the claims of a pod, if they are being deleted.
pub(crate) fn claim_keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let keys: Vec<Key> = if change.key.is(resource::PODS) {
        let namespace = change.key.namespace.as_deref();
        let pods = change.states().filter_map(|entry| entry.get::<Pod>());
        let claims = pods.flat_map(|pod| volumes::claim_names(pod));
        claims
            .map(|claim| Key::new(resource::PERSISTENT_VOLUME_CLAIMS, namespace, &claim))
            .collect()
    } else {
        vec![change.key.clone()]
    };
    keys.into_iter().filter(|key| is_terminating(key, cache)).collect()
}

/// Removes the finalizer of a claim that no pod uses. A pod without a node does not count: it
/// cannot start with a terminating claim. Nor does a pod that owns the claim and that its node has
/// removed: in a foreground deletion, that pod waits for the claim.
pub(crate) fn reconcile_claim(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let pods = pods_naming_claim(cache, key.namespace(), &key.name);
    let owner = cache.entry(key).and_then(|claim| claim.controller());
    let is_removed_owner = |pod: &Pod| {
        pod.metadata.uid.as_deref() == owner
            && pod.metadata.deletion_grace_period_seconds == Some(0)
    };
    let is_used = pods.iter().any(|pod| pod.node_name().is_some() && !is_removed_owner(pod));

    let mut plan = release(key, cache, FINALIZER_CLAIM_PROTECTION, is_used);
    if let Some(note) = note_deleted_claim(key, cache).filter(|_| !plan.actions.is_empty()) {
        plan.actions.insert(0, note);
    }
    plan
}

/// Tells the node of a claim's volume whether to keep the data, and how to bring the claim back.
fn note_deleted_claim(key: &Key, cache: &Cache) -> Option<PlanAction> {
    let claim = cache.get::<PersistentVolumeClaim>(key.namespace.as_deref(), &key.name)?;
    let volume = cache.get::<PersistentVolume>(None, volumes::volume_name(claim)?)?;
    let is_own =
        volumes::is_provisioned_here(volume) && claim_ref(volume)?.uid == claim.metadata.uid;
    let deleted = DeletedClaim::new(claim);
    if !is_own || deleted == DeletedClaim::of(volume) {
        return None;
    }

    let text = deleted.map(|deleted| json!(deleted).to_string());
    let patch = json!({"metadata": {"annotations": {ANNOTATION_DELETED_CLAIM: text}}});
    Some(PlanAction::Patch { key: volume_key(volume), sub: PatchedPart::Whole, patch })
}

pub(crate) fn volume_keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    is_terminating(key, cache).then(|| key.clone()).into_iter().collect()
}

/// Removes the finalizer of a volume that is not bound.
pub(crate) fn reconcile_volume(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let volume = cache.get::<PersistentVolume>(None, &key.name);
    let is_bound = volume.is_some_and(|volume| reclaim::is_bound(volume, cache));
    release(key, cache, FINALIZER_VOLUME_PROTECTION, is_bound)
}

/// The VolumeAttributesClass, or those that a claim or a volume had, if they are being deleted.
pub(crate) fn attributes_keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let classes = resource::VOLUME_ATTRIBUTES_CLASSES;
    let relations = change.old.iter().flat_map(|old| relations::of_csi(old));
    let former = relations.filter_map(|relation| match relation {
        Relation::WithAttributes(class) => Some(Key::new(classes, None, &class)),
        _ => None,
    });
    let own = change.key.is(classes).then(|| change.key.clone());
    former.chain(own).filter(|key| is_terminating(key, cache)).collect()
}

pub(crate) fn reconcile_attributes(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let relation = Relation::WithAttributes(key.name.clone());
    let is_used = cache.related::<PersistentVolumeClaim>(&relation).next().is_some()
        || cache.related::<PersistentVolume>(&relation).next().is_some();
    release(key, cache, FINALIZER_ATTRIBUTES_PROTECTION, is_used)
}

fn is_terminating(key: &Key, cache: &Cache) -> bool {
    cache.entry(key).is_some_and(|entry| entry.meta().is_terminating())
}

fn release(key: &Key, cache: &Cache, finalizer: &str, is_used: bool) -> Plan {
    let mut plan = Plan::none();
    if let Some(entry) = cache.entry(key)
        && entry.meta().is_terminating()
        && entry.meta().finalizers.iter().any(|present| present == finalizer)
        && !is_used
    {
        plan.push(edit::remove_finalizer(entry, key, finalizer));
    }
    plan
}
