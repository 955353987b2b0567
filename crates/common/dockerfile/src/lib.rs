//! Dockerfiles and `.dockerignore`, with the meaning that BuildKit gives them; pure.
//!
//! [`Dockerfile::parse`] splits the text into statements. [`plan()`] expands their variables, and
//! returns the steps of the stages that the target needs, with the configuration of the image.

mod budget;
mod document;
mod expand;
mod flags;
mod metadata;
mod mode;
mod patterns;
mod plan;
mod statement;
mod steps;
#[cfg(test)]
mod tests;
mod words;

pub use document::{ContainerDefaults, HistoryEntry, ImageDocument};
pub use metadata::change;
pub use mode::ModeChange;
pub use patterns::{Patterns, Wildcard, clean_path};
pub use plan::{NamedContext, PlanError, PlanOptions, is_platform, plan};
pub use statement::{DOCKERFILE_BYTES_MAX, Dockerfile, DockerfileError, is_own_frontend};
pub use steps::{
    Action, CacheMount, CacheSharing, CopyFiles, CopySource, FileAccess, MAIN_CONTEXT, Mount,
    MountKind, Network, Plan, Run, SCRIPT_PATH, SecretMount, Source, Stage, Step,
};
