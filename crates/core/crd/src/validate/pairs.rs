//! Pairs the parts of a value with their schemas, and with their old versions: fields by their
//! names, and the items of a list of the type `map` by their keys. Other items have no old version.

use std::collections::HashMap;

use pontoon_model::validate::FieldPath;
use serde_json::Value;

use crate::json::{list, members};
use crate::schema::Schema;

/// Visits the fields or items of a value that have a schema.
pub(super) fn each_part(
    schema: &Schema,
    value: &Value,
    at: &FieldPath<'_>,
    mut visit: impl FnMut(&Schema, &Value, &FieldPath<'_>),
) {
    for (name, value) in members(value) {
        if let Some((schema, at)) = member(schema, name, at) {
            visit(schema, value, &at);
        }
    }
    if let Some(items) = &schema.items {
        for (index, item) in list(value).iter().enumerate() {
            visit(items, item, &at.index(index));
        }
    }
}

/// The schema and the path of an object's member: `.name` for a property, `[name]` in a map.
pub(super) fn member<'s, 'p>(
    schema: &'s Schema,
    name: &'p str,
    at: &'p FieldPath<'p>,
) -> Option<(&'s Schema, FieldPath<'p>)> {
    match schema.property(name) {
        Some(property) => Some((property, at.child(name))),
        None => Some((schema.values.as_deref()?, at.key(name))),
    }
}

/// The items of the old version of a list.
pub(super) struct OldItems<'a> {
    keys: &'a [String],
    by_keys: HashMap<Vec<Option<&'a Value>>, &'a Value>,
}

impl<'a> OldItems<'a> {
    pub(super) fn new(schema: &'a Schema, old: Option<&'a Value>) -> Self {
        let keys = schema.map_keys().unwrap_or_default();
        let items = old.filter(|_| !keys.is_empty()).map(list).unwrap_or_default();
        // Of items with the same keys, the first one counts.
        let by_keys = items.iter().rev().map(|item| (keys_of(keys, item), item)).collect();
        Self { keys, by_keys }
    }

    pub(super) fn get(&self, item: &'a Value) -> Option<&'a Value> {
        if self.by_keys.is_empty() {
            return None;
        }
        self.by_keys.get(&keys_of(self.keys, item)).copied()
    }
}

pub(super) fn keys_of<'v>(keys: &[String], item: &'v Value) -> Vec<Option<&'v Value>> {
    keys.iter().map(|key| item.get(key)).collect()
}

/// Whether two values are equal, but for the order in lists of the type `map`.
pub(super) fn is_unchanged(schema: &Schema, new: &Value, old: &Value) -> bool {
    match (new, old, &schema.items) {
        (Value::Object(new), Value::Object(old), _) if schema.contains.list_keys => {
            new.len() == old.len()
                && new.iter().all(|(name, new)| match (old.get(name), schema.member(name)) {
                    (Some(old), Some(schema)) => is_unchanged(schema, new, old),
                    (old, _) => old == Some(new),
                })
        }
        (Value::Array(items), _, Some(item_schema)) if schema.map_keys().is_some() => {
            let old_items = OldItems::new(schema, Some(old));
            let has_equal =
                |item| old_items.get(item).is_some_and(|old| is_unchanged(item_schema, item, old));
            new == old || (items.len() == list(old).len() && items.iter().all(has_equal))
        }
        _ => new == old,
    }
}
