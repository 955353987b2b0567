//! Builds images from Dockerfiles. The README of this crate says how.

mod archive;
mod build;
mod builder;
mod built;
mod context;
mod copy;
mod disk;
mod download;
mod error;
mod events;
mod files;
mod finder;
mod images;
mod request;
mod run;
mod select;
mod stream;

pub use builder::Builder;
pub use built::BuiltImage;
pub use context::{BuildContext, ContextEntry, ContextListing, ContextUpdate};
pub use download::run_if_download;
pub use error::{BuildError, BuildResult};
pub use events::{BuildEvent, Reporter, StepKind, StepOutcome, StepReporter};
pub use images::{ImageArchive, ImageHost, NewImages};
pub use pontoon_build_wire::{
    BuildGuest, BuildOrder, BuildSummary, LocalBuild, STREAM_PROTOCOL, order_build,
};
pub use request::{BuildClient, BuildLimits, BuildRequest, SECRET_BYTES_MAX};
pub use stream::{serve_build, serve_build_with_logins};
