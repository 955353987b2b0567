//! The logs of builds and deployments, which their clients read from the objects.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The pause between two writes of a status grows with the work's duration, up to a limit.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const PAUSE_DIVISOR: u32 = 20;

/// Saves each new state, with pauses. Never returns.
pub(crate) async fn save_changes<T: Clone, F: Future>(
    state: &watch::Sender<T>,
    save: impl Fn(T) -> F,
) -> std::convert::Infallible {
    let (began, mut changes) = (Instant::now(), state.subscribe());
    loop {
        // The sender outlives this.
        drop(changes.changed().await);
        let newest = changes.borrow_and_update().clone();
        save(newest).await;
        tokio::time::sleep((began.elapsed() / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
