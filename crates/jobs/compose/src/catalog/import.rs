//! Reads a catalog from a directory, and checks each of its apps.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;
use pontoon_stack_types::catalog::CatalogEntry;
use serde::Deserialize;

use super::counts::{LINKS_MAX, TAGS_MAX};
use super::{
    APPS_MAX, CATALOGS_MAX, CatalogApp, UNPACKED_BYTES_MAX, catalog_entries, catalogs, pack,
    too_large,
};
use crate::error::{ComposeError, ComposeResult};
use crate::files::ProjectFiles;

const APPS_DIRECTORY: &str = "blueprints";
const META_FILE: &str = "meta.json";
/// A stack's files and variables are limited to 768 KiB.
const FILE_BYTES_MAX: usize = 512 << 10;
const TITLE_CHARS_MAX: usize = 100;
const DESCRIPTION_CHARS_MAX: usize = 1_000;
const URL_BYTES_MAX: usize = 500;

/// The content of `meta.json`. Logos are never read.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Meta {
    id: String,
    name: String,
    version: String,
    description: String,
    tags: Vec<String>,
    links: BTreeMap<String, Option<String>>,
}

struct AppFiles {
    compose: String,
    config: String,
    meta: Option<String>,
}

/// The files of a catalog, before they are parsed.
pub struct CatalogFiles {
    /// By the names of their directories.
    apps: BTreeMap<String, ComposeResult<AppFiles>>,
    /// Older catalogs describe all apps in one `meta.json` at the top.
    index: Option<String>,
}

#[derive(Debug)]
pub struct ImportedCatalog {
    /// The value to store.
    pub packed: Vec<u8>,
    pub apps: Vec<String>,
    /// Why each of the other directories was left out.
    pub skipped: BTreeMap<String, ComposeError>,
}

impl CatalogFiles {
    /// Reads the catalog in a directory. `None` if the directory has no `blueprints`, and isn't
    /// that directory itself.
    ///
    /// # Errors
    /// If the catalog can't be listed, or is too large.
    pub fn read(directory: &Path, files: &dyn ProjectFiles) -> Result<Option<Self>, ComposeError> {
        let names_in = |path: &Path| {
            let failed = |error| ComposeError::new(format!("read {}: {error}", path.display()));
            files.names(path).map_err(failed)
        };
        let top = names_in(directory)?;
        let apps_directory = if top.contains(&format!("{APPS_DIRECTORY}/")) {
            directory.join(APPS_DIRECTORY)
        } else if directory.ends_with(APPS_DIRECTORY) {
            directory.to_owned()
        } else {
            return Ok(None);
        };

        let index = files.read(&directory.join(META_FILE)).ok();
        let index = index.and_then(|content| String::from_utf8(content).ok());
        let mut apps = BTreeMap::new();
        let mut bytes = 0;
        for name in names_in(&apps_directory)? {
            let Some(name) = name.strip_suffix('/').filter(|name| !name.starts_with('.')) else {
                continue;
            };
            let app = AppFiles::read(&apps_directory.join(name), files);
            bytes += app.as_ref().map_or(0, AppFiles::bytes);
            apps.insert(name.to_owned(), app);
            if apps.len() > APPS_MAX || bytes > UNPACKED_BYTES_MAX {
                return Err(too_large());
            }
        }
        Ok(Some(Self { apps, index }))
    }

    /// Checks the apps, and packs the valid ones. `others` are the cluster's other sources, whose
    /// names the apps can't have.
    ///
    /// # Errors
    /// If the catalog is too large, or the cluster has too many.
    pub fn import(self, others: &[ConfigMap]) -> Result<ImportedCatalog, ComposeError> {
        if catalogs(others).count() >= CATALOGS_MAX {
            return Err(ComposeError::new(format!(
                "a cluster can have at most {CATALOGS_MAX} catalogs; remove one with `pontoon \
                 template rm`"
            )));
        }
        let templates = crate::templates(others);
        let entries = catalog_entries(others, &templates);
        let mut sources = BTreeMap::from_iter(entries.into_iter().map(|it| (it.name, it.source)));
        sources.extend(templates.into_iter().map(|it| (it.name, it.source)));

        let index = self.index.and_then(|text| serde_json::from_str::<Vec<Meta>>(&text).ok());
        let index = index.unwrap_or_default();
        let mut apps = Vec::new();
        let mut skipped = BTreeMap::new();
        for (directory, files) in self.apps {
            let app = files.and_then(|files| files.into_app(&directory, &index)).and_then(|app| {
                match sources.get(&app.entry.name) {
                    Some(source) => Err(ComposeError::new(format!(
                        "a template with this name already exists in {source}"
                    ))),
                    None => check(&app).map(|()| app),
                }
            });
            match app {
                Ok(app) => {
                    sources.insert(app.entry.name.clone(), "this catalog".to_owned());
                    apps.push(app);
                }
                Err(why) => drop(skipped.insert(directory, why)),
            }
        }

        let packed = pack(&apps)?;
        let apps = apps.into_iter().map(|app| app.entry.name).collect();
        Ok(ImportedCatalog { packed, apps, skipped })
    }
}

