//! Checks that a schema has only the keywords that CRDs support, and that Kubernetes' extensions
//! fit each other.

use std::collections::BTreeSet;

use pontoon_model::validate::FieldPath;
use serde_json::Value;

use super::structural::{each_junctor, expect};
use crate::causes::Causes;
use crate::json::{list, members, strings, text};
use crate::schema::{
    EMBEDDED_RESOURCE, INT_OR_STRING, Kind, LIST_KEYS, LIST_TYPE, MAP_TYPE, PRESERVE_UNKNOWN,
    RESOURCE_FIELDS,
};

const MAX_LIST_KEYS: u8 = 32;

const UNSUPPORTED: [&str; 6] =
    ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"];

/// The keywords that would be lost when `/status` is validated by the schema of `status` alone.
const NOT_AT_ROOT_WITH_STATUS: [&str; 16] = [
    "$schema",
    "additionalProperties",
    "allOf",
    "anyOf",
    "default",
    "enum",
    "maxProperties",
    "minProperties",
    "not",
    "nullable",
    "oneOf",
    EMBEDDED_RESOURCE,
    INT_OR_STRING,
    LIST_KEYS,
    LIST_TYPE,
    MAP_TYPE,
];

#[derive(Default)]
pub(super) struct Faults {
    pub(super) causes: Causes,
    /// A keyword with which it makes no sense to ask whether the schema is structural.
    pub(super) unsupported: Option<&'static str>,
}

/// Where in the whole schema one is.
#[derive(Clone, Copy, Default)]
struct Place<'p> {
    is_root: bool,
    /// Whether it is in the `apiVersion`, `kind` or `metadata` of a resource.
    is_in_metadata: bool,
    /// Where it is, if it must not have a default there.
    forbids_defaults: Option<(&'static str, &'p str)>,
}

pub(super) fn check_root(root: &Value, has_status: bool, at: &FieldPath<'_>, causes: &mut Causes) {
    let condition = "at the root of the schema if the status subresource is enabled";
    if has_status && root.get("type").is_some_and(|kind| kind != "object") {
        let why = format!("only \"object\" is allowed as the type {condition}");
        causes.invalid(at.child("type"), &root["type"], &why);
    } else if let Some(keyword) =
        NOT_AT_ROOT_WITH_STATUS.into_iter().find(|key| has_status && root.get(key).is_some())
    {
        let why = format!(
            "only [Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations] fields are allowed {condition}"
        );
        causes.invalid(at, keyword, &why);
    }
    if root["nullable"] == true {
        causes.forbidden(at.child("nullable"), "nullable cannot be true at the root");
    }
}

pub(super) fn check(root: &Value, at: &FieldPath<'_>) -> Faults {
    let mut faults = Faults::default();
    faults.schema(root, Place { is_root: true, ..Place::default() }, at);
    faults
}

impl Faults {
    fn schema(&mut self, schema: &Value, place: Place<'_>, at: &FieldPath<'_>) {
        if !schema.is_object() {
            return;
        }
        self.supported(schema, at);
        if let (Some(_), Some((within, field))) = (schema.get("default"), place.forbids_defaults) {
            self.causes
                .forbidden(at.child("default"), &format!("must not be set {within} {field}"));
        }
        if place.is_in_metadata && schema[EMBEDDED_RESOURCE] == true {
            let why = "must not be used inside of resource meta";
            self.causes.forbidden(at.child(EMBEDDED_RESOURCE), why);
        }
        let below = Place { is_root: false, ..place };
        if let Some(values) = schema.get("additionalProperties") {
            let at = at.child("additionalProperties");
            if schema.get("properties").is_some() && *values != true {
                self.causes
                    .forbidden(at, "additionalProperties and properties are mutual exclusive");
            }
            let in_map = ("inside additionalProperties applying to object", "metadata");
            let forbids_defaults = place.is_in_metadata.then_some(in_map);
            self.schema(values, Place { forbids_defaults, ..below }, &at);
        }
        for (name, property) in members(&schema["properties"]) {
            let mut below = below;
            if RESOURCE_FIELDS.contains(&name.as_str()) {
                below.is_in_metadata |= place.is_root || schema[EMBEDDED_RESOURCE] == true;
                if place.is_root {
                    below.forbids_defaults = Some(("in top-level", name.as_str()));
                }
            }
            self.schema(property, below, &at.child("properties").key(name));
        }
        each_junctor(schema, at, |_, _, nested, at| self.schema(nested, below, at));
        self.schema(&schema["items"], below, &at.child("items"));
        check_map_type(schema, at, &mut self.causes);
        check_list_type(schema, at, &mut self.causes);
    }

