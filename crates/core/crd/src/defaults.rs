//! Sets the defaults of a schema, from the top down.

use pontoon_model::validate::FieldPath;
use serde_json::Value;

use crate::prune::prune;
use crate::schema::Schema;

/// How much defaults may add to an object: each item of a list can get them, and can itself be one.
/// An object that reaches this is too large to be stored.
const MAX_ADDED_BYTES: usize = 4 << 20;

/// Returns whether a default was set.
pub(crate) fn set_defaults(schema: &Schema, value: &mut Value) -> bool {
    let mut added_bytes = 0;
    fill(schema, value, &mut added_bytes);
    if added_bytes > 0 {
        // Defaults of metadata, and those in maps, may have unknown fields.
        prune(schema, value, &FieldPath::WHOLE);
    }
    added_bytes > 0
}

fn fill(schema: &Schema, value: &mut Value, added_bytes: &mut usize) {
    if !schema.contains.defaults || *added_bytes >= MAX_ADDED_BYTES {
        return;
    }
    match value {
        Value::Object(members) => {
            for (name, property) in schema.defaulted.iter().map(|index| &schema.properties[*index])
            {
                if !members.contains_key(&**name)
                    && let Some(default) = default_of(property, added_bytes)
                {
                    *added_bytes += name.len();
                    members.insert(name.to_string(), default);
                }
            }
            for (name, value) in members {
                if let Some(schema) = schema.member(name) {
                    fill_or_replace_null(schema, value, added_bytes);
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = &schema.items {
                items.iter_mut().for_each(|item| fill_or_replace_null(schema, item, added_bytes));
            }
        }
        _ => {}
    }
}

fn fill_or_replace_null(schema: &Schema, value: &mut Value, added_bytes: &mut usize) {
    if value.is_null()
        && !schema.is_nullable
        && let Some(default) = default_of(schema, added_bytes)
    {
        *value = default;
    }
    fill(schema, value, added_bytes);
}

fn default_of(schema: &Schema, added_bytes: &mut usize) -> Option<Value> {
    let default = schema.default.as_ref().filter(|_| *added_bytes < MAX_ADDED_BYTES)?;
    *added_bytes += default.bytes;
    Some(default.value.clone())
}
