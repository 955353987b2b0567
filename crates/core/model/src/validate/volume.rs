//! Validation of the volumes of a pod.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    DownwardAPIVolumeFile, EphemeralVolumeSource, HostPathVolumeSource, KeyToPath, NFSVolumeSource,
    PodSpec, ServiceAccountTokenProjection, Volume, VolumeProjection,
};
use serde_json::Value;

use super::container::{
    PULL_POLICIES, check_field_path, check_relative_path, check_resource_field,
};
use super::error_list::ErrorList;
use super::path::FieldPath;
use super::resources::check_quantity;
use super::{csi, meta, name, volume_claim};

const HOST_PATH_TYPES: &[&str] = &[
    "",
    "DirectoryOrCreate",
    "Directory",
    "FileOrCreate",
    "File",
    "Socket",
    "CharDevice",
    "BlockDevice",
];
/// The fields that the downward API offers as files.
const VOLUME_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];

/// Validates the volumes and returns their names.
pub(super) fn check_volumes<'s>(
    at: &FieldPath<'_>,
    spec: &'s PodSpec,
    errors: &mut ErrorList,
) -> BTreeSet<&'s str> {
    let mut names = BTreeSet::new();
    for (i, volume) in spec.volumes.iter().flatten().enumerate() {
        let at = at.index(i);
        let name = at.child("name");
        if volume.name.is_empty() {
            errors.required(&name, "");
        } else {
            errors.all_invalid(&name, &volume.name, name::dns_label(&volume.name));
            if !names.insert(volume.name.as_str()) {
                errors.duplicate(&name, &volume.name);
            }
        }
        check_volume(&at, volume, errors);
    }
    names
}

fn check_volume(at: &FieldPath<'_>, volume: &Volume, errors: &mut ErrorList) {
    match volume_types(volume).as_slice() {
        [] => errors.required(at, "must specify a volume type"),
        [_] => {}
        [_, second, ..] => {
            errors.forbidden(&at.child(second), "may not specify more than 1 volume type")
        }
    }
    if let Some(map) = &volume.config_map {
        let at = at.child("configMap");
        if map.name.is_empty() {
            errors.required(&at.child("name"), "");
        }
        check_items(&at, map.items.as_deref().unwrap_or_default(), errors);
        check_mode(&at.child("defaultMode"), map.default_mode, errors);
    }
    if let Some(secret) = &volume.secret {
        let at = at.child("secret");
        if secret.secret_name.as_deref().unwrap_or_default().is_empty() {
            errors.required(&at.child("secretName"), "");
        }
        check_items(&at, secret.items.as_deref().unwrap_or_default(), errors);
        check_mode(&at.child("defaultMode"), secret.default_mode, errors);
    }
    if let Some(path) = &volume.host_path {
        check_host_path(&at.child("hostPath"), path, errors);
    }
    if let Some(image) = &volume.image {
        let at = at.child("image");
        if image.reference.as_deref().unwrap_or_default().is_empty() {
            errors.required(&at.child("reference"), "");
        }
        let policy = image.pull_policy.as_deref().unwrap_or_default();
        errors.one_of(&at.child("pullPolicy"), policy, PULL_POLICIES);
    }
    if let Some(nfs) = &volume.nfs {
        check_nfs(&at.child("nfs"), nfs, errors);
    }
    if volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.claim_name.is_empty()) {
        errors.required(&at.child("persistentVolumeClaim").child("claimName"), "");
    }
    if let Some(source) = &volume.csi {
        csi::check_inline(&at.child("csi"), source, errors);
    }
    if let Some(ephemeral) = &volume.ephemeral {
        check_ephemeral(&at.child("ephemeral"), ephemeral, errors);
    }
    if let Some(limit) = volume.empty_dir.as_ref().and_then(|e| e.size_limit.as_ref()) {
        check_quantity(&at.child("emptyDir").child("sizeLimit"), &limit.0, errors);
    }
    if let Some(api) = &volume.downward_api {
        let at = at.child("downwardAPI");
        check_mode(&at.child("defaultMode"), api.default_mode, errors);
        check_downward_api(&at, api.items.as_deref().unwrap_or_default(), errors);
    }
    if let Some(projected) = &volume.projected {
        let at = at.child("projected");
        check_mode(&at.child("defaultMode"), projected.default_mode, errors);
        for (i, source) in projected.sources.iter().flatten().enumerate() {
            check_projection(&at.child("sources").index(i), source, errors);
        }
    }
}

/// Checks the path and type of a `hostPath`, of a pod or a PersistentVolume.
pub(super) fn check_host_path(
    at: &FieldPath<'_>,
    source: &HostPathVolumeSource,
    errors: &mut ErrorList,
) {
    if source.path.is_empty() {
        errors.required(&at.child("path"), "");
    } else if source.path.split('/').any(|part| part == "..") {
        errors.invalid(&at.child("path"), &source.path, "must not contain '..'");
    }
    let kind = source.type_.as_deref().unwrap_or_default();
    errors.one_of(&at.child("type"), kind, HOST_PATH_TYPES);
}

pub(super) fn check_nfs(at: &FieldPath<'_>, source: &NFSVolumeSource, errors: &mut ErrorList) {
    if source.server.is_empty() {
        errors.required(&at.child("server"), "");
    }
    if source.path.is_empty() {
        errors.required(&at.child("path"), "");
    } else if !source.path.starts_with('/') {
        errors.invalid(&at.child("path"), &source.path, "must be an absolute path");
    }
}

