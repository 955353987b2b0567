//! The tree of a document, and its conversion to JSON.

use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Number;
use serde_saphyr::{Span, Spanned, Tagged};

/// A node, with its anchors and merge keys resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Counts from 1. A value in a mapping has the line of its key.
    pub line: u64,
    /// Such as `!reset`, or `tag:yaml.org,2002:str` for `!!str`.
    pub tag: Option<String>,
    pub value: Value,
}

/// The content of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    Bool(bool),
    Number {
        value: Number,
        written: String,
    },
    /// A string, or a number that JSON doesn't have, such as `.inf`.
    Text(String),
    List(Vec<Node>),
    /// The entries in the order of the file.
    Map(Vec<(String, Node)>),
}

impl Node {
    /// `source` is the text that the node was parsed from.
    pub(crate) fn new(parsed: ParsedNode, source: &str) -> Self {
        let Tagged(value, tag) = parsed.value;
        let value = match value {
            ParsedValue::Scalar(value) => value,
            ParsedValue::Number(number) => {
                let written = plain_scalar(parsed.defined.span(), source);
                match (number, written) {
                    (Some(value), Some(written)) => Value::Number { value, written },
                    (Some(value), None) => Value::Number { written: value.to_string(), value },
                    (None, written) => Value::Text(written.unwrap_or_else(|| ".nan".to_owned())),
                }
            }
            ParsedValue::List(items) => {
                Value::List(items.into_iter().map(|item| Self::new(item, source)).collect())
            }
            ParsedValue::Map(entries) => {
                let entry = |(key, value): (Spanned<String>, ParsedNode)| {
                    let line = key.defined.line();
                    (key.value, Self { line, ..Self::new(value, source) })
                };
                Value::Map(entries.into_iter().map(entry).collect())
            }
        };
        Self { line: parsed.referenced.line(), tag, value }
    }

    /// If a key is repeated, its last value wins.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("all keys are strings")
    }
}

/// Writes the values without their tags, and keeps repeated keys.
impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.value {
            Value::Null => serializer.serialize_unit(),
            Value::Bool(value) => serializer.serialize_bool(*value),
            Value::Number { value, .. } => value.serialize(serializer),
            Value::Text(text) => serializer.serialize_str(text),
            Value::List(items) => serializer.collect_seq(items),
            Value::Map(entries) => {
                serializer.collect_map(entries.iter().map(|(key, value)| (key, value)))
            }
        }
    }
}

/// A number as it is in the file. `None` if it's a tagged string, such as `!!int "1"`.
fn plain_scalar(span: Span, source: &str) -> Option<String> {
    let start = usize::try_from(span.byte_offset()?).ok()?;
    let length = usize::try_from(span.byte_len()?).ok()?;
    let written = source.get(start..)?.get(..length)?.trim();
    (!written.is_empty() && !written.contains([' ', '\n', '"', '\''])).then(|| written.to_owned())
}

pub(crate) type ParsedNode = Spanned<Tagged<ParsedValue>>;

/// What the parser returns. It only knows where a number is, not how it's written.
pub(crate) enum ParsedValue {
    Scalar(Value),
    /// `None` if it isn't finite.
    Number(Option<Number>),
    List(Vec<ParsedNode>),
    Map(Vec<(Spanned<String>, ParsedNode)>),
}

impl<'de> Deserialize<'de> for ParsedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ParsedValueVisitor)
    }
}

struct ParsedValueVisitor;

impl<'de> Visitor<'de> for ParsedValueVisitor {
    type Value = ParsedValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Scalar(Value::Bool(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Number(Some(value.into())))
    }

    fn visit_u64<E>(self, value: u64) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Number(Some(value.into())))
    }

    fn visit_i128<E>(self, value: i128) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Number(Number::from_f64(value as f64)))
    }

    fn visit_u128<E>(self, value: u128) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Number(Number::from_f64(value as f64)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Number(Number::from_f64(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<ParsedValue, E> {
        Ok(ParsedValue::Scalar(Value::Text(value.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<ParsedValue, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(ParsedValue::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<ParsedValue, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(ParsedValue::Map(map))
    }
}
