//! Definitions, and the values and expressions that fit their schemas.

use serde_json::{Map, Value, json};

use super::dice::{Dice, Operand};

/// Deeper lists have one item, and deeper objects all their fields.
const MAX_BRANCHING_DEPTH: usize = 6;

/// The `spec.versions` of a definition. `roots` are the schemas so far, before their additions.
pub(super) fn versions(dice: &mut Dice, roots: &mut Vec<Value>) -> Value {
    let names = &["v1", "v2", "v1beta1"][..*dice.pick(&[1, 1, 2, 2, 3])];
    let (storage, percent) = (dice.below(names.len()), *dice.pick(&[0, 6, 12]));
    let mut schema = Value::Null;
    let mut versions = Vec::new();
    for (index, name) in names.iter().enumerate() {
        if roots.is_empty() || dice.chance(20) {
            roots.push(dice.json("root"));
        }
        if schema.is_null() || dice.chance(50) {
            schema = dice.pick(roots).clone();
            enrich(dice, &mut schema, Place { percent, is_root: true, has_old: true });
        }
        let mut version = dice.json("version");
        version["name"] = json!(name);
        version["storage"] = json!(index == storage);
        version["schema"] = json!({"openAPIV3Schema": schema});
        versions.push(version);
    }
    versions.into()
}

#[derive(Clone, Copy)]
struct Place {
    /// How many schemas get a rule, or a default.
    percent: usize,
    is_root: bool,
    /// Whether rules can see `oldSelf`.
    has_old: bool,
}

/// Adds enums, defaults and rules to a schema and those below it.
fn enrich(dice: &mut Dice, schema: &mut Value, place: Place) {
    let below = Place { is_root: false, ..place };
    let has_old = place.has_old && schema["x-kubernetes-list-type"] == "map";
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), value) {
            ("items", items) => enrich(dice, items, Place { has_old, ..below }),
            ("additionalProperties", values) if values.is_object() => enrich(dice, values, below),
            ("properties", Value::Object(all)) => {
                let own = all.iter_mut().filter(|(name, _)| *name != "metadata");
                own.for_each(|(_, property)| enrich(dice, property, below));
            }
            _ => {}
        }
    }
    if !place.is_root && dice.chance(place.percent / 3) {
        schema["enum"] = json!([fitting(dice, schema, 0), fitting(dice, schema, 0)]);
    }
    if !place.is_root && dice.chance(place.percent) {
        schema["default"] = fitting(dice, schema, 0);
    } else if schema.get("type").is_some() && dice.chance(place.percent) {
        let mut seen = operands(schema, "self");
        let is_transition = place.has_old && dice.chance(30);
        if is_transition {
            seen.extend(operands(schema, "oldSelf"));
            seen.push(("bool", "(self == oldSelf)".to_owned()));
        }
        let optional = json!({"rule": "oldSelf.orValue(self) == self", "optionalOldSelf": true});
        let is_optional = is_transition && dice.chance(15);
        let rule = if is_optional { optional } else { dice.json_with("rule", &seen) };
        schema["x-kubernetes-validations"] = json!([rule]);
    }
}

/// What an expression can read of the value at `path`.
pub(super) fn operands(schema: &Value, path: &str) -> Vec<Operand> {
    let mut found = vec![("dyn", format!("dyn({path})"))];
    let of_schema = |schema: &Value| match (schema["type"].as_str(), schema["format"].as_str()) {
        (Some("string"), Some("date" | "date-time")) => "timestamp",
        (Some("string"), Some("duration")) => "duration",
        (Some("string"), Some("byte")) => "bytes",
        (Some("string"), _) => "string",
        (Some("integer"), _) => "int",
        (Some("number"), _) => "double",
        (Some("boolean"), _) => "bool",
        (Some("array"), _) => "list",
        _ if schema["additionalProperties"].is_object() => "keyed",
        _ => "",
    };
    found.push((of_schema(schema), path.to_owned()));
    match of_schema(&schema["items"]) {
        "int" => found.push(("ints", path.to_owned())),
        "string" => found.push(("strings", path.to_owned())),
        _ => {}
    }
    let mut parts = vec![(&schema["items"], format!("{path}[0]"))];
    parts.push((&schema["additionalProperties"], format!("{path}['a']")));
    for name in ["spec", "a", "b", "c", "replicas", "x-y", "namespace"] {
        let field = format!("{path}.{}", name.replace('-', "__dash__"));
        parts.push((&schema["properties"][name], field));
    }
    let is_typed =
        |part: &Value| part["type"].is_string() || part["x-kubernetes-int-or-string"] == true;
    for (part, path) in parts.into_iter().filter(|(part, _)| is_typed(part)) {
        found.extend((!path.ends_with(']')).then(|| ("bool", format!("has({path})"))));
        found.extend(operands(part, &path));
    }
    found
}

/// A value of the schema's shape. It may miss a constraint.
pub(super) fn fitting(dice: &mut Dice, schema: &Value, depth: usize) -> Value {
    if let Some(allowed) = schema["enum"].as_array().filter(|allowed| !allowed.is_empty()) {
        return dice.pick(allowed).clone();
    }
    if depth > 0 && dice.chance(if schema["nullable"] == true { 25 } else { 1 }) {
        return Value::Null;
    }
    let format = format!("format_{}", schema["format"].as_str().unwrap_or("").replace('-', "_"));
    match schema["type"].as_str() {
        Some("string") if Dice::has_rule(&format) => dice.json(&format),
        Some("string") => dice.json(if schema["maxLength"] == 40 { "text" } else { "word" }),
        Some(rule @ ("boolean" | "integer" | "number")) => dice.json(rule),
        Some("array") => {
            let count = if depth < MAX_BRANCHING_DEPTH { dice.below(4) } else { 1 };
            let item = |_| fitting(dice, &schema["items"], depth + 1);
            let mut items = Vec::from_iter((0..count).map(item));
            if schema.get("x-kubernetes-list-type").is_some() && dice.chance(90) {
                let key = |item: &Value| item.get("a").unwrap_or(item).to_string();
                let mut seen = std::collections::BTreeSet::new();
                items.retain(|item| seen.insert(key(item)));
            }
            items.into()
        }
        Some("object") => fitting_members(dice, schema, depth).into(),
        _ if schema["x-kubernetes-int-or-string"] == true => {
            let rule = *dice.pick(&["integer", "word"]);
            dice.json(rule)
        }
        _ => dice.json("any"),
    }
}

fn fitting_members(dice: &mut Dice, schema: &Value, depth: usize) -> Map<String, Value> {
    let mut members = Map::new();
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let is_required =
            schema["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
        if is_required
            || depth >= MAX_BRANCHING_DEPTH
            || dice.chance(if depth == 0 { 90 } else { 65 })
        {
            members.insert(name.clone(), fitting(dice, property, depth + 1));
        }
    }
    let values = &schema["additionalProperties"];
    if !values.is_null() || schema["x-kubernetes-preserve-unknown-fields"] == true {
        for _ in 0..dice.below(3) {
            let name = dice.json("key").as_str().unwrap().to_owned();
            members.entry(name).or_insert(fitting(dice, values, depth + 1));
        }
    }
    if schema["x-kubernetes-embedded-resource"] == true {
        members.insert("apiVersion".to_owned(), json!("v1"));
        members.insert("kind".to_owned(), json!("Thing"));
        members.insert("metadata".to_owned(), dice.json("metadata"));
    }
    members
}
