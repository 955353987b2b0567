//! CustomResourceDefinitions. Only their metadata and the types of their fields are checked here:
//! the rest needs schemas and CEL, and is in `pontoon-crd`.
//!
//! They have no Rust type. A definition can have tens of thousands of schemas, and to decode those
//! would take megabytes for each check, and round their integers.

use serde_json::Value;

use crate::defaults::with;
use crate::object::TypedSlot;
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::resource::{Resource, Strategy, Untyped, resource, status};
use crate::validate::definition_shape::DEFINITION;
use crate::validate::{BadValue, ErrorList, FieldPath};

/// The resource `customresourcedefinitions`.
pub const CUSTOM_RESOURCE_DEFINITIONS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    namespaced: false,
    subresources: &[status("apiextensions.k8s.io", "v1", "CustomResourceDefinition")],
    has_generation: true,
    status_metadata: &[],
    merge: &MergeType {
        name: "CustomResourceDefinition",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "status",
                &MergeType {
                    name: "CustomResourceDefinitionStatus",
                    fields: &[MergeField::applied_by("conditions", &["type"])],
                },
            ),
        ],
    },
    strategy: &DefinitionStrategy,
    ..resource!(
        "apiextensions.k8s.io",
        "v1",
        "CustomResourceDefinition",
        "customresourcedefinition",
        "customresourcedefinitions"
    )
};

struct DefinitionStrategy;

impl Strategy for DefinitionStrategy {
    fn prepare_for_create(&self, object: &mut Value) {
        with(Some(object), |definition| drop(definition.remove("status")));
    }

    fn validate(
        &self,
        resource: &Resource,
        object: &Value,
        errors: &mut ErrorList,
    ) -> Result<TypedSlot, BadValue> {
        DEFINITION.check(&FieldPath::WHOLE, object, &mut |_| {})?;
        Untyped.validate(resource, object, errors)
    }

    fn validate_update(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        self.validate_metadata(resource, new, old, errors)
    }

    fn validate_metadata(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        DEFINITION.check(&FieldPath::WHOLE, new, &mut |_| {})?;
        Untyped.validate_metadata(resource, new, old, errors)
    }

    fn validate_types(&self, object: &Value) -> Result<(), BadValue> {
        DEFINITION.check(&FieldPath::WHOLE, object, &mut |_| {})?;
        Untyped.validate_types(object)
    }

    fn unknown_fields(&self, object: &Value) -> Result<Vec<String>, BadValue> {
        const MAX_PATHS: usize = 100;
        let mut paths = Untyped.unknown_fields(object)?;
        DEFINITION.check(&FieldPath::WHOLE, object, &mut |at| {
            if paths.len() < MAX_PATHS {
                paths.push(at.to_string());
            }
        })?;
        Ok(paths)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::object::Object;
    use crate::validate;

    const SCHEMA: &str = "spec.versions[0].schema.openAPIV3Schema";

    fn definition(schema: Value) -> Value {
        let version = json!({"name": "v1", "schema": {"openAPIV3Schema": schema}});
        json!({"metadata": {"name": "widgets.example.com"}, "spec": {"versions": [version]}})
    }

    #[test]
    fn values_in_schemas_are_stored_exactly() {
        let values = json!({
            "default": null, "enum": [null, "", {"labels": null}], "example": {"a": [null]},
            "maximum": i64::MAX, "required": [], "description": "",
        });
        let sent = json!({"properties": {"limits": values, "data": null}, "items": null});
        let kept = definition(json!({"properties": {"limits": values, "data": {}}}));
        let object = Object::from_value(&RESOURCE, definition(sent), 1).unwrap();
        let read = Object::from_stored(&RESOURCE, object.stored(), 1).unwrap();
        assert_eq!(read.value().unwrap()["spec"], kept["spec"]);
        assert_eq!(validate::create(&RESOURCE, &kept), Ok(Vec::new()));
    }

    #[test]
    fn wrong_types_and_unknown_fields_have_their_paths() {
        for (schema, path) in [
            (json!({"properties": {"a": {"maxLength": "3"}}}), "properties.a.maxLength"),
            (json!({"items": [{"not": {"required": [1]}}]}), "items[0].not.required[0]"),
            (json!({"additionalProperties": {"type": []}}), "additionalProperties.type"),
            (json!({"additionalProperties": 1}), "additionalProperties"),
        ] {
            let reason = validate::create(&RESOURCE, &definition(schema)).unwrap_err().reason;
            assert!(reason.starts_with(&format!("{SCHEMA}.{path}: invalid type")), "{reason}");
        }
        let schema = json!({"items": {"readOnly": true}, "default": {"any": 1}});
        let unknown = validate::unknown_fields(&RESOURCE, &definition(schema)).unwrap();
        assert_eq!(unknown, [format!("{SCHEMA}.items.readOnly")]);
    }
}
