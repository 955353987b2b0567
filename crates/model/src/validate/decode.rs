//! Converts objects and their parts to the types of Kubernetes, and back.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::type_error;

/// A value of the wrong type: `spec.replicas: invalid type: string "three", expected i32`.
/// [`super::WrongType`] is the same with the kind of the object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadValue(pub(super) String);

/// Decodes a value. If that fails, it decodes parts of the value to find the field with the wrong
/// type.
pub fn read<T: DeserializeOwned>(value: &Value) -> Result<T, BadValue> {
    read_text(value, &text_of(value))
}

/// [`read`] with the text of the value.
pub(crate) fn read_text<T: DeserializeOwned>(value: &Value, text: &[u8]) -> Result<T, BadValue> {
    decode::<T>(text).map_err(|reason| {
        let decode = |part: &Value| decode::<T>(&text_of(part)).err();
        match type_error::path(value, &reason, &decode).as_str() {
            "" => BadValue(reason),
            path => BadValue(format!("{path}: {reason}")),
        }
    })
}

/// The value of an object or a part of one. By way of its text, too: nodes need the text of objects
/// anyway.
pub(crate) fn write(typed: &impl Serialize) -> serde_json::Result<Value> {
    serde_json::from_slice(&serde_json::to_vec(typed)?)
}

/// The text of a value.
pub(crate) fn text_of(value: &Value) -> Vec<u8> {
    let mut text = Vec::with_capacity(1024);
    serde_json::to_writer(&mut text, value).expect("writing JSON to memory cannot fail");
    text
}

/// Decodes JSON. It checks once that the text is UTF-8, where `from_slice` checks each string.
pub(crate) fn from_json<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    serde_json::from_str(str::from_utf8(text).map_err(serde::de::Error::custom)?)
}

/// Decodes the value's text, like that of stored objects. Decoding the value itself would need a
/// second decoder for each type: a quarter of this crate's code.
fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<T, String> {
    from_json(text).map_err(|error| {
        let (reason, line, column) = (error.to_string(), error.line(), error.column());
        // Clients have sent another text.
        let position = format!(" at line {line} column {column}");
        reason.strip_suffix(&position).map(str::to_owned).unwrap_or(reason)
    })
}
