//! Decoded object metadata: the fields that the cluster itself uses.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

pub use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

/// Object metadata. Absent lists and maps are empty; `resource_version` 0 means "not stored".
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Meta {
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    pub namespace: Option<String>,
    #[serde(deserialize_with = "nullable")]
    pub uid: String,
    /// The revision of the last write.
    #[serde(skip)]
    pub resource_version: u64,
    #[serde(deserialize_with = "nullable")]
    pub generation: i64,
    #[serde(deserialize_with = "nullable")]
    pub labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable")]
    pub annotations: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable")]
    pub owner_references: Vec<OwnerReference>,
    #[serde(deserialize_with = "nullable")]
    pub finalizers: Vec<String>,
    pub creation_timestamp: Option<Timestamp>,
    pub deletion_timestamp: Option<Timestamp>,
    pub deletion_grace_period_seconds: Option<i64>,
    /// Whether the store has this version with nulls, which the object lacks.
    #[serde(skip)]
    pub(super) is_stored_with_nulls: bool,
}

/// Decodes `null` as the default value.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(d: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(d)?.unwrap_or_default())
}

impl Meta {
    /// Decodes the JSON object at the beginning of `text` and ignores the rest.
    pub(super) fn read(text: &[u8]) -> Result<Self, serde_json::Error> {
        Self::deserialize(&mut serde_json::Deserializer::from_slice(text))
    }

    /// Decodes the `metadata` of a value; `None` if it is missing or invalid.
    pub(super) fn of_value(metadata: &Value) -> Option<Self> {
        metadata.is_object().then(|| Self::deserialize(metadata).ok())?
    }

    /// The owner reference of the controller.
    pub fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references.iter().find(|o| o.controller == Some(true))
    }

    /// Whether the object is being deleted.
    pub fn is_terminating(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}
