//! Generates the Dockerfile of a project that has none: Node, Python, Go or a static site; pure.
//!
//! [`generate`] reads a few files, and refuses whatever they leave open. The Dockerfile depends on
//! the project and the language's version alone. A stack's port, volumes and variables reach it as
//! [`BuildInputs`], so a Dockerfile that the user keeps follows later changes of those, too.

mod command;
mod detect;
mod draft;
mod go;
mod ignore;
mod inputs;
mod node;
mod procfile;
mod project;
mod python;
mod site;
#[cfg(test)]
mod tests;
mod version;

pub use detect::{Recipe, generate, is_project};
pub use ignore::{default_ignore_list, private_patterns, without_private_files};
pub use inputs::{
    ARGUMENT_PORT, ARGUMENT_VARIABLES_HASH, BuildInputs, SECRET_VARIABLES, takes_inputs,
};
pub use procfile::{
    PROCFILE, Procfile, ProcfileError, command_in_image, has_runtime, is_worker, worker_entrypoint,
};
pub use project::ProjectDirectory;
