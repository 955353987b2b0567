//! Checks that a schema is structural: it gives each value a type, and its junctors only constrain
//! what is declared outside of them. Only then is it clear what pruning keeps.

use std::collections::HashMap;

use pontoon_cel::Pattern;
use pontoon_model::validate::FieldPath;
use serde_json::Value;

use super::patterns::PatternStates;
use crate::causes::{Causes, shorten};
use crate::json::{list, members, text};
use crate::openapi::is_int_or_string;
use crate::schema::{
    CONSTRAINTS, EMBEDDED_RESOURCE, INT_OR_STRING, JUNCTORS, LIST_KEYS, LIST_TYPE, MAP_TYPE,
    PRESERVE_UNKNOWN, STRUCTURE, VALIDATIONS,
};

/// The keywords that a schema in a junctor must not have, with the word for their absence.
const NOT_IN_JUNCTORS: [(&str, &str); 12] = [
    ("type", "empty"),
    ("default", "undefined"),
    ("title", "empty"),
    ("description", "empty"),
    ("nullable", "false"),
    (PRESERVE_UNKNOWN, "false"),
    (EMBEDDED_RESOURCE, "false"),
    (INT_OR_STRING, "false"),
    (LIST_KEYS, "empty"),
    (LIST_TYPE, "undefined"),
    (MAP_TYPE, "undefined"),
    (VALIDATIONS, "empty"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

pub(super) fn check(root: &Value, at: &FieldPath<'_>, states: &mut PatternStates) -> Causes {
    let mut checker = Checker { causes: Causes::default(), patterns: HashMap::new(), states };
    checker.schema(root, Level::Root, at);
    // Like kube-apiserver, this looks only at the junctors of the root.
    each_junctor(root, at, |_, _, nested, nested_at| {
        declared(root, at, nested, nested_at, &mut checker.causes);
    });
    checker.causes
}

/// Visits the schemas in the junctors of one, each with its junctor and its index there.
pub(super) fn each_junctor<'j>(
    schema: &'j Value,
    at: &FieldPath<'_>,
    mut visit: impl FnMut(&str, usize, &'j Value, &FieldPath<'_>),
) {
    for junctor in JUNCTORS {
        for (index, nested) in list(&schema[junctor]).iter().enumerate() {
            visit(junctor, index, nested, &at.child(junctor).index(index));
        }
    }
    if let Some(nested) = schema.get("not") {
        visit("not", 0, nested, &at.child("not"));
    }
}

struct Checker<'j> {
    causes: Causes,
    /// The errors of the patterns so far. Large schemas repeat a few of them hundreds of times.
    patterns: HashMap<&'j str, Option<String>>,
    states: &'j mut PatternStates,
}

impl<'j> Checker<'j> {
    fn schema(&mut self, schema: &'j Value, level: Level, at: &FieldPath<'_>) {
        match schema.get("items") {
            Some(items) => self.schema(items, Level::Item, &at.child("items")),
            None if schema["type"] == "array" => {
                self.causes.required(at.child("items"), "must be specified");
            }
            None => {}
        }
        for (name, property) in members(&schema["properties"]) {
            self.schema(property, Level::Field, &at.child("properties").key(name));
        }
        if let Some(values) = schema.get("additionalProperties") {
            let at = at.child("additionalProperties");
            if level == Level::Root {
                self.causes.forbidden(at, "must not be used at the root");
            }
            if schema[EMBEDDED_RESOURCE] == true {
                self.causes
                    .forbidden(at, &format!("must not be used if {EMBEDDED_RESOURCE} is set"));
            }
            if values.is_object() {
                self.schema(values, Level::Field, &at);
            }
        }
        for flag in [PRESERVE_UNKNOWN, EMBEDDED_RESOURCE] {
            if schema[flag] == true && schema[INT_OR_STRING] == true {
                let why = format!("must be false if {INT_OR_STRING} is true");
                self.causes.invalid(at.child(flag), true, &why);
            }
        }
        self.pattern(schema, at);
        let spells_int_or_string = is_int_or_string(&schema["anyOf"]);
        each_junctor(schema, at, |junctor, index, nested, at| {
            let may_have_types = (junctor, index) == ("allOf", 0);
            if junctor != "anyOf" || !spells_int_or_string {
                self.nested(nested, may_have_types && is_int_or_string(&nested["anyOf"]), at);
            }
        });
        self.own_type(schema, level, at);
        if level == Level::Root || schema[EMBEDDED_RESOURCE] == true {
            self.resource(schema, level, at);
        }
    }

