//! Validation of metadata: names, labels, annotations, owner references, finalizers.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use std::collections::BTreeMap;

use super::docker;
use super::error_list::ErrorList;
use super::name;
use super::path::FieldPath;
use crate::resource::Resource;

/// The limit on all annotations of an object, in bytes.
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;
/// How many bytes of `generateName` a generated name begins with.
const MAX_PREFIX: usize = 58;
const META: FieldPath<'static> = FieldPath::root("metadata");

/// Checks the metadata of a new object.
pub(crate) fn check(resource: &Resource, meta: &ObjectMeta, errors: &mut ErrorList) {
    check_fields(resource, meta, errors);
    check_settings(meta, None, errors);
}

/// Checks the metadata of a changed object.
pub(crate) fn check_update(
    resource: &Resource,
    new: &ObjectMeta,
    old: &ObjectMeta,
    errors: &mut ErrorList,
) {
    check_fields(resource, new, errors);
    check_settings(new, old.annotations.as_ref(), errors);
    check_new_finalizers(new, old, errors);
}

/// Checks only the settings that a write changes. A stored setting that this binary doesn't know
/// must not block every write to `kube-system`.
fn check_settings(
    meta: &ObjectMeta,
    stored: Option<&BTreeMap<String, String>>,
    errors: &mut ErrorList,
) {
    for (key, value) in meta.annotations.iter().flatten() {
        if let Some(why) = crate::settings::fault(key, value)
            && stored.and_then(|stored| stored.get(key)) != Some(value)
        {
            errors.invalid(&META.child("annotations").key(key), value, &why);
        }
    }
}

fn check_fields(resource: &Resource, meta: &ObjectMeta, errors: &mut ErrorList) {
    let validate_name = resource.validate_name;
    if let Some(prefix) = meta.generate_name.as_deref().filter(|p| !p.is_empty()) {
        // The `a` means the random suffix: before that, a dash or dot at the end is valid.
        let generated_name = format!("{}a", prefix.get(..MAX_PREFIX).unwrap_or(prefix));
        errors.all_invalid(&META.child("generateName"), prefix, validate_name(&generated_name));
    }
    let name = meta.name.as_deref().unwrap_or_default();
    if name.is_empty() {
        errors.required(&META.child("name"), "name or generateName is required");
    } else {
        errors.all_invalid(&META.child("name"), name, validate_name(name));
    }
    check_namespace(resource, meta.namespace.as_deref().unwrap_or_default(), errors);
    if let Some(labels) = &meta.labels {
        check_labels(&META.child("labels"), labels, errors);
    }
    if let Some(annotations) = &meta.annotations {
        check_annotations(&META.child("annotations"), annotations, errors);
    }
    check_owners(meta.owner_references.as_deref().unwrap_or_default(), errors);
    for (i, finalizer) in meta.finalizers.iter().flatten().enumerate() {
        let at = META.child("finalizers");
        errors.all_invalid(&at.index(i), finalizer, name::qualified_name(finalizer));
    }
}

fn check_namespace(resource: &Resource, namespace: &str, errors: &mut ErrorList) {
    let at = META.child("namespace");
    match (resource.namespaced, namespace) {
        (true, "") => errors.required(&at, ""),
        (true, namespace) => errors.all_invalid(&at, namespace, name::dns_label(namespace)),
        (false, "") => {}
        (false, _) => errors.forbidden(&at, "not allowed on this type"),
    }
}

/// Checks labels, in metadata or in a selector.
pub(crate) fn check_labels(
    at: &FieldPath<'_>,
    labels: &BTreeMap<String, String>,
    errors: &mut ErrorList,
) {
    for (key, value) in labels {
        errors.all_invalid(at, key, name::qualified_name(key));
        errors.all_invalid(at, value, name::label_value(value));
    }
}

pub(crate) fn check_annotations(
    at: &FieldPath<'_>,
    annotations: &BTreeMap<String, String>,
    errors: &mut ErrorList,
) {
    for (key, value) in annotations {
        // Kubernetes allows upper case in the prefix here.
        errors.all_invalid(at, key, name::qualified_name(&key.to_lowercase()));
        if let Some(why) = docker::fault(key, value) {
            errors.invalid(&at.key(key), value, &why);
        }
    }
    let bytes: usize = annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > MAX_ANNOTATION_BYTES {
        errors.too_long(at, MAX_ANNOTATION_BYTES);
    }
}

fn check_owners(owners: &[OwnerReference], errors: &mut ErrorList) {
    let at = META.child("ownerReferences");
    for (i, owner) in owners.iter().enumerate() {
        let at = at.index(i);
        let fields = [
            ("apiVersion", &owner.api_version),
            ("kind", &owner.kind),
            ("name", &owner.name),
            ("uid", &owner.uid),
        ];
        for (field, _) in fields.iter().filter(|(_, value)| value.is_empty()) {
            errors.required(&at.child(field), "must not be empty");
        }
    }
    let controllers: Vec<_> = owners.iter().filter(|o| o.controller == Some(true)).collect();
    if let [first, second, ..] = controllers[..] {
        let why = format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {} and {}",
            first.name, second.name
        );
        errors.invalid(&at, owners.len(), &why);
    }
}

/// Rejects new finalizers on an object that is being deleted. Other forbidden changes of metadata
/// are not errors: the API server restores the old values before it validates.
fn check_new_finalizers(new: &ObjectMeta, old: &ObjectMeta, errors: &mut ErrorList) {
    if old.deletion_timestamp.is_none() {
        return;
    }
    let is_new = |finalizer: &&String| !old.finalizers.iter().flatten().any(|o| o == *finalizer);
    let added: Vec<&String> = new.finalizers.iter().flatten().filter(is_new).collect();
    if !added.is_empty() {
        let why = format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers {added:?}"
        );
        errors.forbidden(&META.child("finalizers"), &why);
    }
}
