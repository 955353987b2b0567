//! The configuration of an image, as far as a Dockerfile inherits and changes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The configuration of an image without its layers. Equal ones are encoded as the same bytes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageDocument {
    /// In RFC 3339.
    #[serde(skip_serializing_if = "is_default")]
    pub created: String,
    #[serde(skip_serializing_if = "is_default")]
    pub author: String,
    /// The message of `docker commit`, which no later image inherits.
    #[serde(skip_serializing_if = "is_default", skip_deserializing)]
    pub comment: String,
    /// The ID of the image whose container was committed. No later image inherits it either.
    #[serde(skip_serializing_if = "is_default", skip_deserializing)]
    pub parent: String,
    pub architecture: String,
    #[serde(skip_serializing_if = "is_default")]
    pub variant: String,
    pub os: String,
    pub config: ContainerDefaults,
    #[serde(skip_serializing_if = "is_default")]
    pub history: Vec<HistoryEntry>,
}

/// A set, which Go encodes as an object whose values are empty.
type Set = BTreeMap<String, Map<String, Value>>;

/// What the containers of an image get unless they say otherwise.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerDefaults {
    #[serde(skip_serializing_if = "is_default")]
    pub user: String,
    #[serde(skip_serializing_if = "is_default")]
    pub exposed_ports: Set,
    #[serde(skip_serializing_if = "is_default")]
    pub env: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub entrypoint: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub cmd: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Set,
    #[serde(skip_serializing_if = "is_default")]
    pub working_dir: String,
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub stop_signal: String,
    /// Only Windows reads it.
    #[serde(skip_serializing_if = "is_default")]
    pub args_escaped: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub healthcheck: Map<String, Value>,
    #[serde(skip_serializing_if = "is_default")]
    pub on_build: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub shell: Vec<String>,
}

/// A line of `docker history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryEntry {
    #[serde(skip_serializing_if = "is_default")]
    pub created: String,
    #[serde(skip_serializing_if = "is_default")]
    pub created_by: String,
    #[serde(skip_serializing_if = "is_default")]
    pub author: String,
    #[serde(skip_serializing_if = "is_default")]
    pub comment: String,
    #[serde(skip_serializing_if = "is_default")]
    pub empty_layer: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl ImageDocument {
    /// The configuration of `scratch`.
    #[must_use]
    pub fn empty(architecture: &str) -> Self {
        let config = ContainerDefaults { working_dir: "/".to_owned(), ..Default::default() };
        Self {
            architecture: architecture.to_owned(),
            os: "linux".to_owned(),
            config,
            ..Self::default()
        }
    }

    /// Decodes a configuration as Go does.
    ///
    /// # Errors
    /// If a field has the wrong type.
    pub fn parse(bytes: &[u8]) -> serde_json::Result<Self> {
        pontoon_go_compat::json::decode(&mut serde_json::from_slice(bytes)?)
    }
}

impl ContainerDefaults {
    /// Sets a variable in its place, or adds it.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        let assignment = format!("{name}={value}");
        match self.env.iter_mut().find(|known| known.split('=').next() == Some(name)) {
            Some(known) => *known = assignment,
            None => self.env.push(assignment),
        }
    }

    /// The arguments by which the image's shell runs a command.
    pub(crate) fn in_shell(&self, command: String) -> Vec<String> {
        let default = || vec!["/bin/sh".to_owned(), "-c".to_owned()];
        let mut arguments = if self.shell.is_empty() { default() } else { self.shell.clone() };
        arguments.push(command);
        arguments
    }
}