    fn supported(&mut self, schema: &Value, at: &FieldPath<'_>) {
        let types = Kind::NAMED.map(Kind::name);
        if let Some(kind) = schema["type"].as_str().filter(|kind| !types.contains(kind)) {
            self.causes.not_supported(at.child("type"), kind, types);
            if kind == "null" {
                let why = "type cannot be set to null, use nullable as an alternative";
                self.causes.forbidden(at.child("type"), why);
            }
        }
        for keyword in UNSUPPORTED.into_iter().filter(|keyword| schema.get(keyword).is_some()) {
            self.causes.forbidden(at.child(keyword), &format!("{keyword} is not supported"));
            self.unsupported = Some(keyword);
        }
        if schema.get("$schema").is_some() {
            self.unsupported = Some("schema");
        }
        if schema["items"].is_array() {
            let why = "items must be a schema object and not an array";
            self.causes.forbidden(at.child("items"), why);
            self.unsupported = Some("items");
        }
        if schema[PRESERVE_UNKNOWN] == false {
            self.causes.invalid(at.child(PRESERVE_UNKNOWN), false, "must be true or undefined");
            self.unsupported = Some(PRESERVE_UNKNOWN);
        }
        if schema["uniqueItems"] == true {
            let why =
                "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            self.causes.forbidden(at.child("uniqueItems"), why);
        }
    }
}

fn check_map_type(schema: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    let Some(map_type) = schema[MAP_TYPE].as_str() else { return };
    let why = format!("must be object if {MAP_TYPE} is specified");
    expect(text(&schema["type"]), "object", &at.child("type"), &why, causes);
    if map_type != "atomic" && map_type != "granular" {
        causes.not_supported(at.child(MAP_TYPE), map_type, ["atomic", "granular"]);
    }
}

fn check_list_type(schema: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    if schema.get(LIST_KEYS).is_some() {
        let why = format!("must be map if {LIST_KEYS} is non-empty");
        expect(text(&schema[LIST_TYPE]), "map", &at.child(LIST_TYPE), &why, causes);
    }
    let Some(list_type) = schema[LIST_TYPE].as_str() else { return };
    let why = format!("must be array if {LIST_TYPE} is specified");
    expect(text(&schema["type"]), "array", &at.child("type"), &why, causes);
    let (items, at_items) = (&schema["items"], at.child("items"));
    match list_type {
        "atomic" => return,
        "map" => check_list_keys(schema, at, causes),
        "set" => {
            let divided = match text(&items["type"]) {
                "array" => items.get(LIST_TYPE).filter(|kind| *kind != "atomic").map(|_| LIST_TYPE),
                "object" => (items[MAP_TYPE] != "atomic").then_some(MAP_TYPE),
                _ => None,
            };
            if let Some(keyword) = divided {
                let why = format!("must be atomic as item of a list with {LIST_TYPE}=set");
                causes.invalid(at_items.child(keyword), &items[LIST_TYPE], &why);
            }
        }
        _ => {
            return causes.not_supported(at.child(LIST_TYPE), list_type, ["atomic", "set", "map"]);
        }
    }
    if items["nullable"] == true {
        let why = format!("cannot be nullable when {LIST_TYPE} is {list_type}");
        causes.forbidden(at_items.child("nullable"), &why);
    }
}

fn check_list_keys(schema: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    let (keys, at_keys) = (&schema[LIST_KEYS], at.child(LIST_KEYS));
    let (items, at_items) = (&schema["items"], at.child("items"));
    if list(keys).is_empty() {
        causes.required(at_keys, &format!("must not be empty if {LIST_TYPE} is map"));
    }
    if list(keys).len() > MAX_LIST_KEYS.into() {
        return causes.too_many(at_keys, list(keys).len(), MAX_LIST_KEYS.into());
    }
    if items.is_null() {
        return causes.required(at_items, &format!("must have a schema if {LIST_TYPE} is map"));
    }
    if items["type"] != "object" {
        let why = format!("must be object if parent array's {LIST_TYPE} is map");
        return causes.invalid(at_items.child("type"), text(&items["type"]), &why);
    }
    let required: BTreeSet<&str> = strings(&items["required"]).collect();
    let (mut seen, at_properties) = (BTreeSet::new(), at_items.child("properties"));
    for key in strings(keys) {
        if !seen.insert(key) {
            causes.invalid(at_keys, keys, "must not contain duplicate entries");
        }
        let Some(property) = items["properties"].get(key) else {
            causes.invalid(at_keys, keys, "entries must all be names of item properties");
            continue;
        };
        let (at, is_key) = (at_properties.key(key), format!("this property is in {LIST_KEYS}"));
        if matches!(text(&property["type"]), "array" | "object") {
            let why = format!("must be a scalar type if parent array's {LIST_TYPE} is map");
            causes.invalid(at.child("type"), "object", &why);
        }
        if !required.contains(key) && property.get("default").is_none() {
            let why = format!("{is_key}, so it must have a default or be a required property");
            causes.required(at.child("default"), &why);
        }
        if property["nullable"] == true {
            causes.forbidden(at.child("nullable"), &format!("{is_key}, so it cannot be nullable"));
        }
    }
}
