//! The annotation in which client-side `kubectl apply` keeps its configuration. A server-side apply
//! by `kubectl` takes over the fields in it, and keeps it up to date, so that both can be mixed.

use serde_json::{Value, json};

use super::changes::{FieldChanges, fields_of};
use super::field_set::FieldSet;
use super::schema::MergeRules;
use crate::names::ANNOTATION_LAST_APPLIED;
use crate::quantity;

/// Kubernetes' limit on the annotations of an object.
const MAX_ANNOTATIONS_BYTES: usize = 256 << 10;

/// Whether the annotation concerns this manager. Others leave it alone.
pub(super) fn is_synchronized(manager: &str) -> bool {
    manager == "kubectl"
}

fn annotation(object: &Value) -> Option<&str> {
    let text =
        object.get("metadata")?.get("annotations")?.get(ANNOTATION_LAST_APPLIED)?.as_str()?;
    (!text.is_empty()).then_some(text)
}

/// The fields of the annotation whose values are still those of the object.
pub(super) fn fields(rules: MergeRules<'_>, object: &Value) -> FieldSet {
    let (resource, schema) = (rules.resource, rules.schema());
    let configuration = annotation(object).and_then(|text| serde_json::from_str(text).ok());
    let Some(mut configuration): Option<Value> = configuration else { return FieldSet::default() };
    if configuration["apiVersion"] != json!(resource.api_version()) {
        return FieldSet::default();
    }
    quantity::canonicalize(resource, &mut configuration, Some(object));
    let changes = FieldChanges::between(schema, &configuration, object, |_| true);
    fields_of(schema, &configuration).without(&changes.set).without(&changes.removed)
}

/// Updates the annotation, if the object has it.
pub(super) fn synchronize(object: &mut Value, configuration: &Value) {
    if annotation(object).is_none() {
        return;
    }
    let mut configuration = configuration.clone();
    let annotations = configuration.pointer_mut("/metadata/annotations");
    if let Some(Value::Object(annotations)) = annotations {
        annotations.remove(ANNOTATION_LAST_APPLIED);
    }
    let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") else {
        return;
    };
    annotations
        .insert(ANNOTATION_LAST_APPLIED.to_owned(), Value::String(format!("{configuration}\n")));
    let length = |(key, value): (&String, &Value)| key.len() + value.as_str().map_or(0, str::len);
    if annotations.iter().map(length).sum::<usize>() > MAX_ANNOTATIONS_BYTES {
        annotations.remove(ANNOTATION_LAST_APPLIED);
    }
}
