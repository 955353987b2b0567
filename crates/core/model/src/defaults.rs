//! Helpers that set the default values of API objects in their JSON. They skip values of the wrong
//! type, which validation reports afterwards. The defaults of a kind are in its file in `kinds`;
//! the modules here have those that several kinds share.

pub(crate) mod devices;
pub(crate) mod host_ports;
mod nulls;
pub(crate) mod pod_spec;
mod status;
pub(crate) mod workload;
mod zero_values;

use serde_json::{Map, Value};

pub use host_ports::remove_default_host_ports;
pub use nulls::{remove_nulls, replace_null_entries};
pub use pod_spec::{complete_template_spec, qos_class};
pub use status::set_status_defaults;
pub(crate) use zero_values::keep_zero_values;

/// The members of a JSON object.
pub(crate) type JsonObject = Map<String, Value>;

/// Sets a member, and replaces an existing value.
pub(crate) fn set(object: &mut Value, key: &str, value: Value) {
    with(Some(object), |object| drop(object.insert(key.to_owned(), value)));
}

/// Sets a member only if it is absent or null.
pub(crate) fn set_default(map: &mut JsonObject, key: &str, value: Value) {
    if map.get(key).is_none_or(Value::is_null) {
        map.insert(key.to_owned(), value);
    }
}

/// The same for a member in which the empty string means unset, as charts often write it.
pub(crate) fn set_default_text(map: &mut JsonObject, key: &str, text: &str) {
    if map.get(key).is_none_or(|value| value.is_null() || value.as_str() == Some("")) {
        map.insert(key.to_owned(), text.into());
    }
}

/// The same for a member in which 0 means unset.
pub(crate) fn set_default_number(map: &mut JsonObject, key: &str, number: i64) {
    if map.get(key).is_none_or(|value| value.is_null() || *value == 0) {
        map.insert(key.to_owned(), number.into());
    }
}

/// Copies the members of the object `from` that the object `to` lacks; both are in `map`.
pub(crate) fn copy_missing(map: &mut JsonObject, from: &str, to: &str) {
    let Some(Value::Object(members)) = map.get(from).cloned() else { return };
    if members.is_empty() {
        return;
    }
    set_default(map, to, Value::Object(Map::new()));
    with(map.get_mut(to), |target| {
        for (name, value) in members {
            set_default(target, &name, value);
        }
    });
}

/// Calls `change` if the value is a JSON object.
pub(crate) fn with(value: Option<&mut Value>, change: impl FnOnce(&mut JsonObject)) {
    if let Some(Value::Object(map)) = value {
        change(map);
    }
}

/// Calls `change` for each object in the list `key` of a JSON object.
pub(crate) fn each(value: &mut Value, key: &str, change: impl FnMut(&mut JsonObject)) {
    if let Value::Object(map) = value {
        each_of(map, key, change);
    }
}

/// The same as [`each`] for the members of a JSON object.
pub(crate) fn each_of(map: &mut JsonObject, key: &str, mut change: impl FnMut(&mut JsonObject)) {
    if let Some(Value::Array(items)) = map.get_mut(key) {
        for item in items {
            with(Some(item), &mut change);
        }
    }
}

/// A string member; empty if it is absent or has another type.
pub(crate) fn text<'o>(map: &'o JsonObject, key: &str) -> &'o str {
    map.get(key).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests;
