//! Helpers for optional fields.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::data::Omittable;

pub(super) fn is_omitted<T: PartialEq>(field: &Omittable<T>) -> bool {
    *field == Omittable::default()
}

/// Ignores a field that has another shape in the daemon's version, instead of failing the command.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(&Value::deserialize(deserializer)?).unwrap_or_default())
}
