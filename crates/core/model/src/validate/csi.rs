//! Validation of what pods, claims and volumes ask of CSI drivers: their sources, raw block
//! devices, and the data with which a new volume begins.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, Container, PersistentVolumeClaimSpec, PodSpec,
};

use super::error_list::ErrorList;
use super::name;
use super::path::FieldPath;

/// The longest name of a driver, by CSI's specification.
const DRIVER_NAME_BYTES_MAX: usize = 63;

pub(crate) fn check_driver_name(at: &FieldPath<'_>, driver: &str, errors: &mut ErrorList) {
    if driver.is_empty() {
        return errors.required(at, "");
    }
    if driver.len() > DRIVER_NAME_BYTES_MAX {
        errors.too_long(at, DRIVER_NAME_BYTES_MAX);
    }
    errors.all_invalid(at, driver, name::dns_subdomain(&driver.to_lowercase()));
}

pub(super) fn check_inline(at: &FieldPath<'_>, source: &CSIVolumeSource, errors: &mut ErrorList) {
    check_driver_name(&at.child("driver"), &source.driver, errors);
    if let Some(secret) = &source.node_publish_secret_ref {
        let at = at.child("nodePublishSecretRef");
        errors.required_name(&at.child("name"), &secret.name, name::dns_subdomain);
    }
}

pub(super) fn check_persistent(
    at: &FieldPath<'_>,
    source: &CSIPersistentVolumeSource,
    errors: &mut ErrorList,
) {
    check_driver_name(&at.child("driver"), &source.driver, errors);
    if source.volume_handle.is_empty() {
        errors.required(&at.child("volumeHandle"), "");
    }

    // Kubernetes accepts any `nodeStageSecretRef`.
    for (field, secret) in [
        ("controllerPublishSecretRef", &source.controller_publish_secret_ref),
        ("controllerExpandSecretRef", &source.controller_expand_secret_ref),
        ("nodePublishSecretRef", &source.node_publish_secret_ref),
        ("nodeExpandSecretRef", &source.node_expand_secret_ref),
    ] {
        let Some(secret) = secret else { continue };
        let at = at.child(field);
        let [name, namespace] =
            [&secret.name, &secret.namespace].map(|text| text.as_deref().unwrap_or_default());
        errors.required_name(&at.child("name"), name, name::dns_subdomain);
        errors.required_name(&at.child("namespace"), namespace, name::dns_label);
    }
}

/// Checks the `volumeDevices` of a container.
pub(super) fn check_devices(
    at: &FieldPath<'_>,
    container: &Container,
    pod: &PodSpec,
    errors: &mut ErrorList,
) {
    let list = at.child("volumeDevices");
    let mounts = container.volume_mounts.as_deref().unwrap_or_default();
    let (mut names, mut paths) = (BTreeSet::new(), BTreeSet::new());
    for (i, device) in container.volume_devices.iter().flatten().enumerate() {
        let at = list.index(i);
        let (at_name, name) = (at.child("name"), &device.name);
        if name.is_empty() {
            errors.required(&at_name, "");
        } else if !names.insert(name) {
            errors.invalid(&at_name, name, "must be unique");
        }
        match pod.volumes.iter().flatten().find(|volume| volume.name == *name) {
            None => errors.not_found(&at_name, name),
            Some(volume) if volume.persistent_volume_claim.is_some() => {}
            Some(volume) if volume.ephemeral.is_some() => {}
            Some(_) => {
                let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral \
                           for block mode";
                errors.invalid(&at_name, name, why);
            }
        }
        if mounts.iter().any(|mount| mount.name == *name) {
            errors.invalid(&at_name, name, "must not already exist in volumeMounts");
        }

        let (at_path, path) = (at.child("devicePath"), &device.device_path);
        if path.is_empty() {
            errors.required(&at_path, "");
        } else if path.split('/').any(|part| part == "..") {
            errors.invalid(&at_path, path, "can not contain backsteps ('..')");
        } else if !paths.insert(path) {
            errors.invalid(&at_path, path, "must be unique");
        }
        if mounts.iter().any(|mount| mount.mount_path == *path) {
            errors.invalid(&at_path, path, "must not already exist as a path in volumeMounts");
        }
    }
}

/// Whether `dataSource` alone can name an object of this API group and kind.
pub(crate) fn is_plain_source(group: &str, kind: &str) -> bool {
    matches!(
        (group, kind),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    )
}

/// Checks `dataSource` and `dataSourceRef` of a claim.
pub(super) fn check_data_sources(
    at: &FieldPath<'_>,
    spec: &PersistentVolumeClaimSpec,
    errors: &mut ErrorList,
) {
    let source = (spec.data_source.as_ref())
        .map(|one| [one.api_group.as_deref().unwrap_or_default(), &one.kind, &one.name]);
    let reference = (spec.data_source_ref.as_ref())
        .map(|one| [one.api_group.as_deref().unwrap_or_default(), &one.kind, &one.name]);
    for (field, named) in [("dataSource", source), ("dataSourceRef", reference)] {
        let Some([group, kind, name]) = named else { continue };
        let at = at.child(field);
        for (field, value) in [("name", name), ("kind", kind)] {
            if value.is_empty() {
                errors.required(&at.child(field), "");
            }
        }
        if !group.is_empty() {
            errors.all_invalid(&at.child("apiGroup"), group, name::dns_subdomain(group));
        } else if !is_plain_source(group, kind) {
            let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.invalid(&at, kind, why);
        }
    }

    match (source, reference) {
        (Some(source), Some(reference)) if source != reference => {
            errors.invalid(at, at.child("dataSource").to_string(), "must match dataSourceRef");
        }
        // Kubernetes drops such a source without a word, and the claim gets an empty volume.
        (Some([group, kind, _]), None) if !group.is_empty() && !is_plain_source(group, kind) => {
            let why = "must be a PersistentVolumeClaim or a VolumeSnapshot; name other kinds in \
                       dataSourceRef";
            errors.invalid(&at.child("dataSource"), kind, why);
        }
        _ => {}
    }
}
