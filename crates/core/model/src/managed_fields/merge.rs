//! Merges an applied configuration with the live object, and removes fields from an object.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::changes::can_be_owned;
use super::field_set::FieldSet;
use super::path;
use super::schema::{MergeRules, Schema, ValueParts};
use crate::validate::FieldPath;

/// The most paths in an error. Each can be as long as the configuration.
const MAX_REPORTED_PATHS: usize = 10;

/// A list item with its path element.
type Item<'v> = (String, &'v Value);

/// Merges a configuration into an object as an apply does, but without owners, for a mutating
/// admission policy.
///
/// # Errors
/// When the configuration is malformed, or has an atomic list or map: that would replace values
/// which its author does not know.
pub fn merge_configuration<'r>(
    rules: impl Into<MergeRules<'r>>,
    live: &Value,
    configuration: &Value,
) -> Result<Value, String> {
    let schema = rules.into().schema();
    schema.check_lists(configuration, &mut Vec::new())?;
    let mut atomic = Vec::new();
    find_atomic(schema, configuration, &FieldPath::WHOLE, &mut atomic);
    if !atomic.is_empty() {
        let paths = atomic.join(", ");
        return Err(format!("may not mutate atomic arrays, maps or structs: {paths}"));
    }
    Ok(merge(schema, live, configuration))
}

/// Collects the paths of the first atomic lists and maps in the value at `at`.
fn find_atomic(schema: Schema<'_>, value: &Value, at: &FieldPath<'_>, paths: &mut Vec<String>) {
    if paths.len() == MAX_REPORTED_PATHS {
        return;
    }
    match schema.parts(Some(value)) {
        ValueParts::Whole if value.is_array() || value.is_object() => paths.push(format!(".{at}")),
        ValueParts::Whole | ValueParts::Empty => {}
        ValueParts::Fields(map) => {
            for (name, value) in map {
                find_atomic(schema.field(name), value, &at.child(name), paths);
            }
        }
        ValueParts::Items(items) => {
            for (index, (_, value)) in items.into_iter().enumerate() {
                find_atomic(schema.item(), value, &at.index(index), paths);
            }
        }
    }
}

/// The live value with the applied one merged into it.
pub(super) fn merge(schema: Schema<'_>, live: &Value, applied: &Value) -> Value {
    match (schema.parts(Some(live)), schema.parts(Some(applied))) {
        (ValueParts::Fields(live), ValueParts::Fields(applied)) => {
            merge_fields(schema, live, applied)
        }
        (ValueParts::Items(live), ValueParts::Items(applied)) => {
            merge_items(schema, &live, &applied)
        }
        // Who applies an empty map or list takes nothing away from the others.
        (ValueParts::Fields(_) | ValueParts::Items(_), ValueParts::Empty) => live.clone(),
        _ => applied.clone(),
    }
}

fn merge_fields(
    schema: Schema<'_>,
    live: &Map<String, Value>,
    applied: &Map<String, Value>,
) -> Value {
    let mut merged = Map::new();
    for (name, old) in live {
        let new = match applied.get(name) {
            Some(value) => merge(schema.field(name), old, value),
            None => old.clone(),
        };
        if !new.is_null() || old.is_null() || schema.keeps_empty_fields() {
            merged.insert(name.clone(), new);
        }
    }
    for (name, value) in applied.iter().filter(|(name, _)| !live.contains_key(*name)) {
        // An empty list that was removed because nobody owned it must not come back.
        let has_owners = || !value.is_null() && can_be_owned(schema.field(name), value);
        if schema.keeps_empty_fields() || has_owners() {
            merged.insert(name.clone(), value.clone());
        }
    }
    Value::Object(merged)
}

/// Merges two lists. The applied items get the order in which they were applied; the others stay
/// between the same neighbours as far as possible.
fn merge_items(schema: Schema<'_>, live: &[Item<'_>], applied: &[Item<'_>]) -> Value {
    let is_applied: BTreeSet<&str> = applied.iter().map(|(element, _)| element.as_str()).collect();
    // `None` for items with the same keys, which cannot be merged.
    let mut live_items: BTreeMap<&str, Option<&Value>> = BTreeMap::new();
    for (element, value) in live {
        live_items.entry(element).and_modify(|item| *item = None).or_insert(Some(*value));
    }
    // The applied items that are live, too. The next one keeps its place in the live list.
    let elements = applied.iter().map(|(element, _)| element);
    let mut shared =
        elements.filter(|element| live_items.contains_key(element.as_str())).peekable();
    let mut merged = Vec::with_capacity(live.len().max(applied.len()));
    let (mut live, mut applied) = (live.iter().peekable(), applied.iter());
    loop {
        if let Some((element, value)) = live.peek() {
            let is_kept = !is_applied.contains(element.as_str());
            if is_kept {
                merged.push((*value).clone());
            }
            // Otherwise it was merged before, or moves behind the next shared item.
            if is_kept || shared.peek() != Some(&element) {
                live.next();
                continue;
            }
        }
        let Some((element, value)) = applied.next() else { return Value::Array(merged) };
        merged.push(match live_items.get(element.as_str()).copied().flatten() {
            Some(live) => merge(schema.item(), live, value),
            None => (*value).clone(),
        });
        if shared.peek() == Some(&element) {
            shared.next();
        }
    }
}

/// The value without these fields and everything below them.
pub(super) fn without(schema: Schema<'_>, value: &Value, fields: &FieldSet) -> Value {
    // `None` if the part itself is removed.
    let remaining = |element: &str, schema: Schema<'_>, part: &Value| match fields.get(element) {
        Some((true, _)) => None,
        Some((false, below)) => Some(without(schema, part, below)),
        None => Some(part.clone()),
    };
    match schema.parts(Some(value)) {
        ValueParts::Fields(map) => {
            let fields = map.iter().filter_map(|(name, value)| {
                let value = remaining(&path::field(name), schema.field(name), value)?;
                Some((name.clone(), value))
            });
            Value::Object(fields.collect())
        }
        ValueParts::Items(items) => {
            let items = items.iter();
            let items =
                items.filter_map(|(element, value)| remaining(element, schema.item(), value));
            Value::Array(items.collect())
        }
        ValueParts::Whole | ValueParts::Empty => value.clone(),
    }
}
