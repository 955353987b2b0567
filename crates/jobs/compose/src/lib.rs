//! Reads Compose files into a typed app.
//!
//! [`load`] turns the files of a project into a [`App`]; it has no side effects except that it
//! reads files. [`import()`] copies services from a Swarm.
//!
//! For a stack that the cluster keeps, [`snapshot`] saves what a project reads, and a
//! [`DesiredStack`] has the objects of that version.

mod app;
mod budget;
mod built;
mod catalog;
mod contents;
pub mod databases;
mod dotenv;
mod engine;
mod env_usage;
mod error;
mod events;
mod extends;
mod fields;
mod files;
mod import;
mod include;
mod kept;
mod lifetime;
mod limits;
mod listing;
mod merge;
mod names;
mod networks;
mod objects;
mod password_hashes;
mod pasted;
mod project;
mod reading;
mod removal;
mod semantics;
mod service;
mod short;
mod sidecars;
mod subnets;
mod template;
#[cfg(test)]
mod tests;
mod units;
mod variables;
mod yaml;

pub use app::App;
pub use built::ImageBuild;
pub use catalog::{
    AppInputs, CatalogApp, CatalogFiles, Entropy, ImportedCatalog, RenderedApp, catalog_entries,
    catalog_origin, find_catalog_app, is_from_catalog,
};
pub use engine::DockerEngine;
pub use error::{ComposeError, plain_message};
pub use events::{StackEvent, StackReporter};
pub use files::{LocalFiles, ProjectFiles};
pub use import::{ImportOptions, import};
pub use kept::{
    APP_SERVICE, AdjustmentError, DeploymentInputs, DesiredObject, DesiredService, DesiredStack,
    EnvFileChange, LimitError, Limits, ProjectLocation, ServiceEditError, ServiceEditor,
    env_file_changes, has_compose_file, hidden_from_preview, ignored_compose_file, kept_builds,
    kept_name, load_kept, pinned_context, preview_filter, private_files, read_env_file, scan,
    snapshot, stored_file, without_emptied_entries,
};
pub use lifetime::Lifetime;
pub use listing::{DetailedListing, copied_entries};
pub use pasted::load_pasted;
pub use project::{ProjectOptions, load};
pub use removal::{ProjectObject, project_objects, remove_project};
pub use semantics::{ProjectPath, range_without};
pub use service::{
    BuildSource, DependencyCondition, PullPolicy, ServiceBuild, ServiceDependency, ServicePlaces,
};
pub use template::{Template, TemplateVariable, VariableKind, templates};
pub use variables::VariableLookups;
