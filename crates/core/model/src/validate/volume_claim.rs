//! Validation of PersistentVolumeClaims, and of templates for them.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec};

use super::error_list::ErrorList;
use super::path::{FieldPath, SPEC};
use super::persistent_volume::{
    check_access_modes, check_class_name, check_size, check_volume_mode,
};
use super::workload::check_label_selector;
use super::{csi, name};
use crate::volumes::{claimed_size, requested_size};

pub(crate) fn check(at: &FieldPath<'_>, spec: &PersistentVolumeClaimSpec, errors: &mut ErrorList) {
    let access_modes = spec.access_modes.as_deref().unwrap_or_default();
    if access_modes.is_empty() {
        errors.required(&at.child("accessModes"), "at least 1 access mode is required");
    }
    check_access_modes(&at.child("accessModes"), access_modes, errors);
    if let Some(selector) = &spec.selector {
        check_label_selector(&at.child("selector"), selector, errors);
    }
    let resources = at.child("resources");
    let requests = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    let at_size = resources.child("requests");
    let at_size = at_size.key("storage");
    match requests.and_then(|requests| requests.get("storage")) {
        None => errors.required(&at_size, ""),
        Some(size) => check_size(&at_size, &size.0, errors),
    }
    check_volume_mode(at, spec.volume_mode.as_deref(), errors);
    check_class_name(at, spec.storage_class_name.as_deref(), errors);
    csi::check_data_sources(at, spec, errors);
    if let Some(class) = spec.volume_attributes_class_name.as_ref().filter(|c| !c.is_empty()) {
        let at = at.child("volumeAttributesClassName");
        errors.all_invalid(&at, class, name::dns_subdomain(class));
    }
}

/// The specification may change in three ways: the cluster binds the claim, the claim gets the
/// default class, and a bound claim requests another size or other attributes.
pub(crate) fn check_update(
    new: &PersistentVolumeClaim,
    old: &PersistentVolumeClaim,
    errors: &mut ErrorList,
) {
    let (Some(new_spec), Some(old_spec)) = (&new.spec, &old.spec) else { return };
    let mut allowed = old_spec.clone();
    if old_spec.volume_name.as_deref().unwrap_or_default().is_empty() {
        allowed.volume_name.clone_from(&new_spec.volume_name);
    }
    if old_spec.storage_class_name.is_none() {
        allowed.storage_class_name.clone_from(&new_spec.storage_class_name);
    }
    let is_bound = old.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Bound");
    if is_bound {
        let class = &new_spec.volume_attributes_class_name;
        let applied = old.status.as_ref().map(|s| &s.current_volume_attributes_class_name);
        let is_dropped = *class != old_spec.volume_attributes_class_name
            && class.as_deref().unwrap_or_default().is_empty();
        if is_dropped && applied.is_some_and(Option::is_some) {
            let why = "cannot be removed once status.currentVolumeAttributesClassName is set";
            errors.forbidden(&SPEC.child("volumeAttributesClassName"), why);
        }
        allowed.volume_attributes_class_name.clone_from(class);
        allowed.resources.clone_from(&new_spec.resources);
        let is_smaller = requested_size(new) < requested_size(old);
        if is_smaller && requested_size(new) < claimed_size(old) {
            let at = SPEC.child("resources");
            let at = at.child("requests");
            errors.forbidden(&at.child("storage"), "field can not be less than status.capacity");
        }
    }
    if *new_spec != allowed {
        let why = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.forbidden(&SPEC, why);
    }
}
