//! Keeps the daemon's long-running tasks alive.
//!
//! - [`supervise`] restarts a task after a panic.
//! - [`essential`] is for a task that can't be recreated. Its panic restarts the whole daemon.
//! - [`panics`] counts every panic in the process, for the metrics and the node's problems.
//! - [`watchdog`] has systemd restart a daemon that hangs.
//! - [`PeriodicJob`] lets tests run a job now instead of waiting for its timer.

mod exit;
pub mod panics;
mod periodic;
mod restart;
pub mod watchdog;

use std::path::Path;

pub use exit::essential;
pub use periodic::{JobError, JobRequest, PeriodicJob, request_job};
pub use restart::{supervise, supervise_until};

/// Starts to count panics, and lets [`essential`] tasks end this process. `run_dir` must outlast a
/// restart of the daemon.
pub fn install(run_dir: &Path) {
    panics::install_hook();
    exit::enable(run_dir);
}
