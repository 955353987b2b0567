//! Validates `spec.versions`. A part that all versions share is checked once, and kube-apiserver
//! reports it directly below `spec`, where it was before there were several versions.

use std::collections::BTreeSet;

use pontoon_model::validate::{FieldPath, name};
use serde_json::Value;

use super::patterns::PatternStates;
use super::{keywords, rules, structural};
use crate::causes::{Causes, MAX_CAUSES, Shown};
use crate::format::Format;
use crate::json::{list, members, text};
use crate::scale;
use crate::schema::{Kind, Schema};
use crate::validate::{DefaultsBudget, field_path};

const VERSIONS: FieldPath<'static> = FieldPath::root("spec.versions");
const MAX_VERSIONS: u8 = 100;
const MAX_COLUMNS: u8 = 100;
const MAX_SELECTABLE_FIELDS: u8 = 8;
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

pub(super) fn check(json: &Value, causes: &mut Causes) {
    let versions = list(json);
    if versions.len() > MAX_VERSIONS.into() {
        return causes.too_many(VERSIONS, versions.len(), MAX_VERSIONS.into());
    }
    for (index, version) in versions.iter().enumerate() {
        let (at, name) = (VERSIONS.index(index), text(&version["name"]));
        if !schema_of(version).is_object() {
            causes.required(at.child("schema.openAPIV3Schema"), "");
        }
        causes.invalid_for(at.child("name"), name, &name::dns_label_1035(name));
        if index == 0 && !name.is_empty() {
            causes.invalid_for("spec.version", name, &name::dns_label_1035(name));
        }
        check_deprecation(version, &at, causes);
    }
    let names: Value = versions.iter().map(|version| text(&version["name"])).collect();
    if list(&names).iter().map(text).collect::<BTreeSet<_>>().len() < versions.len() {
        causes.invalid(VERSIONS, &names, "must contain unique version names");
    }
    if versions.iter().filter(|version| version["storage"] == true).count() != 1 {
        causes.invalid(VERSIONS, &names, "must have exactly one version marked as storage version");
    }
    let (mut states, budget) = (PatternStates::default(), DefaultsBudget::new());
    for (users, at) in parts(versions, "schema", "validation") {
        states.versions = users.len();
        let has_status = users.iter().any(|user| user["subresources"]["status"].is_object());
        let at = FieldPath::root(&at);
        check_schema(
            schema_of(&users[0]),
            has_status,
            &at.child("openAPIV3Schema"),
            &mut states,
            &budget,
            causes,
        );
    }
    for (users, at) in parts(versions, "subresources", "subresources") {
        check_scale(&users[0]["subresources"]["scale"], &at, causes);
    }
    let columns = "additionalPrinterColumns";
    for (users, at) in parts(versions, columns, columns) {
        check_columns(list(&users[0][columns]), &FieldPath::root(&at), causes);
    }
    for (users, at) in parts(versions, "selectableFields", "selectableFields") {
        let mut found = Causes::default();
        for user in users.iter().filter(|user| !list(&user["selectableFields"]).is_empty()) {
            found.append_new(check_selectable_fields(user, &FieldPath::root(&at)));
        }
        causes.append(found);
    }
}

fn schema_of(version: &Value) -> &Value {
    &version["schema"]["openAPIV3Schema"]
}

/// The versions in groups that share a field, each with the field's path.
fn parts<'v>(versions: &'v [Value], field: &str, shared_name: &str) -> Vec<(&'v [Value], String)> {
    if !versions.is_empty() && versions[1..].iter().all(|other| other[field] == versions[0][field])
    {
        return vec![(versions, format!("spec.{shared_name}"))];
    }
    let alone = versions.chunks(1).enumerate();
    alone.map(|(index, version)| (version, format!("{VERSIONS}[{index}].{field}"))).collect()
}

fn check_deprecation(version: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    let Some(warning) = version["deprecationWarning"].as_str() else { return };
    let at = at.child("deprecationWarning");
    if version["deprecated"] != true {
        return causes.invalid(at, warning, "can only be set for deprecated versions");
    }
    match warning.len() {
        0 => causes.invalid(at, warning, "must not be an empty string"),
        257.. => causes.invalid(at, warning, "must be <= 256 characters long"),
        _ => {}
    }
    if let Some(index) = warning.find(|c: char| c.is_control() || (c.is_whitespace() && c != ' ')) {
        let why = format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {index}"
        );
        causes.invalid(at, warning, &why);
    }
}

/// Each stage relies on those before it: rules need a valid schema, and defaults its rules.
fn check_schema(
    json: &Value,
    has_status: bool,
    at: &FieldPath<'_>,
    states: &mut PatternStates,
    budget: &DefaultsBudget,
    causes: &mut Causes,
) {
    if !json.is_object() || states.is_exceeded() || causes.is_full() {
        return;
    }
    keywords::check_root(json, has_status, at, causes);
    let mut faults = keywords::check(json, at);
    if let Some(keyword) = faults.unsupported {
        if faults.causes.is_empty() {
            causes.invalid(at, "", &format!("OpenAPIV3Schema '{keyword}' is not supported"));
        }
        return causes.append(faults.causes);
    }
    let schema = Schema::of_root(json);
    let mut found = structural::check(json, at, states);
    let compiles = found.is_empty() && faults.causes.is_empty();
    rules::check(&schema, json, compiles, at, states, &mut faults.causes);
    if found.is_empty() && (faults.causes.is_empty() || !schema.contains.rules) {
        found = rules::check_defaults(&schema, at, budget);
    }
    causes.append(found);
    causes.append(faults.causes);
}

