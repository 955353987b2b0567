//! Path elements in the encoding of `FieldsV1`: `f:` and the name of a field, `k:` and the keys of
//! a list item, or `v:` and the item of a set, both as JSON. Equal elements have equal encodings,
//! so that they can be compared as text.

use serde_json::{Map, Value};

use crate::patch::{KEY_DEFAULTS, ListType};

/// The member of `FieldsV1` that means the field itself, in addition to those below it.
pub(super) const ITSELF: &str = ".";
const FIELD: &str = "f:";

/// The path element of a field.
pub(super) fn field(name: &str) -> String {
    [FIELD, name].concat()
}

/// Whether this is the path element of a field, not of a list item.
pub(super) fn is_field(element: &str) -> bool {
    element.starts_with(FIELD)
}

/// The path element of a list item, or why it has none.
pub(super) fn item(list_type: ListType<'_>, item: &Value) -> Result<String, String> {
    match list_type {
        ListType::Map(keys) => keyed_item(keys, item, |key| {
            let default = KEY_DEFAULTS.iter().find(|(name, _)| *name == key);
            default.map(|(_, value)| Value::from(*value))
        }),
        ListType::Set if item.is_string() || item.is_number() || item.is_boolean() => {
            Ok(format!("v:{item}"))
        }
        ListType::Set | ListType::Atomic => Err(format!("{item} must be a string or a number")),
    }
}

/// The path element of an item that these keys identify. `default` gives those that it omits.
pub(super) fn keyed_item<K: AsRef<str>>(
    keys: &[K],
    item: &Value,
    default: impl Fn(&str) -> Option<Value>,
) -> Result<String, String> {
    if !item.is_object() {
        return Err(format!("{item} must be an object"));
    }
    // Most lists have one key, such as `name`, and nothing to escape.
    let is_plain = |text: &str| text.bytes().all(|byte| !matches!(byte, ..b' ' | b'"' | b'\\'));
    if let [key] = keys
        && let Some(value) = item[key.as_ref()].as_str()
        && is_plain(key.as_ref())
        && is_plain(value)
    {
        return Ok(["k:{\"", key.as_ref(), "\":\"", value, "\"}"].concat());
    }
    let mut values = Map::new();
    for key in keys.iter().map(K::as_ref) {
        let given = item.get(key).filter(|value| !value.is_null()).cloned();
        if let Some(value) = given.or_else(|| default(key)) {
            values.insert(key.to_owned(), value);
        }
    }
    if values.is_empty() {
        let keys: Vec<&str> = keys.iter().map(K::as_ref).collect();
        return Err(format!("an item has none of the list's keys: {}", keys.join(", ")));
    }
    Ok(format!("k:{}", Value::Object(values)))
}

/// The usual encoding of a path element; `None` if its type is unknown.
pub(super) fn normalize(element: String) -> Result<Option<String>, String> {
    let malformed = |error: &dyn std::fmt::Display| format!("{element}: {error}");
    match element.split_once(':') {
        Some(("k", keys)) => {
            let keys: Map<String, Value> =
                serde_json::from_str(keys).map_err(|error| malformed(&error))?;
            Ok(Some(format!("k:{}", Value::Object(keys))))
        }
        Some(("v", value)) => {
            let value: Value = serde_json::from_str(value).map_err(|error| malformed(&error))?;
            Ok(Some(format!("v:{value}")))
        }
        Some(("i", index)) => {
            index.parse::<i64>().map_err(|error| malformed(&error))?;
            Ok(Some(element))
        }
        Some(("f", _)) => Ok(Some(element)),
        Some(_) => Ok(None),
        None => Err(malformed(&"a colon is missing")),
    }
}

/// A path as in Kubernetes' messages: `.spec.containers[name="web"].image`.
pub(super) fn display<S: AsRef<str>>(path: &[S]) -> String {
    path.iter().map(|element| display_element(element.as_ref())).collect()
}

fn display_element(element: &str) -> String {
    match element.split_once(':') {
        Some(("f", name)) => format!(".{name}"),
        Some(("k", keys)) => {
            let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
            let keys: Vec<String> = keys.iter().map(|(key, v)| format!("{key}={v}")).collect();
            format!("[{}]", keys.join(","))
        }
        Some(("v", value)) => format!("[={value}]"),
        Some((_, index)) => format!("[{index}]"),
        None => element.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_key_of_an_item_is_escaped_as_json() {
        for character in ('\0'..='\u{ff}').chain(['\u{2028}']) {
            let item = serde_json::json!({"name": format!("a{character}")});
            assert_eq!(keyed_item(&["name"], &item, |_| None), Ok(format!("k:{item}")));
        }
    }

    #[test]
    fn items_are_identified_by_their_keys() {
        let port = ListType::Map(&["containerPort", "protocol"]);
        let dns = json!({"containerPort": 53, "protocol": "UDP", "name": "dns"});
        assert_eq!(item(port, &dns).unwrap(), r#"k:{"containerPort":53,"protocol":"UDP"}"#);
        let http = json!({"containerPort": 80});
        assert_eq!(item(port, &http).unwrap(), r#"k:{"containerPort":80,"protocol":"TCP"}"#);
        assert_eq!(item(ListType::Set, &json!("a\"b")).unwrap(), r#"v:"a\"b""#);
        for (list_type, value) in [
            (ListType::Map(&["name"]), json!({"value": 1})),
            (port, json!(80)),
            (ListType::Set, json!({})),
            (ListType::Set, json!(null)),
        ] {
            assert!(item(list_type, &value).is_err(), "{value}");
        }
    }

    #[test]
    fn elements_are_normalized_or_rejected() {
        let spaced = r#"k:{ "b": 1, "a": "x" }"#.to_owned();
        assert_eq!(normalize(spaced), Ok(Some(r#"k:{"a":"x","b":1}"#.to_owned())));
        assert_eq!(normalize("f:a:b".to_owned()), Ok(Some("f:a:b".to_owned())));
        assert_eq!(normalize("future:x".to_owned()), Ok(None));
        for malformed in ["", "f", "k:[1]", "v:", "i:x"] {
            assert!(normalize(malformed.to_owned()).is_err(), "{malformed}");
        }
    }

    #[test]
    fn paths_are_displayed_as_in_kubernetes() {
        let path = ["f:spec", "f:ports", r#"k:{"port":80,"protocol":"TCP"}"#, "f:name"];
        assert_eq!(display(&path), r#".spec.ports[port=80,protocol="TCP"].name"#);
        assert_eq!(display(&["f:finalizers", r#"v:"x""#, "i:3"]), r#".finalizers[="x"][3]"#);
    }
}
