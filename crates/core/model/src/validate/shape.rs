//! [`Shape`] describes the JSON of a kind that is too large to decode, for what other kinds get
//! from their Rust type: the check of types, unknown fields, and the meaning of `null`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{BadValue, FieldPath};
use crate::times;

/// The type of a value. Its methods recurse as deep as the value is, which the decoders limit.
pub(crate) enum Shape {
    /// Any JSON, `null` included.
    Any,
    Flag,
    Integer,
    Int32,
    Number,
    Text,
    /// Base64.
    Bytes,
    /// RFC 3339.
    Time,
    List(&'static Shape),
    Map(&'static Shape),
    Fields(&'static [(&'static str, &'static Shape)]),
    /// The first for a JSON object, and the second for anything else.
    ObjectOr(&'static Shape, &'static Shape),
}

impl Shape {
    /// Checks the types of a value, and calls `unknown` with the path of each unknown field.
    pub(crate) fn check(
        &self,
        at: &FieldPath<'_>,
        value: &Value,
        unknown: &mut dyn FnMut(&FieldPath<'_>),
    ) -> Result<(), BadValue> {
        match (self.of(value), value) {
            (Self::Any, _)
            | (_, Value::Null)
            | (Self::Flag, Value::Bool(_))
            | (Self::Number, Value::Number(_))
            | (Self::Text, Value::String(_)) => Ok(()),
            (Self::Integer, _) if value.is_i64() => Ok(()),
            (Self::Int32, _) if value.as_i64().is_some_and(|n| i32::try_from(n).is_ok()) => Ok(()),
            (Self::Bytes, Value::String(text)) if STANDARD.decode(text).is_ok() => Ok(()),
            (Self::Time, Value::String(text)) if times::is_readable(text) => Ok(()),
            (Self::List(shape), Value::Array(items)) => {
                let mut items = items.iter().enumerate();
                items.try_for_each(|(i, item)| shape.check(&at.index(i), item, unknown))
            }
            (Self::Map(shape), Value::Object(entries)) => {
                let mut entries = entries.iter();
                entries.try_for_each(|(key, entry)| shape.check(&at.child(key), entry, unknown))
            }
            (Self::Fields(fields), Value::Object(members)) => {
                for (name, member) in members.iter().filter(|(_, member)| !member.is_null()) {
                    match field(fields, name) {
                        Some(shape) => shape.check(&at.child(name), member, unknown)?,
                        None => unknown(&at.child(name)),
                    }
                }
                Ok(())
            }
            (shape, _) => Err(BadValue(format!("{at}: invalid type, expected {}", shape.name()))),
        }
    }

    /// Gives each `null` in a list or map the zero value of its type, and removes the fields that
    /// are `null` unless `keeps_fields`. Those of [`Shape::Any`] stay.
    pub(crate) fn replace_nulls(&self, value: &mut Value, keeps_fields: bool) {
        let replace_entry = |shape: &Shape, entry: &mut Value| match entry {
            Value::Null => *entry = shape.zero(),
            _ => shape.replace_nulls(entry, keeps_fields),
        };
        match (self.of(value), value) {
            (Self::List(shape), Value::Array(items)) => {
                items.iter_mut().for_each(|item| replace_entry(shape, item));
            }
            (Self::Map(shape), Value::Object(entries)) => {
                entries.values_mut().for_each(|entry| replace_entry(shape, entry));
            }
            (Self::Fields(fields), Value::Object(members)) => members.retain(|name, member| {
                let shape = field(fields, name);
                if let Some(shape) = shape {
                    shape.replace_nulls(member, keeps_fields);
                }
                keeps_fields || !member.is_null() || matches!(shape, Some(Self::Any))
            }),
            _ => {}
        }
    }

    /// The alternative that applies to this value.
    fn of(&self, value: &Value) -> &Self {
        match self {
            Self::ObjectOr(object, _) if value.is_object() => object,
            Self::ObjectOr(_, other) => other,
            _ => self,
        }
    }

    fn zero(&self) -> Value {
        match self {
            Self::Any => Value::Null,
            Self::Flag => json!(false),
            Self::Integer | Self::Int32 | Self::Number => json!(0),
            Self::Text | Self::Bytes | Self::Time => json!(""),
            Self::List(_) => json!([]),
            Self::Map(_) | Self::Fields(_) | Self::ObjectOr(..) => json!({}),
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Flag => "a boolean",
            Self::Integer => "i64",
            Self::Int32 => "i32",
            Self::Number => "a number",
            Self::Text => "a string",
            Self::Bytes => "a string in base64",
            Self::Time => "a time in RFC 3339",
            Self::List(_) => "a sequence",
            Self::Any | Self::Map(_) | Self::Fields(_) | Self::ObjectOr(..) => "a map",
        }
    }
}

fn field(fields: &[(&str, &'static Shape)], name: &str) -> Option<&'static Shape> {
    fields.iter().find(|(known, _)| *known == name).map(|(_, shape)| *shape)
}
