//! Builds images from Dockerfiles. The README of this crate says how.

// BuildKit in a pod would need Docker Hub and a privileged container, and would store each layer
// again. buildx sends no build graph, so we can serve it, but must refuse what needs one. The
// parser is ours, because `parse-dockerfile` neither splits `ENV` nor expands variables. A new
// layer is packed and then unpacked like a pulled one, which reads each file twice, so that the
// building node runs the same files as all others. BuildKit's protocol isn't stable, so a test runs
// a real buildx.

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
