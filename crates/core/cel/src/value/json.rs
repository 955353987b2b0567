//! Reads JSON as values, and writes results as JSON.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde_json::Value as Json;

use super::{List, Map, Outcome, Value};
use crate::error::{Error, excerpt, fail};
use crate::meter::{Budget, Meter};
use crate::time;
use crate::types::{Identity, JSON_PATCH, ListType, PATCH_OBJECT, Type};

/// The deepest JSON that is written, which is what `serde_json` reads.
const MAX_JSON_DEPTH: usize = 127;
/// What an object takes at least: a node of its tree.
const OBJECT_BYTES: usize = 256;

static ANY_LIST: ListType = ListType { item: Type::Dyn, identity: Identity::Position };

impl<'a> Value<'a> {
    /// JSON without a schema.
    pub fn json(json: &'a Json) -> Value<'a> {
        match json {
            Json::Null => Value::Null,
            Json::Bool(value) => Value::Bool(*value),
            Json::Number(number) => match number.as_i64() {
                Some(int) => Value::Int(int),
                None => Value::Double(number.as_f64().unwrap_or(f64::NAN)),
            },
            Json::String(text) => Value::borrowed(text),
            Json::Array(items) => List::borrow(items, &ANY_LIST),
            Json::Object(entries) => Map::borrow(entries, &Type::Dyn),
        }
    }

    /// JSON of a type. A part that has another type fails the expression that reads it.
    pub fn typed(json: &'a Json, json_type: &'a Type) -> Value<'a> {
        Value::convert(json, json_type).unwrap_or_else(Value::Invalid)
    }

    pub(super) fn read(json: &'a Json, json_type: &'a Type, meter: &Meter) -> Outcome<'a> {
        if let (Json::String(text), Type::Bytes | Type::Timestamp | Type::Duration) =
            (json, json_type)
        {
            meter.allocate(text.len())?;
        }
        Value::convert(json, json_type)
    }

    fn convert(json: &'a Json, json_type: &'a Type) -> Outcome<'a> {
        let value = match (json, json_type) {
            (Json::Null, _)
            | (_, Type::Dyn)
            | (Json::Bool(_), Type::Bool)
            | (Json::String(_), Type::String) => Some(Value::json(json)),
            (Json::Number(number), Type::Int) => {
                let whole = || number.as_f64().filter(|n| n.fract() == 0.0 && n.abs() < 9e18);
                number.as_i64().or_else(|| whole().map(|n| n as i64)).map(Value::Int)
            }
            (Json::Number(number), Type::Uint) => number.as_u64().map(Value::Uint),
            (Json::Number(number), Type::Double) => number.as_f64().map(Value::Double),
            (Json::String(text), Type::Bytes) => {
                let bytes = STANDARD.decode(text).or_else(|_| URL_SAFE.decode(text));
                bytes.ok().map(|bytes| Value::Bytes(bytes.into()))
            }
            (Json::String(text), Type::Timestamp) => {
                time::parse_schema_timestamp(text).map(Value::Timestamp)
            }
            (Json::String(text), Type::Duration) => {
                time::parse_schema_duration(text).map(Value::Duration)
            }
            (Json::Array(items), Type::List(list)) => Some(List::borrow(items, list)),
            (Json::Object(entries), Type::Map(map)) => Some(Map::borrow(entries, &map.value)),
            (Json::Object(entries), Type::Object(object)) => {
                Some(Map::borrow_object(entries, object))
            }
            _ => None,
        };
        value.ok_or_else(|| {
            let found = Value::json(json).type_name();
            Error::new(format!("invalid data, expected {json_type}, got {found}"))
        })
    }

    /// The value as JSON. A literal such as `Object{}` becomes an object of the fields it sets.
    pub fn to_json(&self) -> Result<Json, Error> {
        self.write(None, 0, &Meter::new(&Budget::of_expression()))
    }

    /// An `Object{}` as JSON. Each literal in it must be named after its place: `Object.spec{}`.
    pub fn to_apply_configuration(&self) -> Result<Json, Error> {
        if self.type_name() != PATCH_OBJECT {
            let found = self.type_name();
            return fail(format!("must evaluate to {PATCH_OBJECT}, but got {found}"));
        }
        self.write(Some(PATCH_OBJECT), 0, &Meter::new(&Budget::of_expression()))
    }

    /// A list of `JSONPatch{}` as a JSON patch.
    pub fn to_json_patch(&self) -> Result<Json, Error> {
        let wrong = |found: &Value<'_>| {
            fail(format!("must evaluate to a list of {JSON_PATCH}, but got {}", found.type_name()))
        };
        let Value::List(operations) = self else { return wrong(self) };
        let budget = Budget::of_expression();
        let meter = Meter::new(&budget);
        for operation in operations.iter(&meter) {
            let operation = operation?;
            if operation.type_name() != JSON_PATCH {
                return wrong(&operation);
            }
        }
        self.write(None, 0, &meter)
    }

    /// `place` is the name that a literal must have here, if names are checked.
    fn write(&self, place: Option<&str>, depth: usize, meter: &Meter) -> Result<Json, Error> {
        if depth > MAX_JSON_DEPTH {
            return fail(format!("the result is nested more than {MAX_JSON_DEPTH} levels deep"));
        }
        meter.allocate(size_of::<Json>())?;
        match self {
            Value::List(list) => {
                let mut items = Vec::new();
                for item in list.iter(meter) {
                    items.push(item?.write(place, depth + 1, meter)?);
                }
                Ok(Json::Array(items))
            }
            Value::Map(map) => write_map(map, place, depth, meter),
            Value::Optional(Some(value)) => value.write(place, depth + 1, meter),
            _ => meter.allocate(self.byte_len()).and_then(|()| self.write_scalar()),
        }
    }

    fn write_scalar(&self) -> Result<Json, Error> {
        Ok(match self {
            Value::Null => Json::Null,
            Value::Bool(value) => (*value).into(),
            Value::Int(value) => (*value).into(),
            Value::Uint(value) => (*value).into(),
            Value::Double(value) if value.is_finite() => (*value).into(),
            Value::String(text) => (**text).into(),
            Value::Bytes(bytes) => STANDARD.encode(bytes).into(),
            Value::Timestamp(time) => time::format_timestamp(*time).into(),
            Value::Duration(nanos) => time::format_duration(*nanos).into(),
            Value::Invalid(error) => return Err(error.clone()),
            _ => return fail(format!("this {} has no form in JSON", self.type_name())),
        })
    }
}

fn write_map(map: &Map, place: Option<&str>, depth: usize, meter: &Meter) -> Result<Json, Error> {
    meter.allocate(OBJECT_BYTES)?;
    // A map's keys add nothing to the names of the literals in it.
    let named = map.message_name().zip(place);
    if let Some((name, place)) = named.filter(|(name, place)| name != place) {
        return fail(format!(
            "unexpected type name {:?}, expected {place:?}, which matches field name path from \
             root Object type",
            excerpt(name)
        ));
    }
    let mut object = serde_json::Map::new();
    for (key, value) in map.iter(meter) {
        let Some(key) = key.as_str() else {
            return fail(format!("a key in JSON must be a string, not {}", key.type_name()));
        };
        meter.allocate(key.len() + place.map_or(0, str::len))?;
        let below = named.map(|(name, _)| format!("{name}.{key}"));
        object.insert(key.to_owned(), value?.write(below.as_deref().or(place), depth + 1, meter)?);
    }
    Ok(Json::Object(object))
}
