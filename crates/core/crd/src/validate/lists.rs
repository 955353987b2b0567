//! Finds duplicates in lists of the types `set` and `map`.

use std::collections::HashMap;
use std::hash::Hash;

use pontoon_model::validate::FieldPath;
use serde_json::Value;

use super::pairs::{each_part, keys_of};
use crate::causes::Causes;
use crate::schema::Schema;

pub(super) fn check(schema: &Schema, object: &Value) -> Causes {
    let mut causes = Causes::default();
    check_value(schema, object, &FieldPath::WHOLE, &mut causes);
    causes
}

fn check_value(schema: &Schema, value: &Value, at: &FieldPath<'_>, causes: &mut Causes) {
    if !schema.contains.list_keys {
        return;
    }
    if let (Some(keys), Value::Array(items)) = (&schema.list_keys, value) {
        check_list(keys, items, at, causes);
    }
    each_part(schema, value, at, |schema, part, at| check_value(schema, part, at, causes));
}

fn check_list(keys: &[String], items: &[Value], at: &FieldPath<'_>, causes: &mut Causes) {
    if keys.is_empty() {
        for index in first_repeats(items.iter()) {
            causes.duplicate(at.index(index), &items[index]);
        }
    } else if let Some(index) = items.iter().position(|item| !item.is_object() && !item.is_null()) {
        let why = "must be an object for an array of list-type map";
        causes.invalid(at.index(index), &items[index], why);
    } else {
        for index in first_repeats(items.iter().map(|item| keys_of(keys, item))) {
            let given = |key: &String| Some((key.clone(), items[index].get(key)?.clone()));
            causes.duplicate(at.index(index), &keys.iter().filter_map(given).collect::<Value>());
        }
    }
}

/// The indexes at which a value occurs for the second time.
fn first_repeats<T: Hash + Eq>(values: impl ExactSizeIterator<Item = T>) -> Vec<usize> {
    if values.len() < 2 {
        return Vec::new();
    }
    let mut counts: HashMap<T, usize> = HashMap::with_capacity(values.len());
    let repeats = values.enumerate().filter_map(|(index, value)| {
        let count = counts.entry(value).or_default();
        *count += 1;
        (*count == 2).then_some(index)
    });
    repeats.collect()
}
