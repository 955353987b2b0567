//! Compares what becomes of `null` in each map and list of each kind with the schemas.

use std::collections::BTreeMap;

use pontoon_model::defaults::remove_nulls;
use pontoon_model::resource::{self, Resource};
use serde_json::{Value, json};

use crate::openapi::{SCHEMAS, schema_name};

type Schemas = BTreeMap<String, Value>;

/// The schema itself, or the one to which it refers.
fn resolve<'s>(schemas: &'s Schemas, schema: &'s Value) -> &'s Value {
    let reference = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str());
    reference.map_or(schema, |name| &schemas[name.trim_start_matches("#/definitions/")])
}

/// A value with all fields: each list and map has a `null`, and each scalar is one.
fn full_of_nulls(schemas: &Schemas, schema: &Value) -> Value {
    let schema = resolve(schemas, schema);
    if let Some(fields) = schema["properties"].as_object() {
        let fields = fields.iter().filter(|(name, _)| *name != "managedFields");
        fields.map(|(name, field)| (name.clone(), full_of_nulls(schemas, field))).collect()
    } else if schema["type"] == "array" {
        json!([null, full_of_nulls(schemas, &schema["items"])])
    } else if schema["additionalProperties"].is_object() {
        json!({"key": null})
    } else {
        Value::Null
    }
}

/// Asserts that the value has the schema's type, and that its maps and lists have kept their size.
fn check(schemas: &Schemas, schema: &Value, value: &Value, path: &str) {
    let schema = resolve(schemas, schema);
    match value {
        Value::Object(members) if schema["additionalProperties"].is_object() => {
            let is_amounts = path.ends_with(".limits") || path.ends_with(".requests");
            let entry_type = &resolve(schemas, &schema["additionalProperties"])["type"];
            let has_type = |entry: &Value| match entry {
                Value::Array(_) => entry_type == "array",
                Value::Object(_) => entry_type == "object",
                _ => entry.is_string() && entry_type != "array" && entry_type != "object",
            };
            assert!(is_amounts || members.get("key").is_some_and(has_type), "{path}");
        }
        Value::Object(members) => {
            assert_eq!(schema["type"], "object", "{path}");
            for (name, member) in members {
                check(schemas, &schema["properties"][name], member, &format!("{path}.{name}"));
            }
        }
        Value::Array(items) => {
            assert_eq!(items.len(), 2, "{path}");
            items.iter().for_each(|item| check(schemas, &schema["items"], item, path));
        }
        // Quantities have no type.
        Value::String(_) if path.ends_with(".validValues") => {}
        Value::String(_) => assert_eq!(schema["type"], "string", "{path}"),
        Value::Number(_) => assert_eq!(schema["type"], "integer", "{path}"),
        Value::Bool(_) => assert_eq!(schema["type"], "boolean", "{path}"),
        Value::Null => panic!("{path} is null"),
    }
}

#[test]
fn null_becomes_the_zero_value_of_its_type_in_every_kind() {
    let schemas: Schemas = serde_json::from_str(SCHEMAS).unwrap();
    // The schema of a definition has no end.
    let others = ["pontoon.io", resource::CUSTOM_RESOURCE_DEFINITIONS.group];
    for resource in resource::ALL.iter().filter(|resource| !others.contains(&resource.group)) {
        let Resource { group, version, kind, .. } = **resource;
        let schema = &schemas[&schema_name(group, version, kind)];
        let mut object = full_of_nulls(&schemas, schema);
        remove_nulls(resource, &mut object);
        check(&schemas, schema, &object, kind);
    }
}
