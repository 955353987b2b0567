//! Compares an object with the schema of its kind. For most objects that shows, without decoding
//! them, that all fields are known and have the right types. The others are decoded, which finds
//! the words for what is wrong. The schemas are generated from the types that decode.

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::resource::{self, CUSTOM_RESOURCE_DEFINITIONS, Resource};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::openapi::{SCHEMAS, referenced_schema, schema_name};

/// All schemas by name.
static NAMED: LazyLock<BTreeMap<&str, NamedSchema>> = LazyLock::new(|| {
    let texts: BTreeMap<&str, &RawValue> = serde_json::from_str(SCHEMAS).unwrap_or_default();
    let named = |(name, text)| (name, NamedSchema { text, shape: OnceLock::new() });
    texts.into_iter().map(named).collect()
});

/// The schemas of the built-in kinds. Definitions are not decoded by the type of theirs.
static KINDS: LazyLock<Vec<(&Resource, &NamedSchema)>> = LazyLock::new(|| {
    let kinds = resource::ALL.iter().copied().filter(|kind| *kind != CUSTOM_RESOURCE_DEFINITIONS);
    let schema = |kind: &Resource| NAMED.get(&*schema_name(kind.group, kind.version, kind.kind));
    kinds.filter_map(|kind| Some((kind, schema(kind)?))).collect()
});

/// A schema, which is read on first use.
struct NamedSchema {
    text: &'static RawValue,
    shape: OnceLock<Shape>,
}

/// The values that a type certainly accepts.
enum Shape {
    Any,
    Flag,
    Int32,
    Int64,
    IntOrText,
    Text,
    Base64,
    Time,
    List(Box<Shape>),
    Map(Box<Shape>),
    Struct(Fields),
    Named(&'static NamedSchema),
    /// Only the decoder knows.
    Unknown,
}

struct Fields {
    shapes: Vec<(String, Shape)>,
    /// Other required fields have a default.
    required_times: Vec<String>,
}

/// True only if the object can be decoded as its kind, and has no unknown fields.
pub(crate) fn fits_schema(resource: &Resource, object: &Value) -> bool {
    let kind = KINDS.iter().find(|(kind, _)| std::ptr::eq(*kind, resource));
    let Some(Shape::Struct(fields)) = kind.map(|(_, schema)| schema.shape()) else { return false };
    let fits = |(name, value): (&String, &Value)| match name.as_str() {
        "apiVersion" => *value == resource.api_version(),
        "kind" => *value == resource.kind,
        _ => fields.accepts(name, value),
    };
    object.as_object().is_some_and(|members| members.iter().all(fits))
}

impl NamedSchema {
    fn shape(&self) -> &Shape {
        let read = || Shape::of(&serde_json::from_str(self.text.get()).unwrap_or_default());
        self.shape.get_or_init(read)
    }
}

impl Shape {
    fn of(schema: &Value) -> Self {
        if let Some(name) = referenced_schema(schema) {
            return match name.rsplit('.').next() {
                Some("FieldsV1" | "RawExtension") => Self::Any,
                Some("IntOrString") => Self::IntOrText,
                Some("Quantity") => Self::Text,
                Some("MicroTime" | "Time") => Self::Time,
                _ => NAMED.get(name).map_or(Self::Unknown, Self::Named),
            };
        }
        match (schema["type"].as_str(), schema["format"].as_str()) {
            (Some("boolean"), None) => Self::Flag,
            (Some("integer"), Some("int32")) => Self::Int32,
            (Some("integer"), Some("int64")) => Self::Int64,
            (Some("string"), None) => Self::Text,
            (Some("string"), Some("byte")) => Self::Base64,
            (Some("array"), None) => Self::List(Box::new(Self::of(&schema["items"]))),
            (Some("object"), None) => match schema.get("additionalProperties") {
                Some(entry) => Self::Map(Box::new(Self::of(entry))),
                None => Self::Struct(Fields::of(schema)),
            },
            _ => Self::Unknown,
        }
    }

