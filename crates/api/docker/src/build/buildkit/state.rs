//! What the calls of BuildKit's clients share.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use pontoon_builder::{BuildEvent, BuiltImage, Reporter};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::messages::ReturnRequest;
use super::session::Session;
use super::table::Table;

/// The open sessions and jobs of all clients.
#[derive(Default)]
pub(crate) struct BuildKit {
    pub(super) sessions: Arc<Table<Session>>,
    pub(super) jobs: Arc<Table<Job>>,
}

pub(super) struct Job {
    pub session: String,
    pub allows_host_network: bool,
    /// Whether the client wants to judge each source.
    pub has_policy: bool,
    pub ended: CancellationToken,
    pub state: Mutex<JobState>,
}

#[derive(Default)]
pub(super) struct JobState {
    /// Until the end of the job.
    pub reporter: Option<Reporter>,
    /// Until a client asks for the status.
    pub events: Option<mpsc::Receiver<BuildEvent>>,
    pub returned: Option<oneshot::Sender<ReturnRequest>>,
    pub results: BTreeMap<String, BuiltImage>,
}

impl Job {
    pub(super) fn state(&self) -> MutexGuard<'_, JobState> {
        self.state.lock()
    }
}
