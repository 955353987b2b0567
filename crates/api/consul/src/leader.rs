//! Tasks that only the leader runs.

use std::time::Duration;

use pontoon_store::while_leading;

use crate::error::ApiError;
use crate::server::ConsulServer;

/// The pause before a failed task is restarted.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl ConsulServer {
    /// Runs a task whenever this server is the leader, and restarts it after a failure. `name` is
    /// for the log.
    pub(crate) async fn run_while_leader<F>(&self, name: &str, task: impl Fn() -> F)
    where
        F: Future<Output = Result<(), ApiError>>,
    {
        let retrying = || async {
            while let Err(error) = task().await {
                tracing::warn!(%error, "cannot {name}; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        while_leading(self.inner.leadership.clone(), retrying).await;
    }
}
