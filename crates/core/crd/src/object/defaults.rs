//! The defaults of a CRD. It also loses the empty values that Go omits: tools that look for drift
//! expect that, and validation then only has to ask whether a keyword is there.

use serde_json::{Map, Value, json};

use crate::json::{is_empty, text};
use crate::openapi::schemas_below;
use crate::schema::{EMBEDDED_RESOURCE, INT_OR_STRING, LIST_KEYS, VALIDATIONS};

/// The keywords of a schema for which an empty value is the same as none.
const OMITTED_IF_EMPTY: [&str; 23] = [
    "$schema",
    "allOf",
    "anyOf",
    "definitions",
    "description",
    "enum",
    "exclusiveMaximum",
    "exclusiveMinimum",
    "format",
    "id",
    "nullable",
    "oneOf",
    "pattern",
    "patternProperties",
    "properties",
    "required",
    "title",
    "type",
    "uniqueItems",
    EMBEDDED_RESOURCE,
    INT_OR_STRING,
    LIST_KEYS,
    VALIDATIONS,
];

/// Sets the defaults of a CRD.
pub fn set_defaults(crd: &mut Value) {
    let Some(Value::Object(spec)) = crd.get_mut("spec") else { return };
    omit_empty(spec, &["preserveUnknownFields"]);
    let conversion = spec.entry("conversion").or_insert_with(|| json!({"strategy": "None"}));
    if let Some(Value::Object(service)) = conversion.pointer_mut("/webhook/clientConfig/service") {
        service.entry("port").or_insert(443.into());
    }
    if let Some(Value::Object(client)) = conversion.pointer_mut("/webhook/clientConfig") {
        omit_empty(client, &["caBundle"]);
    }
    if let Some(Value::Object(names)) = spec.get_mut("names") {
        omit_empty(names, &["singular", "listKind", "shortNames", "categories"]);
        let kind = names.get("kind").map_or("", text).to_owned();
        if !kind.is_empty() {
            names.entry("singular").or_insert_with(|| kind.to_lowercase().into());
            names.entry("listKind").or_insert_with(|| format!("{kind}List").into());
        }
    }
    objects_in(spec, "versions").for_each(set_version_defaults);
}

fn set_version_defaults(version: &mut Map<String, Value>) {
    omit_empty(version, &["deprecated", "additionalPrinterColumns", "selectableFields"]);
    for flag in ["served", "storage"] {
        version.entry(flag).or_insert(false.into());
    }
    for column in objects_in(version, "additionalPrinterColumns") {
        omit_empty(column, &["description", "format", "priority"]);
    }
    let schema = version.get_mut("schema").and_then(|schema| schema.get_mut("openAPIV3Schema"));
    if let Some(Value::Object(schema)) = schema {
        omit_empty_keywords(schema);
    }
}

fn omit_empty_keywords(schema: &mut Map<String, Value>) {
    omit_empty(schema, &OMITTED_IF_EMPTY);
    for rule in objects_in(schema, VALIDATIONS) {
        omit_empty(rule, &["message", "messageExpression", "fieldPath"]);
    }
    schemas_below(schema).for_each(omit_empty_keywords);
}

/// Removes all nulls, and these fields if they are empty.
fn omit_empty(object: &mut Map<String, Value>, fields: &[&str]) {
    let is_omitted = |name: &str, value: &Value| is_empty(value) && fields.contains(&name);
    object.retain(|name, value| !value.is_null() && !is_omitted(name, value));
}

fn objects_in<'v>(
    object: &'v mut Map<String, Value>,
    list: &str,
) -> impl Iterator<Item = &'v mut Map<String, Value>> + use<'v> {
    let items = object.get_mut(list).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter_map(Value::as_object_mut)
}
