//! Tasks that only the leader runs.

use std::time::Duration;

use futures::future::BoxFuture;

use crate::error::ApiError;
use crate::server::ConsulServer;

/// The pause before a failed task is restarted.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl ConsulServer {
    /// The work of one term. Only the leader may run it, and drops it when the term ends.
    #[must_use]
    pub fn leader_tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        vec![
            self.clone().expire_sessions(),
            self.clone().expire_checks(),
            self.clone().expire_tokens(),
            self.clone().sync_coordinates(),
        ]
    }
}

/// Runs a task, and restarts it after a failure. `name` is for the log.
pub(crate) async fn retry<F>(name: &str, task: impl Fn() -> F)
where
    F: Future<Output = Result<(), ApiError>>,
{
    while let Err(error) = task().await {
        tracing::warn!(%error, "cannot {name}; retrying");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
