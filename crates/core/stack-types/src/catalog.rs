//! What clients and managers exchange about catalogs: template sources in Dokploy's format.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::requests::{ProjectOrder, TemplateSourceOrder};

/// The key in a source's ConfigMap whose binary data is the compressed catalog.
pub const CATALOG_KEY: &str = "catalog.json.gz";
/// The path of an app is this, followed by its name, below the projects path. `GET` returns its
/// [`CatalogDetails`], and `POST` takes a [`CatalogRequest`].
pub const CATALOG_PATH: &str = "catalog/";

/// What a list shows of an app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CatalogEntry {
    pub name: String,
    /// The name under which the catalog was added.
    pub source: String,
    pub title: String,
    pub description: String,
    pub version: String,
    pub tags: Vec<String>,
    /// HTTP or HTTPS URLs by their purpose, such as `docs`.
    pub links: BTreeMap<String, String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CatalogDetails {
    #[serde(flatten)]
    pub entry: CatalogEntry,
    /// The Compose file.
    pub text: String,
    /// The text of `template.toml`.
    pub config: String,
    /// The variables that hold the app's domains, with the main domain first.
    pub hosts: Vec<String>,
    /// The variables that the first deploy generates.
    pub generated: Vec<String>,
}

/// Asks the manager for a version that runs an app. It doesn't change the stack.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct CatalogRequest {
    /// The stack's present specification, with the grants that the user is adding.
    pub spec: Value,
    pub hosts: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// A volume that a stack of this name has left behind.
    pub old_volume: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CatalogVersion {
    pub version: Value,
    /// The grants that the user must approve before the client deploys the version.
    pub missing_grants: Vec<String>,
    pub notes: Vec<String>,
}

/// Asks the manager to read a source that has template files, a catalog, or both.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ImportOrder {
    /// The name under which the source will be stored.
    pub name: String,
    pub source: TemplateSourceOrder,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImportedSource {
    /// The template files by their names.
    pub texts: BTreeMap<String, String>,
    /// The value for [`CATALOG_KEY`].
    pub catalog: Option<ByteString>,
    /// The names of the catalog's apps.
    pub apps: Vec<String>,
    /// Why each of the other apps was left out.
    pub skipped: BTreeMap<String, String>,
}

impl ProjectOrder for ImportOrder {
    const KIND: &'static str = "template-import";
    type Result = ImportedSource;
}

/// Generic because the client doesn't link the Compose crate, which defines templates.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TemplateList<T> {
    pub templates: Vec<T>,
    /// False if the user may only see the built-in templates.
    pub is_complete: Option<bool>,
    /// The apps of catalogs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub catalog: Vec<CatalogEntry>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_list_keeps_its_released_fields() {
        let released = serde_json::json!({"templates": [], "isComplete": true});
        let list: TemplateList<String> = serde_json::from_value(released.clone()).unwrap();
        assert_eq!(serde_json::json!(list), released);
    }
}
