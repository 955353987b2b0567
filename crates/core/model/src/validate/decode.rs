//! Decodes objects and their parts into the types of Kubernetes.

use pontoon_codec::Codec;
use serde_json::Value;

use super::type_error;

/// A value of the wrong type: `spec.replicas: invalid type: string "three", expected i32`.
/// [`super::WrongType`] is the same with the kind of the object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadValue(pub(crate) String);

/// Decodes a value. If that fails, it decodes parts of the value to find the field with the wrong
/// type.
pub fn read<K: Codec>(value: &Value) -> Result<K, BadValue> {
    read_with(value, K::from_json_value)
}

/// [`read`] for a small type that only its caller decodes.
pub fn read_with<T>(
    value: &Value,
    decode: fn(&Value) -> serde_json::Result<T>,
) -> Result<T, BadValue> {
    decode(value).map_err(|error| locate(value, &error, &|part| decode(part).err()))
}

/// Adds the path of the wrong field to an error of `decode`.
fn locate(
    value: &Value,
    error: &serde_json::Error,
    decode: &dyn Fn(&Value) -> Option<serde_json::Error>,
) -> BadValue {
    let reason = error.to_string();
    let reason_of = |part: &Value| decode(part).map(|error| error.to_string());
    match type_error::path(value, &reason, &reason_of).as_str() {
        "" => BadValue(reason),
        path => BadValue(format!("{path}: {reason}")),
    }
}

/// The text of a value.
pub(crate) fn text_of(value: &Value) -> Vec<u8> {
    let mut text = Vec::with_capacity(1024);
    serde_json::to_writer(&mut text, value).expect("writing JSON to memory cannot fail");
    text
}