fn check_scale(scale: &Value, at: &str, causes: &mut Causes) {
    if scale.is_null() {
        return;
    }
    let paths: [(&str, &[&str], &str); 3] = [
        ("specReplicasPath", &[".spec."], ".spec"),
        ("statusReplicasPath", &[".status."], ".status"),
        ("labelSelectorPath", &[".spec.", ".status."], "either .spec or .status"),
    ];
    for (field, parents, place) in paths {
        let (path, at) = (text(&scale[field]), format!("{at}.scale.{field}"));
        if path.is_empty() {
            if field != "labelSelectorPath" {
                causes.required(at, "");
            }
        } else if !path.starts_with('.') {
            causes.invalid(at, path, "must be a simple json path starting with .");
        } else if !parents.iter().any(|parent| path.starts_with(parent)) {
            causes.invalid(at, path, &format!("should be a json path under {place}"));
        } else if scale::steps(path).count() > scale::MAX_STEPS {
            causes.invalid(at, path, &format!("must have at most {} fields", scale::MAX_STEPS));
        }
    }
}

fn check_columns(columns: &[Value], at: &FieldPath<'_>, causes: &mut Causes) {
    if columns.len() > MAX_COLUMNS.into() {
        causes.too_many(at, columns.len(), MAX_COLUMNS.into());
    }
    let one_of = |names: &[&str]| format!("must be one of {}", names.join(","));
    for (index, column) in columns.iter().enumerate() {
        let at = at.index(index);
        if text(&column["name"]).is_empty() {
            causes.required(at.child("name"), "");
        }
        match text(&column["type"]) {
            "" => causes.required(at.child("type"), &one_of(&COLUMN_TYPES)),
            kind if COLUMN_TYPES.contains(&kind) => {}
            kind => causes.invalid(at.child("type"), kind, &one_of(&COLUMN_TYPES)),
        }
        if let Some(format) = column["format"].as_str().filter(|f| !COLUMN_FORMATS.contains(f)) {
            causes.invalid(at.child("format"), format, &one_of(&COLUMN_FORMATS));
        }
        let at = at.child("JSONPath");
        match text(&column["jsonPath"]) {
            "" => causes.required(at, ""),
            path if path.starts_with('.') => {}
            path => causes.invalid(at, path, "must be a simple json path starting with ."),
        }
    }
}

fn check_selectable_fields(version: &Value, at: &FieldPath<'_>) -> Causes {
    let schema = Schema::of_root(schema_of(version));
    let (mut causes, mut seen) = (Causes::default(), BTreeSet::new());
    for (index, field) in list(&version["selectableFields"]).iter().enumerate() {
        let (path, at) = (text(&field["jsonPath"]), format!("{at}[{index}].jsonPath"));
        match field_path::resolve(&schema, path, false) {
            _ if path.is_empty() => causes.required(at, ""),
            Err(why) => causes.invalid(at, path, &format!("is an invalid path: {why}")),
            Ok((_, found)) => {
                if scale::steps(path).next() == Some("metadata") {
                    causes.invalid(&at, path, "must not point to fields in metadata");
                }
                if !matches!(found.kind, Kind::String | Kind::Boolean | Kind::Integer) {
                    let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
                    causes.invalid(&at, path, why);
                }
                if !seen.insert(path) {
                    causes.duplicate(at, path);
                }
            }
        }
    }
    if seen.len() > MAX_SELECTABLE_FIELDS.into() {
        causes.too_many(at, seen.len(), MAX_SELECTABLE_FIELDS.into());
    }
    causes
}

/// Warns of the formats of strings that are not checked, unless the old `spec` has them, too.
pub(super) fn format_warnings(spec: &Value, old: Option<&Value>) -> Vec<String> {
    let [new, old] = [Some(spec), old].map(|spec| {
        let mut formats = BTreeSet::new();
        for version in spec.map(|spec| list(&spec["versions"])).unwrap_or_default() {
            collect_unknown_formats(schema_of(version), &mut formats);
        }
        formats
    });
    let added = new.difference(&old).take(MAX_CAUSES);
    added.map(|format| format!("unrecognized format {}", format.show())).collect()
}

fn collect_unknown_formats<'j>(schema: &'j Value, formats: &mut BTreeSet<&'j str>) {
    if let Some(format) = schema["format"].as_str()
        && schema["type"] == "string"
        && Format::named(format).is_none()
    {
        formats.insert(format);
    }
    let properties = members(&schema["properties"]).map(|(_, property)| property);
    for below in properties.chain(schema.get("items")).chain(schema.get("additionalProperties")) {
        collect_unknown_formats(below, formats);
    }
}
