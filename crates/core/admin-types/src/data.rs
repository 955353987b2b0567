//! Volumes and backups.
//!
//! Kinds and states are strings, so that a client can print the values that a newer daemon adds.

pub mod backup_status;
pub mod backups;
pub mod disks;
pub mod lost_nodes;
pub mod restores;
#[cfg(test)]
mod tests;
pub mod volumes;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// A nullable field that some responses omit. Unlike `Option`, it keeps the two cases apart.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Omittable<T>(Option<Option<T>>);

impl<T> Omittable<T> {
    /// The value, unless the field is null or omitted.
    pub fn get(&self) -> Option<&T> {
        self.0.as_ref()?.as_ref()
    }

    fn is_omitted(&self) -> bool {
        self.0.is_none()
    }
}

impl<T> Default for Omittable<T> {
    fn default() -> Self {
        Self(None)
    }
}

/// `None` becomes null.
impl<T> From<Option<T>> for Omittable<T> {
    fn from(value: Option<T>) -> Self {
        Self(Some(value))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Omittable<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<T>::deserialize(deserializer).map(Self::from)
    }
}

/// The JSON name of an enum's unit variant. Empty if the value doesn't serialize to a string.
pub fn variant_name(variant: impl Serialize) -> String {
    match serde_json::to_value(variant) {
        Ok(Value::String(name)) => name,
        _ => String::new(),
    }
}
