//! Validation of PersistentVolumes, and what they share with claims.

use k8s_openapi::api::core::v1::{PersistentVolumeSpec, VolumeNodeAffinity};
use serde_json::{Value, json};

use super::error_list::ErrorList;
use super::path::{FieldPath, SPEC};
use super::volume::{check_host_path, check_nfs};
use super::{csi, name, scheduling};
use crate::defaults::{set_default, with};
use crate::quantity;

const ACCESS_MODES: &[&str] =
    &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const RECLAIM_POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];
const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];

/// Adds a finalizer to a new object, as Kubernetes' admission controllers do.
pub fn protect(object: &mut Value, finalizer: &str) {
    with(object.get_mut("metadata"), |metadata| {
        set_default(metadata, "finalizers", json!([]));
        if let Some(Value::Array(finalizers)) = metadata.get_mut("finalizers")
            && !finalizers.iter().any(|present| present == finalizer)
        {
            finalizers.push(json!(finalizer));
        }
    });
}

pub(crate) fn check(at: &FieldPath<'_>, spec: &PersistentVolumeSpec, errors: &mut ErrorList) {
    let access_modes = spec.access_modes.as_deref().unwrap_or_default();
    if access_modes.is_empty() {
        errors.required(&at.child("accessModes"), "");
    }
    check_access_modes(&at.child("accessModes"), access_modes, errors);
    let capacity = at.child("capacity");
    match spec.capacity.as_ref().and_then(|capacity| capacity.get("storage")) {
        None => errors.required(&capacity, ""),
        Some(size) => check_size(&capacity.key("storage"), &size.0, errors),
    }
    let policy = spec.persistent_volume_reclaim_policy.as_deref().unwrap_or_default();
    errors.one_of(&at.child("persistentVolumeReclaimPolicy"), policy, RECLAIM_POLICIES);
    check_volume_mode(at, spec.volume_mode.as_deref(), errors);
    check_class_name(at, spec.storage_class_name.as_deref(), errors);
    if let Some(affinity) = &spec.node_affinity {
        check_node_affinity(&at.child("nodeAffinity"), affinity, errors);
    }
    check_source(at, spec, errors);
}

/// Checks the sources that this cluster supports. Others are rejected for that.
fn check_source(at: &FieldPath<'_>, spec: &PersistentVolumeSpec, errors: &mut ErrorList) {
    let sources = source_of(spec);
    match sources.as_object().map_or(0, serde_json::Map::len) {
        0 => errors.required(at, "must specify a volume type"),
        1 => {}
        _ => errors.forbidden(at, "may not specify more than 1 volume type"),
    }
    if let Some(path) = &spec.host_path {
        check_host_path(&at.child("hostPath"), path, errors);
    }
    if let Some(nfs) = &spec.nfs {
        check_nfs(&at.child("nfs"), nfs, errors);
    }
    if let Some(source) = &spec.csi {
        csi::check_persistent(&at.child("csi"), source, errors);
    } else if spec.volume_mode.as_deref() == Some("Block") {
        let why = "this cluster supports the value \"Block\" only for volumes of CSI drivers";
        errors.forbidden(&at.child("volumeMode"), why);
    }
    if let Some(class) = &spec.volume_attributes_class_name {
        errors.required_name(&at.child("volumeAttributesClassName"), class, name::dns_subdomain);
        if spec.csi.is_none() {
            errors.required(
                &at.child("csi"),
                "has to be specified when using volumeAttributesClassName",
            );
        }
    }
    if let Some(local) = &spec.local {
        let at_path = at.child("local");
        let at_path = at_path.child("path");
        if local.path.is_empty() {
            errors.required(&at_path, "");
        } else if local.path.split('/').any(|part| part == "..") {
            errors.invalid(&at_path, &local.path, "must not contain '..'");
        }
        if spec.node_affinity.is_none() {
            errors.required(&at.child("nodeAffinity"), "Local volume requires node affinity");
        }
    }
    let has_options = spec.mount_options.as_ref().is_some_and(|options| !options.is_empty());
    if has_options && spec.nfs.is_none() && spec.csi.is_none() {
        let why = "may not specify mount options for this volume type";
        errors.forbidden(&at.child("mountOptions"), why);
    }
}

/// The fields that say where the data is: all that are not listed here.
fn source_of(spec: &PersistentVolumeSpec) -> Value {
    const OTHERS: [&str; 9] = [
        "accessModes",
        "capacity",
        "claimRef",
        "mountOptions",
        "nodeAffinity",
        "persistentVolumeReclaimPolicy",
        "storageClassName",
        "volumeAttributesClassName",
        "volumeMode",
    ];
    let mut source = serde_json::to_value(spec).unwrap_or_default();
    if let Some(fields) = source.as_object_mut() {
        fields.retain(|name, _| !OTHERS.contains(&name.as_str()));
    }
    source
}

fn check_node_affinity(at: &FieldPath<'_>, affinity: &VolumeNodeAffinity, errors: &mut ErrorList) {
    let at = at.child("required");
    match &affinity.required {
        None => errors.required(&at, "must specify required node constraints"),
        Some(selector) => scheduling::check_node_selector(&at, selector, errors),
    }
}

pub(crate) fn check_update(
    new: &PersistentVolumeSpec,
    old: &PersistentVolumeSpec,
    errors: &mut ErrorList,
) {
    // A volume may get the Secret with which it is expanded later.
    let mut allowed = old.clone();
    if let (Some(allowed), Some(new)) = (&mut allowed.csi, &new.csi)
        && allowed.controller_expand_secret_ref.is_none()
    {
        allowed.controller_expand_secret_ref.clone_from(&new.controller_expand_secret_ref);
    }
    if source_of(new) != source_of(&allowed) {
        let why = "spec.persistentvolumesource is immutable after creation";
        errors.forbidden(&SPEC, why);
    }
    errors.immutable(&SPEC.child("volumeMode"), &new.volume_mode, &old.volume_mode);
    if old.node_affinity.is_some() {
        errors.immutable(&SPEC.child("nodeAffinity"), &new.node_affinity, &old.node_affinity);
    }
}

/// Checks the access modes of a volume or a claim.
pub(super) fn check_access_modes(at: &FieldPath<'_>, modes: &[String], errors: &mut ErrorList) {
    for mode in modes {
        errors.one_of(at, mode, ACCESS_MODES);
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode == "ReadWriteOncePod") {
        errors.forbidden(at, "may not use ReadWriteOncePod with other access modes");
    }
}

pub(super) fn check_volume_mode(at: &FieldPath<'_>, mode: Option<&str>, errors: &mut ErrorList) {
    if let Some(mode) = mode {
        errors.one_of(&at.child("volumeMode"), mode, VOLUME_MODES);
    }
}

pub(super) fn check_class_name(at: &FieldPath<'_>, class: Option<&str>, errors: &mut ErrorList) {
    if let Some(class) = class.filter(|class| !class.is_empty()) {
        errors.all_invalid(&at.child("storageClassName"), class, name::dns_subdomain(class));
    }
}

/// Checks that a size is a positive quantity.
pub(super) fn check_size(at: &FieldPath<'_>, size: &str, errors: &mut ErrorList) {
    match quantity::bytes(size) {
        Err(error) => errors.invalid(at, size, &error.to_string()),
        Ok(bytes) if bytes <= 0 => errors.invalid(at, size, "must be greater than zero"),
        Ok(_) => {}
    }
}
