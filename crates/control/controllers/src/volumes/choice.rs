//! Which volumes fit a claim.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_model::volumes::{
    capacity, class_of_claim, class_of_volume, has_data_source, requested_size, wants_block,
};
use pontoon_scheduler::NodeTerm;
use pontoon_scheduler::requirement::{LabelMatcher, Labels};

use super::claim_ref;

/// Why the claim cannot get this volume. The labels do not matter if the claim names the volume,
/// nor does the class if the volume names the claim.
pub(super) fn mismatch(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<&'static str> {
    let volume_modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_ref());
    let claim_modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_ref());
    let has_mode = |mode: &String| volume_modes.is_some_and(|modes| modes.contains(mode));
    let has_class = class_of_volume(volume) == class_of_claim(claim).unwrap_or_default();
    let is_block =
        volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block");
    let [offered, wanted] = [
        volume.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref()),
        claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref()),
    ]
    .map(Option::unwrap_or_default);
    if capacity(volume) < requested_size(claim) {
        Some("requested PV is too small")
    } else if !has_class && claim_ref(volume).is_none() {
        Some("storageClassName does not match")
    } else if !claim_modes.into_iter().flatten().all(has_mode) {
        Some("accessModes do not match")
    } else if is_block != wants_block(claim) {
        Some("incompatible volumeMode")
    } else if offered != wanted {
        Some("volumeAttributesClassName does not match")
    } else {
        None
    }
}

/// The free volumes that the claim could get, the smallest first. None of them has the data that a
/// claim with a source expects.
pub(super) fn candidates<'c>(
    cache: &'c Cache,
    claim: &PersistentVolumeClaim,
) -> Vec<&'c Arc<PersistentVolume>> {
    let class = class_of_claim(claim).unwrap_or_default().to_owned();
    let selector =
        claim.spec.as_ref().and_then(|spec| spec.selector.as_ref()).map(LabelMatcher::from);
    let no_labels = Labels::new();
    let is_selected = |volume: &PersistentVolume| {
        let labels = volume.metadata.labels.as_ref().unwrap_or(&no_labels);
        selector.as_ref().is_none_or(|selector| selector.matches(labels))
    };
    let free = cache.related::<PersistentVolume>(&Relation::Free(class));
    let mut candidates: Vec<_> = free
        .filter(|volume| volume.metadata.deletion_timestamp.is_none() && !has_data_source(claim))
        .filter(|volume| mismatch(volume, claim).is_none() && is_selected(volume))
        .collect();
    candidates.sort_by_key(|volume| capacity(volume));
    candidates
}

/// The node affinity of a volume; `None` if all nodes can use it.
pub(super) fn affinity(volume: &PersistentVolume) -> Option<Vec<NodeTerm>> {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity.required.as_ref()?.node_selector_terms;
    Some(terms.iter().map(NodeTerm::of).collect())
}

/// Whether the volume can be used on the node.
pub(super) fn is_usable_on(volume: &PersistentVolume, node: &Node) -> bool {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let no_labels = Labels::new();
    let labels = node.metadata.labels.as_ref().unwrap_or(&no_labels);
    affinity(volume).is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)))
}
