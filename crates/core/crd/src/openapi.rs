//! The schema of a version as the OpenAPI documents publish it.

use serde_json::{Map, Value, json};

use crate::json::{list, strings};
use crate::schema::{
    CONSTRAINTS, EMBEDDED_RESOURCE, INT_OR_STRING, JUNCTORS, PRESERVE_UNKNOWN, STRUCTURE,
};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// A version of OpenAPI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenApi {
    /// It cannot say everything. What is left out never makes a client refuse a valid object.
    V2,
    V3,
}

/// Converts an `openAPIV3Schema`.
pub(crate) fn publish(mut schema: Value, form: OpenApi) -> Value {
    let is_opaque = form == OpenApi::V2 && schema[PRESERVE_UNKNOWN] == true;
    let Some(root) = schema.as_object_mut().filter(|_| !is_opaque) else {
        return json!({"type": "object"});
    };
    convert(root, form);
    add_resource_fields(root, form);
    schema
}

/// The schemas directly below one.
pub(crate) fn schemas_below(
    schema: &mut Map<String, Value>,
) -> impl Iterator<Item = &mut Map<String, Value>> {
    let below = schema.iter_mut().flat_map(|(keyword, value)| match (keyword.as_str(), value) {
        ("properties", Value::Object(properties)) => properties.values_mut().collect(),
        ("allOf" | "anyOf" | "oneOf", Value::Array(schemas)) => schemas.iter_mut().collect(),
        ("items" | "additionalProperties" | "not", value) => vec![value],
        _ => Vec::new(),
    });
    below.filter_map(Value::as_object_mut)
}

/// The `anyOf` by which a schema may spell out `x-kubernetes-int-or-string`.
pub(crate) fn is_int_or_string(any_of: &Value) -> bool {
    list(any_of).len() == 2 && *any_of == int_or_string()
}

fn int_or_string() -> Value {
    json!([{"type": "integer"}, {"type": "string"}])
}

fn has(schema: &Map<String, Value>, flag: &str) -> bool {
    schema.get(flag) == Some(&Value::Bool(true))
}

fn convert(schema: &mut Map<String, Value>, form: OpenApi) {
    schema
        .retain(|key, _| CONSTRAINTS.contains(&key.as_str()) || STRUCTURE.contains(&key.as_str()));
    match form {
        OpenApi::V2 => reduce(schema),
        OpenApi::V3 if has(schema, INT_OR_STRING) => spell_out_int_or_string(schema),
        OpenApi::V3 => {}
    }
    schemas_below(schema).for_each(|below| convert(below, form));
    if has(schema, EMBEDDED_RESOURCE) && (form == OpenApi::V3 || !has(schema, PRESERVE_UNKNOWN)) {
        add_resource_fields(schema, form);
        if let Value::Array(required) = schema.entry("required").or_insert_with(|| json!([])) {
            for name in ["kind", "apiVersion"].map(Value::from) {
                if !required.contains(&name) {
                    required.push(name);
                }
            }
        }
    }
}

fn spell_out_int_or_string(schema: &mut Map<String, Value>) {
    let all_of = schema.get("allOf").unwrap_or(&Value::Null);
    if schema.get("anyOf").is_some_and(is_int_or_string) || is_int_or_string(&all_of[0]["anyOf"]) {
        return;
    }
    if schema.contains_key("anyOf") {
        let first = json!({"anyOf": int_or_string()});
        let all_of = [first].into_iter().chain(list(all_of).iter().cloned()).collect();
        schema.insert("allOf".to_owned(), all_of);
    } else {
        schema.insert("anyOf".to_owned(), int_or_string());
    }
}

/// Removes what version 2 cannot say, and what its clients would then take too strictly.
fn reduce(schema: &mut Map<String, Value>) {
    let (is_nullable, preserves) = (has(schema, "nullable"), has(schema, PRESERVE_UNKNOWN));
    schema.retain(|key, value| match key.as_str() {
        "not" | "nullable" | "default" => false,
        "items" | "properties" => !is_nullable && !preserves,
        "type" => !is_nullable && !(preserves && (*value == "array" || *value == "object")),
        key => !JUNCTORS.contains(&key),
    });
    let field = |key: &str| schema.get(key).unwrap_or(&Value::Null);
    let may_be_null = |name: &str| {
        field("properties")[name]["nullable"] == true
            || field("additionalProperties")["nullable"] == true
    };
    let required: Value = strings(field("required")).filter(|name| !may_be_null(name)).collect();
    if list(&required).is_empty() {
        schema.remove("required");
    } else {
        schema.insert("required".to_owned(), required);
    }
}

fn add_resource_fields(schema: &mut Map<String, Value>, form: OpenApi) {
    let mut metadata = match form {
        OpenApi::V2 => json!({"$ref": format!("#/definitions/{OBJECT_META}")}),
        OpenApi::V3 => json!({"allOf": [{"$ref": format!("#/components/schemas/{OBJECT_META}")}]}),
    };
    metadata["description"] = "Standard object's metadata.".into();
    let string = |description: &str| json!({"type": "string", "description": description});
    if let Value::Object(properties) = schema.entry("properties").or_insert_with(|| json!({})) {
        let api_version =
            string("APIVersion defines the group and version of the object's schema.");
        properties.insert("apiVersion".to_owned(), api_version);
        properties.insert("kind".to_owned(), string("Kind is the object's type, in CamelCase."));
        properties.insert("metadata".to_owned(), metadata);
    }
}