fn check_ephemeral(at: &FieldPath<'_>, source: &EphemeralVolumeSource, errors: &mut ErrorList) {
    let at = at.child("volumeClaimTemplate");
    let Some(template) = &source.volume_claim_template else {
        return errors.required(&at, "");
    };
    if let Some(metadata) = &template.metadata {
        let at = at.child("metadata");
        if let Some(labels) = &metadata.labels {
            meta::check_labels(&at.child("labels"), labels, errors);
        }
        if let Some(annotations) = &metadata.annotations {
            meta::check_annotations(&at.child("annotations"), annotations, errors);
        }
        for (field, is_set) in
            [("name", metadata.name.is_some()), ("namespace", metadata.namespace.is_some())]
        {
            if is_set {
                errors.forbidden(&at.child(field), "cannot be set for an ephemeral volume");
            }
        }
    }
    volume_claim::check(&at.child("spec"), &template.spec, errors);
}

fn check_projection(at: &FieldPath<'_>, source: &VolumeProjection, errors: &mut ErrorList) {
    let source_types = [
        source.config_map.is_some(),
        source.secret.is_some(),
        source.downward_api.is_some(),
        source.service_account_token.is_some(),
        source.cluster_trust_bundle.is_some(),
    ];
    match source_types.iter().filter(|is_set| **is_set).count() {
        0 => errors.required(at, "must specify a source type"),
        1 => {}
        _ => errors.forbidden(at, "may not specify more than 1 volume type per source"),
    }
    let references = [
        ("configMap", source.config_map.as_ref().map(|s| (&s.name, &s.items))),
        ("secret", source.secret.as_ref().map(|s| (&s.name, &s.items))),
    ];
    for (field, reference) in references {
        let Some((name, items)) = reference else { continue };
        let at = at.child(field);
        if name.is_empty() {
            errors.required(&at.child("name"), "");
        }
        check_items(&at, items.as_deref().unwrap_or_default(), errors);
    }
    if let Some(api) = &source.downward_api {
        let files = api.items.as_deref().unwrap_or_default();
        check_downward_api(&at.child("downwardAPI"), files, errors);
    }
    if let Some(token) = &source.service_account_token {
        check_token(&at.child("serviceAccountToken"), token, errors);
    }
}

fn check_token(at: &FieldPath<'_>, token: &ServiceAccountTokenProjection, errors: &mut ErrorList) {
    if let Some(seconds) = token.expiration_seconds
        && let Some(why) = token_lifetime_fault(seconds)
    {
        errors.invalid(&at.child("expirationSeconds"), seconds, why);
    }
    if token.path.is_empty() {
        errors.required(&at.child("path"), "");
    }
    check_relative_path(&at.child("path"), &token.path, errors);
}

/// Why a token of a service account cannot be requested for this lifetime; `None` if it can.
#[must_use]
pub fn token_lifetime_fault(seconds: i64) -> Option<&'static str> {
    match seconds {
        ..600 => Some("may not specify a duration less than 10 minutes"),
        0x1_0000_0001.. => Some("may not specify a duration larger than 2^32 seconds"),
        _ => None,
    }
}

fn check_downward_api(at: &FieldPath<'_>, files: &[DownwardAPIVolumeFile], errors: &mut ErrorList) {
    let list = at.child("items");
    for (i, file) in files.iter().enumerate() {
        let at = list.index(i);
        if file.path.is_empty() {
            errors.required(&at.child("path"), "");
        }
        check_relative_path(&at.child("path"), &file.path, errors);
        check_mode(&at.child("mode"), file.mode, errors);
        match (&file.field_ref, &file.resource_field_ref) {
            (Some(field), None) => {
                check_field_path(&at.child("fieldRef"), &field.field_path, VOLUME_FIELDS, errors);
            }
            (None, Some(field)) => {
                let at = at.child("resourceFieldRef");
                if field.container_name.as_ref().is_none_or(String::is_empty) {
                    errors.required(&at.child("containerName"), "");
                }
                check_resource_field(&at, &field.resource, errors);
            }
            (None, None) => {
                errors.required(&at, "one of fieldRef and resourceFieldRef is required");
            }
            (Some(_), Some(_)) => {
                let why = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(&at, "resource", why);
            }
        }
    }
}

/// The types that are set, such as `configMap`: all fields but the name.
fn volume_types(volume: &Volume) -> Vec<String> {
    match serde_json::to_value(volume) {
        Ok(Value::Object(map)) => map.into_iter().map(|(k, _)| k).filter(|k| k != "name").collect(),
        _ => Vec::new(),
    }
}

/// Checks which keys of a ConfigMap or Secret become which files.
fn check_items(at: &FieldPath<'_>, items: &[KeyToPath], errors: &mut ErrorList) {
    let list = at.child("items");
    for (i, item) in items.iter().enumerate() {
        let at = list.index(i);
        if item.key.is_empty() {
            errors.required(&at.child("key"), "");
        }
        if item.path.is_empty() {
            errors.required(&at.child("path"), "");
        }
        check_relative_path(&at.child("path"), &item.path, errors);
        check_mode(&at.child("mode"), item.mode, errors);
    }
}

fn check_mode(at: &FieldPath<'_>, mode: Option<i32>, errors: &mut ErrorList) {
    if let Some(mode) = mode.filter(|m| !(0..=0o777).contains(m)) {
        errors.invalid(at, mode, "must be a number between 0 and 0777 (octal), both inclusive");
    }
}
