//! The protocols in which a client orders builds and deployments, and serves the files for them.
//! The README of this crate describes both. It builds on Linux, macOS and Windows.

mod build;
mod checkout;
mod events;
mod frames;
mod guest;
mod lines;
mod listing;
mod logins;
mod mentions;
mod platform;
mod project;
mod scope;

pub use build::client::{LocalBuild, order_build};
pub use build::{
    BUILDS_PATH, BuildOrder, BuildSummary, FromBuilder, FromClient, ListedEntry, ListedKind,
    STREAM_PROTOCOL,
};
pub use events::{BuildEvent, StepKind, StepOutcome};
pub use frames::{decode, encode, framed};
pub use guest::{BuildGuest, CheckImage};
pub use lines::BuildLines;
pub use listing::{FileDetails, FileListing, describe_files, list_entries, list_files, list_names};
pub use logins::{DockerLogins, UserLogin};
pub use mentions::{COMPOSE_VARIABLES, Mentions, referred_variables};
pub use pontoon_uploads::{Content, Entry, Manifest, Owner};
pub use project::PROJECT_PROTOCOL;
pub use project::client::{ProjectEvent, order_project};
pub use project::early::{
    AnsweredOrder, EARLY_ANSWERS_HEADER, EarlyAnswers, PLAIN_ORDER_TYPE, PlainResult,
};
pub use project::local::LocalProject;
pub use project::manager::ProjectClient;
pub use scope::{ProjectScope, wire_path};

/// On the dry run of a stack's deploy: registries, separated by commas. If one of them denies
/// access to a tag that is resolved, the plan fails instead of keeping the previous digest.
pub const ANNOTATION_REQUIRED_REGISTRIES: &str = "pontoon.io/required-registries";
