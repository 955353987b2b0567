//! The metadata of a custom resource, and of those embedded in it: it is cut to the fields of
//! `ObjectMeta`, whatever the schema says.

use pontoon_model::times;
use pontoon_model::validate::{FieldPath, name};
use serde_json::{Map, Value};

use crate::causes::{Causes, MAX_CAUSES, Shown};
use crate::json::{is_empty, list, members, strings, text};

/// Kubernetes' limit on the annotations of an object.
const MAX_ANNOTATION_BYTES: u32 = 256 << 10;
const OWNER_NAMES: [&str; 4] = ["apiVersion", "kind", "name", "uid"];
const MANAGER_NAMES: [&str; 5] =
    ["apiVersion", "fieldsType", "manager", "operation", "subresource"];
const OWNER_FLAGS: [&str; 2] = ["blockOwnerDeletion", "controller"];

/// A field that every resource has is of the wrong type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: Invalid value: {value}: {why}")]
pub struct BadMetadata {
    pub(crate) field: String,
    value: String,
    why: &'static str,
}

impl BadMetadata {
    pub(crate) fn new(at: &FieldPath<'_>, value: &Value, why: &'static str) -> Self {
        Self { field: at.to_string(), value: value.show(), why }
    }

    pub(crate) fn why(&self) -> &'static str {
        self.why
    }
}

