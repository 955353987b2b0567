//! Catalogs: template sources in Dokploy's format, with hundreds of apps.
//!
//! A catalog is stored as one compressed value in its source's ConfigMap, so an update or a removal
//! is a single write. It is only unpacked for a request. An app keeps its original files, and each
//! deploy [renders](render) them into an ordinary Compose project.

mod config;
mod counts;
mod generator;
mod hosts;
mod import;
mod overrides;
mod render;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeSet;
use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_model::stack::LABEL_TEMPLATES;
use pontoon_stack_types::ProjectOrigin;
use pontoon_stack_types::catalog::{CATALOG_KEY, CatalogEntry};
use serde::{Deserialize, Serialize};

pub use self::generator::Entropy;
pub use self::import::{CatalogFiles, ImportedCatalog};
pub use self::render::{AppInputs, RenderedApp};
use crate::error::{ComposeError, ComposeResult};
use crate::template::Template;

/// Each request for the list unpacks all catalogs.
const CATALOGS_MAX: usize = 8;
const APPS_MAX: usize = 2_000;
const UNPACKED_BYTES_MAX: usize = 16 << 20;
/// A ConfigMap holds 1 MiB, and the source can also have template files.
const PACKED_BYTES_MAX: usize = 900 << 10;
/// Starts the project name in an app's origin. Directories, repositories and images never do.
const ORIGIN_PREFIX: &str = "template ";

/// An app of a catalog, with its files as the catalog has them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogApp {
    pub entry: CatalogEntry,
    /// The text of `docker-compose.yml`.
    compose: String,
    /// The text of `template.toml`.
    config: String,
}

/// The origin of the versions that run this app.
#[must_use]
pub fn catalog_origin(app: &str) -> ProjectOrigin {
    ProjectOrigin { project: format!("{ORIGIN_PREFIX}{app}"), ..ProjectOrigin::default() }
}

#[must_use]
pub fn is_from_catalog(origin: &ProjectOrigin) -> bool {
    origin.project.starts_with(ORIGIN_PREFIX)
}

fn too_large() -> ComposeError {
    ComposeError::new(format!(
        "a catalog can have at most {APPS_MAX} apps and {} MiB of files, which must compress to {} \
         KiB; split it into several directories or repositories",
        UNPACKED_BYTES_MAX >> 20,
        PACKED_BYTES_MAX >> 10
    ))
}

fn pack(apps: &[CatalogApp]) -> ComposeResult<Vec<u8>> {
    let json = serde_json::to_vec(apps).map_err(ComposeError::new)?;
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(&json).map_err(ComposeError::new)?;
    let packed = encoder.finish().map_err(ComposeError::new)?;
    if json.len() > UNPACKED_BYTES_MAX || packed.len() > PACKED_BYTES_MAX {
        return Err(too_large());
    }
    Ok(packed)
}

/// Anyone who can write a ConfigMap can store a damaged catalog, which then has no apps.
fn unpack(packed: &[u8]) -> Vec<CatalogApp> {
    let mut json = Vec::new();
    let mut decoder = GzDecoder::new(packed).take(UNPACKED_BYTES_MAX as u64);
    if decoder.read_to_end(&mut json).is_err() {
        return Vec::new();
    }
    if counts::count_apps(&json).is_none_or(|count| count > APPS_MAX) {
        return Vec::new();
    }
    serde_json::from_slice(&json).unwrap_or_default()
}

/// The names and packed catalogs of the sources that have one.
fn catalogs(sources: &[ConfigMap]) -> impl Iterator<Item = (&str, &[u8])> {
    sources.iter().filter_map(|map| {
        let name = map.metadata.labels.as_ref()?.get(LABEL_TEMPLATES)?;
        let packed = map.binary_data.as_ref()?.get(CATALOG_KEY)?;
        Some((name.as_str(), packed.0.as_slice()))
    })
}

/// The apps of all catalogs. No app replaces one of the `templates`, or an earlier app.
fn apps<'s>(
    sources: &'s [ConfigMap],
    templates: &[Template],
) -> impl Iterator<Item = CatalogApp> + use<'s> {
    let mut taken = BTreeSet::from_iter(templates.iter().map(|template| template.name.clone()));
    let all = catalogs(sources).take(CATALOGS_MAX).flat_map(|(source, packed)| {
        unpack(packed).into_iter().map(move |mut app| {
            source.clone_into(&mut app.entry.source);
            app
        })
    });
    all.filter(move |app| taken.insert(app.entry.name.clone()))
}

/// Lists the apps in these ConfigMaps, given the [templates](crate::templates) that they have.
#[must_use]
pub fn catalog_entries(sources: &[ConfigMap], templates: &[Template]) -> Vec<CatalogEntry> {
    apps(sources, templates).map(|app| app.entry).collect()
}

#[must_use]
pub fn find_catalog_app(sources: &[ConfigMap], name: &str) -> Option<CatalogApp> {
    apps(sources, &crate::templates(sources)).find(|app| app.entry.name == name)
}
