//! Compares the fields whose times are rewritten with the schemas.

use std::collections::BTreeMap;

use pontoon_model::times::canonicalize;
use serde_json::{Value, json};

use crate::openapi::SCHEMAS;

const LOOSE: &str = "2026-01-02 03:04:05Z";

#[test]
fn all_times_are_stored_as_go_reads_them_and_no_text_changes() {
    let schemas: BTreeMap<String, Value> = serde_json::from_str(SCHEMAS).unwrap();
    let type_of = |schema: &Value| {
        let reference = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str());
        let name = reference.or(schema["type"].as_str()).unwrap_or_default();
        name.rsplit('.').next().unwrap().to_owned()
    };
    // Definitions are not rewritten: they refuse such times.
    for (kind, schema) in schemas.iter().filter(|(kind, _)| !kind.contains("apiextensions")) {
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let in_map = |time: &str| json!({"startTime": time});
            let (given, stored) =
                match (&*type_of(field), &*type_of(&field["additionalProperties"])) {
                    ("Time", _) => (json!(LOOSE), json!("2026-01-02T03:04:05Z")),
                    ("MicroTime", _) => (json!(LOOSE), json!("2026-01-02T03:04:05.000000Z")),
                    (_, "Time") => (in_map(LOOSE), in_map("2026-01-02T03:04:05Z")),
                    ("string", _) => (json!(LOOSE), json!(LOOSE)),
                    ("RawExtension" | "FieldsV1", _) | (_, "string") => {
                        (in_map(LOOSE), in_map(LOOSE))
                    }
                    _ => continue,
                };
            let mut object = json!({name: given});
            canonicalize(&mut object);
            assert_eq!(object[name], stored, "{kind}.{name}");
        }
    }
}
