//! What the agent's parts share with each other and with the node's connection to the managers:
//! the [`Assignments`] that come in, the [`Report`]s that go out, and the node's [`Problems`].

mod assignments;
mod cause;
pub mod copied_logins;
mod csi;
pub mod image_access;
pub mod pod_spec;
mod problems;
mod report;

use std::path::{Path, PathBuf};

pub use assignments::{
    Assignments, NodeMap, ObjectKey, ObjectMap, is_ready, old_and_new, same_objects,
};
pub use cause::{EventCause, NotExecutable, StartFailure};
pub use csi::{CsiReports, CsiState, NotAttached};
pub use problems::{ProblemKind, ProblemMap, Problems};
pub use report::{NodeEvent, Report, ReportError, ReportQueue, Reports, UrgentPod};

/// The file with the end of the node's lease on pods that must not run on two nodes, in the agent's
/// runtime directory. See `pontoon_container::lease`.
#[must_use]
pub fn lease_file(run_dir: &Path) -> PathBuf {
    run_dir.join("pod-lease")
}
