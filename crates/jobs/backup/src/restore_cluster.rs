//! Brings a cluster back on new servers, from its backups off the cluster alone.
//!
//! The first server downloads the cluster's state, and rewrites it before any store has it open:
//! the former nodes are gone, their pods wait for a node, and every volume awaits its data. Saving
//! the membership commits that. From then on the state itself says what is left to do, and
//! whichever manager leads finishes the work: volumes first, and then the containers of Docker.

pub mod archives;
mod containers;
mod download;
pub(crate) mod dry_run;
mod finish;
mod images;
mod lost;
mod pairs;
mod placement;
mod pods;
mod request;
mod state;
mod status;
mod volumes;

pub use download::{ChosenBackup, Download, NewManager};
pub use finish::run as finish_restores;
pub use request::RestoreRequest;
pub use status::{PROGRESS_KEY, RestorePlan, RestoreProgress};
pub(crate) use status::{is_rehearsal, original_repository};
