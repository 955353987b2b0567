//! Custom kinds that are served without a stored CustomResourceDefinition.
//!
//! Clients don't see such a definition as an object, so any installer can create the real one. The
//! real definition then takes over the existing objects, because both store them at the same keys.

use bytes::Bytes;
use pontoon_model::resource::CUSTOM_RESOURCE_DEFINITIONS;
use serde_json::Value;

/// The definitions of such kinds.
pub(crate) struct ProvidedDefinitions {
    /// The JSON of each, with the key at which the real definition would be stored.
    pub(crate) all: Vec<(Bytes, Bytes)>,
}

impl ProvidedDefinitions {
    pub(crate) fn new(definitions: impl Iterator<Item = Value>) -> Self {
        let entry = |definition: Value| {
            let name = definition["metadata"]["name"].as_str().unwrap_or_default();
            let key = CUSTOM_RESOURCE_DEFINITIONS.key(None, name);
            (Bytes::from(key), Bytes::from(definition.to_string()))
        };
        Self { all: definitions.map(entry).collect() }
    }
}
