//! Lenient access to JSON by pointer: a value that is absent or has another type counts as empty.

use serde_json::Value;

use crate::conditions;

pub(crate) const NONE: &str = "<none>";
pub(crate) const UNKNOWN: &str = "<unknown>";

pub(crate) fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The string, or `default` if it is empty.
pub(crate) fn text_or<'v>(value: &'v Value, pointer: &str, default: &'v str) -> &'v str {
    Some(text(value, pointer)).filter(|text| !text.is_empty()).unwrap_or(default)
}

pub(crate) fn integer(value: &Value, pointer: &str) -> i64 {
    value.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

pub(crate) fn flag(value: &Value, pointer: &str) -> bool {
    value.pointer(pointer).and_then(Value::as_bool).unwrap_or_default()
}

pub(crate) fn list<'v>(value: &'v Value, pointer: &str) -> &'v [Value] {
    value.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The number of entries of a map.
pub(crate) fn entries(value: &Value, pointer: &str) -> usize {
    value.pointer(pointer).and_then(Value::as_object).map_or(0, serde_json::Map::len)
}

/// A number or string as text: `80`, `http`.
pub(crate) fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// The entries of a map: `a=1,b=2`, or `<none>`.
pub(crate) fn pairs(value: &Value, pointer: &str) -> String {
    let map = value.pointer(pointer).and_then(Value::as_object);
    let pairs: Vec<String> =
        map.into_iter().flatten().map(|(key, value)| format!("{key}={}", scalar(value))).collect();
    or_none(pairs.join(","))
}

pub(crate) fn or_none(text: String) -> String {
    if text.is_empty() { NONE.to_owned() } else { text }
}

/// The status condition with this type.
pub(crate) fn condition(object: &Value, type_: impl AsRef<str>) -> Option<&Value> {
    conditions::find(conditions::of_json(object), type_)
}

/// The first three items of a list: `a,b,c + 2 more...`. An empty list becomes `placeholder`.
pub(crate) fn shortened(all: Vec<String>, placeholder: &str) -> String {
    const SHOWN: usize = 3;
    match all.len() {
        0 => placeholder.to_owned(),
        n if n <= SHOWN => all.join(","),
        n => format!("{} + {} more...", all[..SHOWN].join(","), n - SHOWN),
    }
}
