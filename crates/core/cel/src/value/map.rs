//! Maps: objects of JSON, with or without declared fields, and those that an expression builds.

use std::sync::Arc;

use serde_json::Value as Json;

use super::{Outcome, Value, nesting_around};
use crate::error::{Error, excerpt, fail};
use crate::meter::Meter;
use crate::types::{ObjectType, Type, unescape};

type JsonMap = serde_json::Map<String, Json>;
/// A key and its value, which may be JSON of the wrong type.
type Entry<'a> = (Value<'a>, Outcome<'a>);

#[derive(Clone, Debug)]
pub struct Map<'a>(Entries<'a>);

#[derive(Clone, Debug)]
enum Entries<'a> {
    /// All values have one type.
    Json(&'a JsonMap, &'a Type),
    Object(&'a JsonMap, &'a ObjectType),
    Built(Arc<Built<'a>>),
}

#[derive(Debug)]
struct Built<'a> {
    /// The type of a literal such as `Object.spec{}`.
    message_name: Option<&'a str>,
    /// Sorted by key.
    entries: Vec<(Value<'a>, Value<'a>)>,
    nesting: usize,
}

/// What a key means that comes twice.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Repeats {
    LastWins,
    Fail,
}

/// A value as a key. Numbers are equal across their types.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key<'k> {
    Bool(bool),
    Number(i128),
    Text(&'k str),
}

impl<'k> Key<'k> {
    fn of(value: &'k Value<'_>) -> Option<Key<'k>> {
        match value {
            Value::Bool(value) => Some(Key::Bool(*value)),
            Value::Int(value) => Some(Key::Number((*value).into())),
            Value::Uint(value) => Some(Key::Number((*value).into())),
            Value::Double(value) if value.fract() == 0.0 => Some(Key::Number(*value as i128)),
            Value::String(text) => Some(Key::Text(text)),
            _ => None,
        }
    }
}

impl<'a> Map<'a> {
    pub(super) fn borrow(entries: &'a JsonMap, value_type: &'a Type) -> Value<'a> {
        Value::Map(Map(Entries::Json(entries, value_type)))
    }

    pub(super) fn borrow_object(entries: &'a JsonMap, object_type: &'a ObjectType) -> Value<'a> {
        Value::Map(Map(Entries::Object(entries, object_type)))
    }

    /// A map of entries, for which the caller has charged.
    pub(crate) fn build(
        message_name: Option<&'a str>,
        mut entries: Vec<(Value<'a>, Value<'a>)>,
        repeats: Repeats,
        meter: &Meter,
    ) -> Outcome<'a> {
        meter.allocate(size_of::<Built>())?;
        let comparisons = (entries.len() + 1).ilog2() as usize;
        for (key, _) in &entries {
            if matches!(key, Value::Double(_)) || Key::of(key).is_none() {
                return fail(format!("unsupported key type: {}", key.type_name()));
            }
            meter.read((key.byte_len() + 32).saturating_mul(comparisons))?;
        }
        // The sort is stable, so the last of equal keys comes first.
        entries.reverse();
        entries.sort_by(|(a, _), (b, _)| Key::of(a).cmp(&Key::of(b)));
        let repeated = entries.windows(2).find(|pair| Key::of(&pair[0].0) == Key::of(&pair[1].0));
        if let (Some(pair), Repeats::Fail) = (repeated, repeats) {
            return fail(format!("insert failed: key {} already exists", Map::show(&pair[0].0)));
        }
        entries.dedup_by(|(a, _), (b, _)| Key::of(a) == Key::of(b));
        let nesting = nesting_around(entries.iter().map(|(_, value)| value))?;
        Ok(Value::Map(Map(Entries::Built(Arc::new(Built { message_name, entries, nesting })))))
    }

    /// A key, for a message.
    pub(crate) fn show(key: &Value<'_>) -> String {
        match (Key::of(key), key) {
            (Some(Key::Bool(key)), _) => key.to_string(),
            (Some(Key::Number(key)), _) => key.to_string(),
            (Some(Key::Text(key)), _) => excerpt(key).to_owned(),
            (None, Value::Double(key)) => key.to_string(),
            (None, _) => key.type_name().to_owned(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            Entries::Json(entries, _) | Entries::Object(entries, _) => entries.len(),
            Entries::Built(built) => built.entries.len(),
        }
    }

    pub(crate) fn message_name(&self) -> Option<&'a str> {
        match &self.0 {
            Entries::Built(built) => built.message_name,
            _ => None,
        }
    }

    /// The value of a key as an expression writes it. An object's fields are escaped there, and it
    /// hides those that are null or not declared.
    pub(crate) fn get(&self, key: &Value<'_>, meter: &Meter) -> Result<Option<Value<'a>>, Error> {
        let (Entries::Object(entries, object_type), Value::String(field)) = (&self.0, key) else {
            return self.stored(key, meter);
        };
        meter.step(field.len() / 4)?;
        let name = unescape(field);
        let json = entries.get(&*name).filter(|json| !json.is_null());
        let found = json.and_then(|json| Some((json, object_type.fields.get(&*name)?)));
        found.map(|(json, field_type)| Value::read(json, field_type, meter)).transpose()
    }

    /// The value of a key as [`Map::iter`] yields it.
    pub(crate) fn stored(
        &self,
        key: &Value<'_>,
        meter: &Meter,
    ) -> Result<Option<Value<'a>>, Error> {
        meter.read(key.byte_len())?;
        match &self.0 {
            Entries::Json(entries, _) | Entries::Object(entries, _) => {
                let found = key.as_str().and_then(|name| entries.get_key_value(name));
                found.map(|(name, json)| Value::read(json, self.type_of(name), meter)).transpose()
            }
            Entries::Built(built) => {
                let key = Key::of(key);
                let found = built.entries.binary_search_by(|(other, _)| Key::of(other).cmp(&key));
                Ok(found.ok().map(|index| built.entries[index].1.clone()))
            }
        }
    }

    pub(crate) fn keys(&self) -> Vec<Value<'a>> {
        match &self.0 {
            Entries::Json(entries, _) | Entries::Object(entries, _) => {
                entries.keys().map(|name| Value::borrowed(name)).collect()
            }
            Entries::Built(built) => built.entries.iter().map(|(key, _)| key.clone()).collect(),
        }
    }

    /// The entries, by key. The caller counts the steps.
    pub(crate) fn iter(&self, meter: &Meter) -> impl Iterator<Item = Entry<'a>> {
        let (json, built) = match &self.0 {
            Entries::Json(entries, _) | Entries::Object(entries, _) => (Some(*entries), None),
            Entries::Built(built) => (None, Some(&built.entries)),
        };
        let json = json.into_iter().flatten().map(move |(name, json)| {
            (Value::borrowed(name), Value::read(json, self.type_of(name), meter))
        });
        json.chain(built.into_iter().flatten().map(|(key, value)| (key.clone(), Ok(value.clone()))))
    }

    fn type_of(&self, name: &str) -> &'a Type {
        match &self.0 {
            Entries::Json(_, value_type) => value_type,
            Entries::Object(_, object_type) => object_type.fields.get(name).unwrap_or(&Type::Dyn),
            Entries::Built(_) => &Type::Dyn,
        }
    }

    pub(super) fn nesting(&self) -> usize {
        match &self.0 {
            Entries::Built(built) => built.nesting,
            _ => 0,
        }
    }
}
