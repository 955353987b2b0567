//! Keeps all pods together from taking the last memory and processes of the host.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Agent;

/// How often the limits follow what the host uses.
const INTERVAL: Duration = Duration::from_secs(1);

impl Agent {
    /// Runs until `shutdown`, which lifts the limits.
    pub(super) async fn protect_host(self, shutdown: CancellationToken) {
        let has_memory = self.config().evicts_for_memory;
        let mut has_failed = false;
        loop {
            let (runtime, is_last) = (self.inner.runtime.clone(), shutdown.is_cancelled());
            let result = pontoon_blocking::spawn(move || match is_last {
                false => runtime.protect_host(has_memory),
                true => runtime.stop_protecting_host(),
            });
            let error = result.await.unwrap_or_else(|error| Err(error.into())).err();
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                warn!(%error, "cannot update the cgroup of all pods");
            }
            has_failed = error.is_some();

            if is_last {
                return;
            }
            shutdown.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
        }
    }
}
