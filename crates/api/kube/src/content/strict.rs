//! Decodes JSON, and limits the nesting. For strict validation it finds duplicate fields,
//! of which the last one wins, and unknown ones.

use std::fmt;

use pontoon_model::status::Status;
use pontoon_model::validate::FieldPath;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

use super::MAX_DEPTH;

/// At most this many duplicate fields are reported.
const MAX_DUPLICATES: usize = 32;
/// Longer paths are not compared with the unknown fields: building one for each field would take
/// too long.
const MAX_PATH: usize = 1024;

/// A decoded value.
#[derive(Debug, PartialEq)]
pub(super) struct CheckedValue {
    pub(super) value: Value,
    pub(super) has_duplicates: bool,
}

impl<'de> Deserialize<'de> for CheckedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CheckedValue, D::Error> {
        let mut checks = FieldChecks::default();
        let value = ValueSeed::new(&mut checks).deserialize(deserializer)?;
        Ok(CheckedValue { value, has_duplicates: checks.has_duplicates })
    }
}

/// Decodes JSON; 400 if it is malformed.
pub(super) fn from_json(bytes: &[u8]) -> Result<CheckedValue, Status> {
    serde_json::from_slice(bytes).map_err(|error| {
        Status::bad_request(format!("the body of the request is not valid JSON: {error}"))
    })
}

/// Decodes JSON that will be at this depth of another value.
pub(super) fn json_at_depth(bytes: &[u8], depth: usize) -> serde_json::Result<Value> {
    let mut checks = FieldChecks::default();
    let mut seed = ValueSeed::new(&mut checks);
    seed.path.depth = depth;
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let value = seed.deserialize(&mut json)?;
    json.end().map(|()| value)
}

/// The errors of strict validation in the order of the text, which was decoded before. `unknown`
/// has the paths of its unknown fields. `None` if it cannot be decoded.
pub(super) fn strict_errors_in_json(bytes: &[u8], unknown: &[String]) -> Option<Vec<String>> {
    let report = StrictErrors { unknown, ..StrictErrors::default() };
    let mut checks = FieldChecks { report: Some(report), ..FieldChecks::default() };
    let mut json = serde_json::Deserializer::from_slice(bytes);
    ValueSeed::new(&mut checks).deserialize(&mut json).ok()?;
    checks.report.map(|report| report.errors)
}

/// The error for an unknown field.
pub(super) fn unknown_field(field: &str) -> String {
    format!("unknown field \"{field}\"")
}

/// The checks of fields while a value is decoded.
#[derive(Default)]
struct FieldChecks<'u> {
    has_duplicates: bool,
    /// `None` if only the value is needed, as usual: then no path is built.
    report: Option<StrictErrors<'u>>,
}

/// The errors of strict validation.
#[derive(Default)]
struct StrictErrors<'u> {
    /// The paths of the unknown fields.
    unknown: &'u [String],
    /// The number of duplicate fields.
    duplicates: usize,
    errors: Vec<String>,
}

impl StrictErrors<'_> {
    /// Adds an error if the field is unknown or a duplicate. An unknown duplicate is only reported
    /// as unknown.
    fn check_field(&mut self, field: ValuePath<'_>, is_duplicate: bool) {
        if !self.unknown.is_empty() && field.length <= MAX_PATH {
            let path = field.at.to_string();
            if self.unknown.contains(&path) {
                if !is_duplicate {
                    self.errors.push(unknown_field(&path));
                }
                return;
            }
        }
        if is_duplicate && self.duplicates < MAX_DUPLICATES {
            self.duplicates += 1;
            self.errors.push(format!("duplicate field \"{}\"", field.at));
        }
    }
}

/// The path of a value that is decoded. Each part refers to its parent.
#[derive(Clone, Copy)]
struct ValuePath<'p> {
    at: &'p FieldPath<'p>,
    depth: usize,
    /// The approximate length as a string.
    length: usize,
}

/// Decodes any value, and checks its fields.
struct ValueSeed<'n, 'u> {
    checks: &'n mut FieldChecks<'u>,
    path: ValuePath<'n>,
}

impl<'n, 'u> ValueSeed<'n, 'u> {
    fn new(checks: &'n mut FieldChecks<'u>) -> ValueSeed<'n, 'u> {
        let path = ValuePath { at: &FieldPath::WHOLE, depth: 0, length: 0 };
        ValueSeed { checks, path }
    }
}

impl<'de> DeserializeSeed<'de> for ValueSeed<'_, '_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.path.depth > MAX_DEPTH {
            return Err(D::Error::custom(format_args!("nested deeper than {MAX_DEPTH} levels")));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueSeed<'_, '_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E: Error>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let ValuePath { at, depth, length } = self.path;
        let mut list = Vec::new();
        loop {
            let at = &at.index(list.len());
            let path = ValuePath { at, depth: depth + 1, length };
            match items.next_element_seed(ValueSeed { checks: self.checks, path })? {
                Some(item) => list.push(item),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let ValuePath { at, depth, length } = self.path;
        let mut map = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            let at = &at.child(&name);
            let path = ValuePath { at, depth: depth + 1, length: length + name.len() };
            if let Some(report) = &mut self.checks.report {
                report.check_field(path, map.contains_key(&name));
            }
            let value = fields.next_value_seed(ValueSeed { checks: self.checks, path })?;
            self.checks.has_duplicates |= map.insert(name, value).is_some();
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn duplicate_fields_are_reported_and_the_last_one_wins() {
        let text = br#"{"a":1,"l":[{"b":1,"b":[2]}],"a":"x\"","f":1.5,"n":null,"m":-3}"#;
        let decoded = from_json(text).unwrap();
        let wanted = json!({"a": "x\"", "l": [{"b": [2]}], "f": 1.5, "n": null, "m": -3});
        assert_eq!(decoded, CheckedValue { value: wanted, has_duplicates: true });
        let errors = strict_errors_in_json(text, &[]).unwrap();
        assert_eq!(errors, ["duplicate field \"l[0].b\"", "duplicate field \"a\""]);
        assert!(!from_json(br#"{"a":{"b":1},"b":[{"b":1},{"b":2}]}"#).unwrap().has_duplicates);
    }

    #[test]
    fn deep_or_invalid_json_is_rejected() {
        let deep = format!("{}1{}", "[".repeat(5000), "]".repeat(5000));
        for text in [deep.as_str(), "{", "{} {}", "{\"a\":}", "[1,]", "nul"] {
            assert_eq!(from_json(text.as_bytes()).unwrap_err().code, 400);
        }
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            drop(from_json(&bytes));
        }

        #[test]
        fn the_result_is_that_of_serde_json(text in "[\\[\\]{}:,0-9a\" ]{0,30}") {
            let plain = serde_json::from_str::<Value>(&text);
            proptest::prop_assert_eq!(from_json(text.as_bytes()).ok().map(|d| d.value), plain.ok());
        }
    }
}