/// What becomes of a field of metadata.
pub(crate) enum Verdict {
    Keep,
    /// Go omits it.
    Empty,
    Unknown,
    /// It has the wrong type, for this reason.
    Malformed(&'static str),
}

pub(crate) fn judge(name: &str, value: &Value) -> Verdict {
    let is_text = |value: &Value| value.is_string() || value.is_null();
    let (fits, why) = match name {
        "name" | "generateName" | "namespace" | "selfLink" | "uid" | "resourceVersion" => {
            (value.is_string(), "must be a string")
        }
        "creationTimestamp" | "deletionTimestamp" => (is_time(value), "must be a time in RFC 3339"),
        "deletionGracePeriodSeconds" if value.is_i64() => return Verdict::Keep,
        "generation" | "deletionGracePeriodSeconds" => (value.is_i64(), "must be an integer"),
        "labels" | "annotations" => {
            let fits = value.as_object().is_some_and(|map| map.values().all(is_text));
            (fits, "must be a map of strings")
        }
        "finalizers" => {
            let fits = value.is_array() && list(value).iter().all(Value::is_string);
            (fits, "must be a list of strings")
        }
        "ownerReferences" => {
            let fits = value.is_array() && list(value).iter().all(is_owner);
            (fits, "must be a list of owner references")
        }
        "managedFields" => {
            let fits = value.is_array() && list(value).iter().all(is_manager);
            (fits, "must be a list of managed fields entries")
        }
        _ => return Verdict::Unknown,
    };
    if value.is_null() || (fits && is_empty(value)) {
        return Verdict::Empty;
    }
    if fits { Verdict::Keep } else { Verdict::Malformed(why) }
}

fn is_time(value: &Value) -> bool {
    times::is_readable(text(value))
}

fn is_manager(entry: &Value) -> bool {
    entry.is_object()
        && MANAGER_NAMES.iter().all(|name| entry[name].is_string() || entry[name].is_null())
        && (entry["time"].is_null() || is_time(&entry["time"]))
}

fn is_owner(owner: &Value) -> bool {
    owner.is_object()
        && OWNER_NAMES.iter().all(|name| owner[name].is_string() || owner[name].is_null())
        && OWNER_FLAGS.iter().all(|name| owner[name].is_boolean() || owner[name].is_null())
}

pub(crate) fn is_owner_field(name: &str) -> bool {
    OWNER_NAMES.contains(&name) || OWNER_FLAGS.contains(&name)
}

/// Validates the `apiVersion`, `kind` and `metadata` of an embedded resource.
pub(crate) fn check_embedded(
    resource: &Map<String, Value>,
    at: &FieldPath<'_>,
    causes: &mut Causes,
) {
    for field in ["apiVersion", "kind"] {
        let at = at.child(field);
        match resource.get(field).map(|value| value.as_str().ok_or(value)) {
            None => causes.required(at, ""),
            Some(Err(value)) => causes.invalid(at, value, "must be a string"),
            Some(Ok("")) => causes.invalid(at, "", "must not be empty"),
            Some(Ok(kind)) if field == "kind" => check_kind(kind, &at, causes),
            Some(Ok(version)) if version.matches('/').count() > 1 => {
                causes.invalid(at, version, &format!("unexpected GroupVersion string: {version}"));
            }
            Some(Ok(_)) => {}
        }
    }
    if let Some(metadata) = resource.get("metadata") {
        check_metadata(metadata, &at.child("metadata"), causes);
    }
}

/// Validates the name of a kind.
pub(crate) fn check_kind(kind: &str, at: &FieldPath<'_>, causes: &mut Causes) {
    let reasons = name::dns_label_1035(&kind.to_lowercase()).join(",");
    if !reasons.is_empty() {
        let why = format!("may have mixed case, but should otherwise match: {reasons}");
        causes.invalid(at, kind, &why);
    }
}

fn check_metadata(metadata: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    let (own_name, prefix) = (text(&metadata["name"]), text(&metadata["generateName"]));
    causes.all_invalid(at.child("generateName"), prefix, name::path_segment(&format!("{prefix}a")));
    causes.all_invalid(at.child("name"), own_name, name::path_segment(own_name));
    if let Some(namespace) = metadata["namespace"].as_str() {
        causes.all_invalid(at.child("namespace"), namespace, name::dns_label(namespace));
    }
    if let Some(generation) = metadata["generation"].as_i64().filter(|value| *value < 0) {
        causes.invalid(at.child("generation"), generation, "must be greater than or equal to 0");
    }
    for (key, value) in members(&metadata["labels"]) {
        causes.all_invalid(at.child("labels"), key, name::qualified_name(key));
        causes.all_invalid(at.child("labels"), text(value), name::label_value(text(value)));
    }
    let mut bytes = 0;
    for (key, value) in members(&metadata["annotations"]) {
        causes.all_invalid(at.child("annotations"), key, name::qualified_name(&key.to_lowercase()));
        bytes += key.len() + text(value).len();
    }
    if bytes > MAX_ANNOTATION_BYTES as usize {
        causes.too_long(at.child("annotations"), MAX_ANNOTATION_BYTES.into());
    }
    let at_owners = at.child("ownerReferences");
    for owner in list(&metadata["ownerReferences"]) {
        for field in OWNER_NAMES.into_iter().filter(|field| text(&owner[field]).is_empty()) {
            let what = if field == "apiVersion" { "version " } else { "" };
            causes.invalid(at_owners.child(field), "", &format!("{what}must not be empty"));
        }
    }
    for finalizer in strings(&metadata["finalizers"]) {
        causes.all_invalid(at.child("finalizers"), finalizer, name::qualified_name(finalizer));
    }
}

/// The warnings about finalizers that a write adds.
pub(crate) fn finalizer_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let old = old.map_or(&Value::Null, |old| &old["metadata"]["finalizers"]);
    let is_standard = |name: &str| ["orphan", "foregroundDeletion", "kubernetes"].contains(&name);
    let unqualified = strings(&new["metadata"]["finalizers"])
        .filter(|name| !name.contains('/') && !is_standard(name))
        .take(MAX_CAUSES)
        .filter(|name| strings(old).all(|known| known != *name));
    let warning = |name: &str| {
        let path = if name.contains('.') { " including a path (/)" } else { "" };
        format!(
            "metadata.finalizers: {}: prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers",
            name.show()
        )
    };
    unqualified.map(warning).collect()
}
