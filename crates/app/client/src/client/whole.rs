//! Keeps the fields of a newer manager, which this client's types would drop.

use pontoon_stack_types::requests::restore_unknown;
use pontoon_stack_types::{Stack, StackDeployment, StackVersion};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// A document of the manager, and what this client understands of it.
#[derive(Default)]
pub struct Whole<T> {
    pub known: T,
    document: Value,
}

impl<T: Serialize + DeserializeOwned> Whole<T> {
    /// # Errors
    /// If a known field has another type.
    pub fn new(document: Value) -> serde_json::Result<Self> {
        Ok(Self { known: T::deserialize(&document)?, document })
    }

    /// The document as the manager sent it, for `--output json`.
    pub fn document(&self) -> &Value {
        &self.document
    }

    pub fn json(&self) -> Value {
        self.edited(&self.known)
    }

    /// The document with these values in the known fields.
    pub fn edited(&self, edited: &T) -> Value {
        let mut result = json!(edited);
        restore_unknown(&mut result, &json!(self.known), &self.document);
        result
    }

    fn version_of_spec(&self, known: &StackVersion) -> Whole<StackVersion> {
        Whole { known: known.clone(), document: self.document["spec"]["version"].clone() }
    }
}

impl Whole<Stack> {
    pub(crate) fn version(&self) -> Whole<StackVersion> {
        self.version_of_spec(&self.known.spec.version)
    }
}

impl Whole<StackDeployment> {
    pub(crate) fn version(&self) -> Whole<StackVersion> {
        self.version_of_spec(&self.known.spec.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_the_fields_of_a_newer_manager() {
        let version = json!({"future": 2, "extendsEnvFile": true, "variables": {"A": "1"}});
        let whole =
            Whole::<Stack>::new(json!({"spec": {"future": 1, "version": version}})).unwrap();
        let mut stack = whole.known.clone();
        stack.spec.version.variables.clear();

        let edited = json!({"future": 2, "extendsEnvFile": true});
        assert_eq!(whole.edited(&stack)["spec"], json!({"future": 1, "version": edited}));
        assert_eq!(whole.version().json(), version);
    }
}