impl AppFiles {
    fn read(directory: &Path, files: &dyn ProjectFiles) -> ComposeResult<Self> {
        let text = |name: &str| {
            let failed = |why: &dyn std::fmt::Display| ComposeError::new(format!("{name}: {why}"));
            match files.read(&directory.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(failed(&error)),
                Ok(content) if content.len() > FILE_BYTES_MAX => {
                    Err(failed(&format!("it is larger than {} KiB", FILE_BYTES_MAX >> 10)))
                }
                Ok(content) => match pontoon_text::decode(&content) {
                    Ok(text) => Ok(Some(text.into_owned())),
                    Err(why) => Err(failed(&why)),
                },
            }
        };
        let required =
            |name: &str| text(name)?.ok_or_else(|| ComposeError::new(format!("{name} is missing")));

        // All files are read before the first error, so that a client sends them in one round.
        let compose = required("docker-compose.yml");
        let config = required("template.toml");
        let meta = text(META_FILE);
        Ok(Self { compose: compose?, config: config?, meta: meta? })
    }

    fn bytes(&self) -> usize {
        self.compose.len() + self.config.len() + self.meta.as_ref().map_or(0, String::len)
    }

    fn into_app(self, directory: &str, index: &[Meta]) -> ComposeResult<CatalogApp> {
        let name = directory.to_lowercase().replace('.', "-");
        if let Some(why) = (STACKS.validate_name)(&name).first() {
            return Err(ComposeError::new(format!("the name of a template {why}")));
        }
        let meta = match &self.meta {
            Some(text) => serde_json::from_str(text)
                .map_err(|error| ComposeError::new(format!("{META_FILE}: {error}")))?,
            None => index.iter().find(|meta| meta.id == directory).cloned().unwrap_or_default(),
        };
        Ok(CatalogApp { entry: meta.into_entry(name), compose: self.compose, config: self.config })
    }
}

impl Meta {
    fn into_entry(self, name: String) -> CatalogEntry {
        let cut = |text: &str, most: usize| String::from_iter(text.trim().chars().take(most));
        let links = self.links.into_iter().filter_map(|(purpose, url)| {
            let is_web = |url: &String| url.starts_with("https://") || url.starts_with("http://");
            let url = url.filter(|url| is_web(url) && url.len() <= URL_BYTES_MAX)?;
            Some((cut(&purpose, TITLE_CHARS_MAX), url))
        });
        CatalogEntry {
            title: cut(if self.name.is_empty() { &name } else { &self.name }, TITLE_CHARS_MAX),
            name,
            source: String::new(),
            description: cut(&self.description, DESCRIPTION_CHARS_MAX),
            version: cut(&self.version, TITLE_CHARS_MAX),
            tags: self.tags.iter().take(TAGS_MAX).map(|tag| cut(tag, TITLE_CHARS_MAX)).collect(),
            links: links.take(LINKS_MAX).collect(),
        }
    }
}

/// Loads an app with sample values. A required variable is no error, since `--env` can set it.
fn check(app: &CatalogApp) -> ComposeResult<()> {
    let rendered = app.render_sample()?;
    let options = rendered.options();
    let files = StackVersion { files: rendered.files, ..StackVersion::default() };
    let settings = StackVersion { variables: rendered.variables, ..StackVersion::default() };
    let stack = StackName::new("default", &app.entry.name);
    crate::scan(&stack, &options, &files, &settings).map(drop)
}