    fn accepts(&self, value: &Value) -> bool {
        match (self, value) {
            (Self::Any, _)
            | (Self::Flag, Value::Bool(_))
            | (Self::Text | Self::IntOrText, Value::String(_)) => true,
            (Self::Int32 | Self::IntOrText, _) => i32::deserialize(value).is_ok(),
            (Self::Int64, _) => value.is_i64(),
            (Self::Base64, _) => ByteString::deserialize(value).is_ok(),
            (Self::Time, _) => Time::deserialize(value).is_ok(),
            (Self::List(shape), Value::Array(items)) => {
                items.iter().all(|item| shape.accepts(item))
            }
            (Self::Map(shape), Value::Object(map)) => {
                map.values().all(|entry| shape.accepts(entry))
            }
            (Self::Struct(fields), Value::Object(members)) => {
                fields.required_times.iter().all(|name| !value[name].is_null())
                    && members.iter().all(|(name, member)| fields.accepts(name, member))
            }
            (Self::Named(schema), _) => schema.shape().accepts(value),
            _ => false,
        }
    }
}

impl Fields {
    fn of(schema: &Value) -> Self {
        // A kind accepts only its own names, also inside another object.
        let is_kind = schema["properties"].get("metadata").is_some();
        let properties = schema["properties"].as_object().into_iter().flatten();
        let shapes: Vec<_> = properties
            .filter(|(name, _)| !is_kind || !["apiVersion", "kind"].contains(&name.as_str()))
            .map(|(name, property)| (name.clone(), Shape::of(property)))
            .collect();

        let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
        let times = shapes.iter().filter(|(_, shape)| matches!(shape, Shape::Time));
        let times = times.map(|(name, _)| name.clone());
        let required_times =
            times.filter(|time| required.iter().any(|name| name == time)).collect();
        Self { shapes, required_times }
    }

    fn accepts(&self, name: &str, value: &Value) -> bool {
        let field = self.shapes.iter().find(|(known, _)| known == name);
        field.is_some_and(|(_, shape)| value.is_null() || shape.accepts(value))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::PODS;
    use pontoon_model::validate;
    use serde_json::json;

    use super::*;

    const TIME: &str = "2026-01-02T03:04:05Z";

    /// Calls `visit` with values that have each of the probes at each path below the shape.
    fn probe(shape: &Shape, probes: &[Value], visit: &mut dyn FnMut(Value)) {
        probes.iter().cloned().for_each(&mut *visit);
        let shape = if let Shape::Named(schema) = shape { schema.shape() } else { shape };
        let object = |name: &str, value: Value| Value::from_iter([(name, value)]);
        match shape {
            Shape::List(item) => probe(item, probes, &mut |value| visit(vec![value].into())),
            Shape::Map(entry) => probe(entry, probes, &mut |value| visit(object("a", value))),
            Shape::Struct(fields) => {
                for (name, field) in &fields.shapes {
                    probe(field, probes, &mut |value| {
                        let times = fields.required_times.iter().map(|time| (time, json!(TIME)));
                        visit(times.chain([(name, value)]).collect());
                    });
                }
            }
            _ => {}
        }
    }

    #[test]
    fn what_fits_the_schema_is_decoded_without_unknown_fields() {
        let probes = json!([
            null, true, -1, 1.5, 1_u64 << 31, u64::MAX, "", "?", "YQ==", TIME, [], {},
            {"unknown": "a"}, {"kind": ""}, {"apiVersion": null},
        ]);
        let mut fitting = 0;
        for (kind, schema) in KINDS.iter() {
            probe(schema.shape(), probes.as_array().unwrap(), &mut |object| {
                if fits_schema(kind, &object) {
                    assert_eq!(validate::unknown_fields(kind, &object), Ok(Vec::new()), "{object}");
                    fitting += 1;
                }
            });
        }
        assert!(fitting > 10_000, "{fitting}");
    }

    #[test]
    fn a_pod_of_kubectl_fits() {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "status": {},
            "metadata": {"creationTimestamp": null, "managedFields": [{"fieldsV1": {"f:a": {}}}]},
            "spec": {"containers": [{"name": "a", "resources": {"limits": {"cpu": "1"}}}]},
        });
        assert!(fits_schema(PODS, &pod));
    }
}
