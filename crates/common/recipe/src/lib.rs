//! Generates the Dockerfile of a project that has none: Node, Bun, Python, Ruby, PHP, Go or a
//! static site; pure.
//!
//! [`generate`] reads a few files, and refuses whatever they leave open. The Dockerfile depends on
//! the project and the language's version alone. A stack's port, volumes and variables reach it as
//! [`BuildInputs`], so a Dockerfile that the user keeps follows later changes of those, too.

mod app_data;
mod command;
mod detect;
mod draft;
mod go;
mod ignore;
mod inputs;
mod node;
mod packages;
mod php;
mod procfile;
mod project;
mod python;
mod request;
mod ruby;
mod secret_key;
mod site;
mod starter;
mod storage;
#[cfg(test)]
mod tests;
mod variables;
mod version;

pub use app_data::UPLOAD_VOLUME_PREFIX;
pub use detect::{Recipe, generate, is_project};
pub use ignore::{default_ignore_list, private_patterns, without_private_files};
pub use inputs::{
    ARGUMENT_PORT, ARGUMENT_VARIABLES_HASH, BuildInputs, SECRET_VARIABLES, context_levels,
    takes_inputs,
};
pub use procfile::{
    PROCFILE, Procfile, ProcfileError, command_in_image, has_runtime, is_worker, worker_entrypoint,
};
pub use project::{Ancestor, ProjectDirectory};
pub use request::RecipeId;
pub use ruby::is_rails_dockerfile;
pub use secret_key::{KeyFormat, SecretKey};
pub use starter::{Starter, starter};
pub use storage::{
    DATA_VOLUME, DatabaseMode, Storage, StorageError, StoragePlan, StorageRequest,
    VARIABLE_DATABASE,
};
pub use variables::NeededVariables;
