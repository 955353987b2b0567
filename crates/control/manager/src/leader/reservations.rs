//! Releases allocated addresses and ports that no object uses.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// How often all of them are checked. A new leader has more urgent work than this.
const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let releasing = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            match leader.objects.allocator().release_orphans().await {
                Ok(0) => {}
                Ok(released) => {
                    tracing::info!(released, "released addresses and ports that no object uses");
                }
                Err(error) => {
                    tracing::debug!(
                        error = error.message,
                        "cannot check the reserved addresses and ports"
                    );
                }
            }
        }
    };
    tokio::select! {
        () = releasing => {}
        () = stop.cancelled() => {}
    }
}