    fn own_type(&mut self, schema: &Value, level: Level, at: &FieldPath<'_>) {
        let (kind, at) = (text(&schema["type"]), at.child("type"));
        let may_lack_type = schema[INT_OR_STRING] == true || schema[PRESERVE_UNKNOWN] == true;
        if schema[EMBEDDED_RESOURCE] == true {
            let why = format!("must be object if {EMBEDDED_RESOURCE} is true");
            expect(kind, "object", &at, &why, &mut self.causes);
        } else if kind.is_empty() && !may_lack_type {
            let place = match level {
                Level::Root => "at the root",
                Level::Item => "for specified array items",
                Level::Field => "for specified object fields",
            };
            self.causes.required(at, &format!("must not be empty {place}"));
        }
        if level == Level::Root && !kind.is_empty() && kind != "object" {
            self.causes.invalid(at, kind, "must be object at the root");
        }
    }

    fn resource(&mut self, schema: &Value, level: Level, at: &FieldPath<'_>) {
        let (properties, at) = (&schema["properties"], at.child("properties"));
        for (name, expected) in
            [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")]
        {
            if let Some(kind) = properties.get(name).map(|property| text(&property["type"]))
                && kind != expected
            {
                self.causes.invalid(
                    at.key(name).child("type"),
                    kind,
                    &format!("must be {expected}"),
                );
            }
        }
        let says_more = |(keyword, value): (&String, &Value)| match keyword.as_str() {
            "type" | "default" => false,
            "properties" => {
                members(value).any(|(name, _)| name != "name" && name != "generateName")
            }
            keyword => CONSTRAINTS.contains(&keyword) || STRUCTURE.contains(&keyword),
        };
        if level == Level::Root && members(&properties["metadata"]).any(says_more) {
            let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
            self.causes.forbidden(at.key("metadata"), why);
        }
        let is_embedded = schema[EMBEDDED_RESOURCE] == true;
        if is_embedded && schema[PRESERVE_UNKNOWN] != true && properties.is_null() {
            let why = format!(
                "must not be empty if {EMBEDDED_RESOURCE} is true without {PRESERVE_UNKNOWN}"
            );
            self.causes.required(at, &why);
        }
    }

    fn pattern(&mut self, schema: &'j Value, at: &FieldPath<'_>) {
        let Some(pattern) = schema["pattern"].as_str() else { return };
        if self.states.is_exceeded() || self.causes.is_full() {
            return;
        }
        let at = at.child("pattern");
        let compile = || match Pattern::new(pattern) {
            Ok(compiled) => {
                self.states.add(compiled.states(), &at, &mut self.causes);
                None
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = self.patterns.entry(pattern).or_insert_with(compile) {
            let why = format!("must be a valid regular expression, but isn't: {error}");
            self.causes.invalid(at, pattern, &why);
        }
    }

    /// Checks a schema in a junctor.
    fn nested(&mut self, schema: &'j Value, skips_any_of: bool, at: &FieldPath<'_>) {
        self.pattern(schema, at);
        each_junctor(schema, at, |junctor, _, nested, at| {
            if junctor != "anyOf" || !skips_any_of {
                self.nested(nested, false, at);
            }
        });
        if let Some(items) = schema.get("items") {
            self.nested(items, false, &at.child("items"));
        }
        let at_properties = at.child("properties");
        for (name, property) in members(&schema["properties"]) {
            self.nested(property, false, &at_properties.key(name));
            if name == "metadata" {
                let why = "must not be specified in a nested context";
                self.causes.forbidden(at_properties.key(name), why);
            }
        }
        if schema.get("additionalProperties").is_some_and(|values| *values != false) {
            let why = "must be undefined to be structural";
            self.causes.forbidden(at.child("additionalProperties"), why);
        }
        for (keyword, absent) in NOT_IN_JUNCTORS {
            if schema.get(keyword).is_some() {
                let why = format!("must be {absent} to be structural");
                self.causes.forbidden(at.child(keyword), &why);
            }
        }
    }
}

/// Adds an error unless a keyword has this value.
pub(super) fn expect(
    found: &str,
    expected: &str,
    at: &FieldPath<'_>,
    why: &str,
    causes: &mut Causes,
) {
    if found.is_empty() {
        causes.required(at, why);
    } else if found != expected {
        causes.invalid(at, found, why);
    }
}

/// Checks that a schema declares all that one in a junctor constrains.
fn declared(
    schema: &Value,
    at: &FieldPath<'_>,
    nested: &Value,
    nested_at: &FieldPath<'_>,
    causes: &mut Causes,
) {
    if schema.is_null() {
        return causes.required(at, &format!("because it is defined in {}", shorten(nested_at)));
    }
    each_junctor(nested, nested_at, |_, _, nested, nested_at| {
        declared(schema, at, nested, nested_at, causes);
    });
    if let Some(items) = nested.get("items") {
        declared(&schema["items"], &at.child("items"), items, &nested_at.child("items"), causes);
    }
    let (at, nested_at) = (at.child("properties"), nested_at.child("properties"));
    for (name, property) in members(&nested["properties"]) {
        declared(
            &schema["properties"][name],
            &at.key(name),
            property,
            &nested_at.key(name),
            causes,
        );
    }
}
