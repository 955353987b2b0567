//! Finds unknown fields: those that disappear when an object is decoded as its kind and encoded
//! again.

use std::io;

use serde::{Serialize, Serializer};
use serde_json::Value;

use super::FieldPath;

/// The paths of the members of `object` that are not in `known`, the JSON of the object after
/// decoding and encoding. `at` is the path of `object` itself.
pub(crate) fn unknown_members(object: &Value, known: &[u8], at: &FieldPath<'_>) -> Vec<String> {
    let mut paths = Vec::new();
    // Most objects have no unknown fields, and both encoders sort the members.
    if !has_text(object, known)
        && let Ok(known) = serde_json::from_slice(known)
    {
        collect_unknown(object, &known, at, &mut paths);
    }
    paths
}

/// Whether `text` is the JSON of the value without its null members.
fn has_text(value: &Value, text: &[u8]) -> bool {
    let mut expected = ExpectedText(text);
    serde_json::to_writer(&mut expected, &WithoutNulls(value)).is_ok() && expected.0.is_empty()
}

/// A value without its null members, which count as absent.
struct WithoutNulls<'v>(&'v Value);

impl Serialize for WithoutNulls<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Object(members) => {
                let members = members.iter().filter(|(_, value)| !value.is_null());
                serializer.collect_map(members.map(|(name, value)| (name, WithoutNulls(value))))
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(WithoutNulls)),
            value => value.serialize(serializer),
        }
    }
}

/// The rest of a text. Writing anything else fails.
struct ExpectedText<'t>(&'t [u8]);

impl io::Write for ExpectedText<'_> {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        self.0 = self.0.strip_prefix(part).ok_or(io::ErrorKind::InvalidData)?;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn collect_unknown(object: &Value, known: &Value, at: &FieldPath<'_>, paths: &mut Vec<String>) {
    const MAX_PATHS: usize = 100;
    if paths.len() >= MAX_PATHS {
        return;
    }
    match (object, known) {
        (Value::Object(object), Value::Object(known)) => {
            for (key, value) in object.iter().filter(|(_, v)| !v.is_null()) {
                match known.get(key) {
                    Some(known) => collect_unknown(value, known, &at.child(key), paths),
                    None if paths.len() < MAX_PATHS => paths.push(at.child(key).to_string()),
                    None => return,
                }
            }
        }
        (Value::Array(items), Value::Array(known_items)) => {
            for (i, (item, known)) in items.iter().zip(known_items).enumerate() {
                collect_unknown(item, known, &at.index(i), paths);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;
    use crate::resource;
    use crate::validate::{read, unknown_fields};

    #[test]
    fn unknown_fields_are_reported_with_their_paths() {
        let pod = json!({
            "metadata": {"labels": {"any": "thing"}, "nmae": "x", "managedFields": [{"fieldsV1": {"f:x": {}}}]},
            "spec": {
                "containers": [{"name": "c", "imagee": "x", "resources": {"limits": {"cpu": 1, "x.y/z": "1"}}}],
                "volumes": null,
                "foo": {"bar": 1},
            },
        });
        let mut unknown = unknown_fields(resource::PODS, &pod).unwrap();
        unknown.sort();
        assert_eq!(unknown, ["metadata.nmae", "spec.containers[0].imagee", "spec.foo"]);
    }

    #[test]
    fn the_text_of_an_object_is_that_of_its_type() {
        // As clients in Go send it.
        let mut pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"creationTimestamp": null, "name": "p", "labels": {"a": "b"}},
            "spec": {
                "containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}], "resources": {}}],
                "hostNetwork": true,
                "hostname": "h",
            },
            "status": {},
        });
        let known = serde_json::to_vec(&read::<Pod>(&pod).unwrap()).unwrap();
        assert!(has_text(&pod, &known));
        for created in [json!("2026-11-23T10:00:00Z"), Value::Null] {
            pod["metadata"]["creationTimestamp"] = created;
            assert!(unknown_fields(resource::PODS, &pod).unwrap().is_empty());
        }
        pod["spec"]["unknown"] = json!(1);
        assert!(!has_text(&pod, &known) && !has_text(&json!({}), &known));
    }

    #[test]
    fn the_number_of_reported_fields_is_limited() {
        let wide: Value = (0..1000).map(|n| (format!("f{n}"), json!(1))).collect();
        assert_eq!(unknown_fields(resource::PODS, &wide).unwrap().len(), 100);
    }

    #[test]
    fn kinds_without_a_type_have_unknown_fields_only_in_the_metadata() {
        let object = json!({"metadata": {"name": "x", "nmae": "y"}, "spec": {"any": "thing"}});
        let names = resource::CustomNames::new("example.com", "Widget", "widgets", &["v1"]);
        let widgets = resource::CustomResources::default().intern(&names).unwrap().served[0];
        let unknown = unknown_fields(widgets, &object).unwrap();
        assert_eq!(unknown, ["metadata.nmae"]);
    }
}
