//! Values. Those that come from JSON borrow it, and are converted only where they are read.

mod json;
mod list;
mod map;
mod opaque;

use std::ops::Deref;
use std::sync::Arc;

use jiff::civil::DateTime;

pub use list::List;
pub use map::Map;
pub(crate) use map::Repeats;
pub use opaque::Opaque;
pub(crate) use opaque::names;

use crate::error::{Error, fail};
use crate::meter::Meter;

/// The deepest nesting of the lists, maps and optionals that an expression builds. It bounds the
/// recursion of all that walks or drops them.
const MAX_NESTING: usize = 64;

pub(crate) type Outcome<'a> = Result<Value<'a>, Error>;

/// A value. Cloning one takes constant time.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    /// In UTC.
    Timestamp(DateTime),
    /// In nanoseconds.
    Duration(i64),
    List(List<'a>),
    Map(Map<'a>),
    Optional(Option<Arc<Value<'a>>>),
    /// A type, by its name.
    Type(&'a str),
    Opaque(Arc<Opaque>),
    /// JSON that does not have its declared type. An expression that reads it fails.
    Invalid(Error),
}

/// The characters of a string.
#[derive(Clone, Debug)]
pub enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Text::Borrowed(text) => text,
            Text::Shared(text) => text,
        }
    }
}

impl<'a> Text<'a> {
    /// The string `part`, which must be a slice of this one. It borrows if this one does.
    pub(crate) fn part(&self, part: &str, meter: &Meter) -> Outcome<'a> {
        let start = part.as_ptr().addr().wrapping_sub(self.as_ptr().addr());
        let borrowed = match self {
            Text::Borrowed(text) => text.get(start..).and_then(|rest| rest.get(..part.len())),
            Text::Shared(_) => None,
        };
        match borrowed {
            Some(part) => Ok(Value::borrowed(part)),
            None => meter.allocate(part.len()).map(|()| Value::string(part)),
        }
    }
}

impl<'a> Value<'a> {
    pub fn optional(value: Option<Value<'a>>) -> Value<'a> {
        match value {
            Some(Value::Invalid(error)) => Value::Invalid(error),
            value => Value::Optional(value.map(Arc::new)),
        }
    }

    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(value) => Some(*value),
            _ => None,
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// The name of `type(value)`.
    pub fn type_name(&self) -> &'a str {
        match self {
            Value::Null => "null_type",
            Value::Bool(_) => "bool",
            Value::Int(_) => "int",
            Value::Uint(_) => "uint",
            Value::Double(_) => "double",
            Value::String(_) => "string",
            Value::Bytes(_) => "bytes",
            Value::Timestamp(_) => names::TIMESTAMP,
            Value::Duration(_) => names::DURATION,
            Value::List(_) => "list",
            Value::Map(map) => map.message_name().unwrap_or("map"),
            Value::Optional(_) => "optional_type",
            Value::Type(_) => "type",
            Value::Opaque(opaque) => opaque.type_name(),
            Value::Invalid(_) => "error",
        }
    }

    pub(crate) fn string(text: impl Into<Arc<str>>) -> Value<'a> {
        Value::String(Text::Shared(text.into()))
    }

    pub(crate) fn borrowed(text: &'a str) -> Value<'a> {
        Value::String(Text::Borrowed(text))
    }

    /// A size or position as an `int`.
    pub(crate) fn count(count: usize) -> Value<'a> {
        Value::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// An optional that has a value.
    pub(crate) fn some(value: Value<'a>, meter: &Meter) -> Outcome<'a> {
        meter.allocate_items(1)?;
        nesting_around([&value])?;
        Ok(Value::optional(Some(value)))
    }

    pub(crate) fn as_opaque(&self) -> Option<&Opaque> {
        match self {
            Value::Opaque(opaque) => Some(opaque),
            _ => None,
        }
    }

    /// The characters, bytes or items that it has; 1 if it has none of these. Costs depend on it.
    pub(crate) fn size(&self) -> usize {
        match self {
            Value::String(text) => text.chars().count(),
            Value::Bytes(bytes) => bytes.len(),
            Value::List(list) => list.len(),
            Value::Map(map) => map.len(),
            Value::Optional(Some(value)) => value.size(),
            _ => 1,
        }
    }

    /// The bytes of a string or of `bytes`, also in an optional; else 0.
    pub(crate) fn byte_len(&self) -> usize {
        match self {
            Value::String(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Optional(Some(value)) => value.byte_len(),
            Value::Opaque(opaque) => opaque.byte_len(),
            _ => 0,
        }
    }

    fn nesting(&self) -> usize {
        match self {
            Value::List(list) => list.nesting(),
            Value::Map(map) => map.nesting(),
            Value::Optional(Some(value)) => 1 + value.nesting(),
            _ => 0,
        }
    }
}

/// The nesting of a new value that holds these.
fn nesting_around<'v, 'a: 'v>(
    values: impl IntoIterator<Item = &'v Value<'a>>,
) -> Result<usize, Error> {
    match values.into_iter().map(Value::nesting).max().unwrap_or(0) {
        MAX_NESTING.. => fail(format!("a value is nested more than {MAX_NESTING} levels deep")),
        deepest => Ok(deepest + 1),
    }
}
