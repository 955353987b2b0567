//! Whether repositories need credentials, and the file in which the store keeps that.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The file's name in the store's directory.
pub(crate) const FILE: &str = "visibility.json";

/// Whether a registry serves a repository without credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Visibility {
    /// Anyone can pull from it.
    Public,
    /// It needs credentials.
    Private,
}

/// By fully qualified name.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Repositories(pub(crate) BTreeMap<String, Visibility>);

impl Repositories {
    /// An unusable file counts as missing, so the registries are asked again.
    pub(crate) fn read(file: &Path) -> Self {
        serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default()
    }
}
