//! Tells a writer that a webhook holds up its write, so that it can turn to other work meanwhile.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

/// A write that has waited this long for a webhook is held.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

tokio::task_local! {
    /// Set during the poll in which a write finds that it is held.
    static IS_HELD: Cell<bool>;
}

/// Runs writes until they end, or until one of them is held: then it returns `None`, and the caller
/// awaits the rest elsewhere, or drops it. Writes in other tasks are not noticed.
pub async fn unless_held<F: Future + Unpin>(writes: &mut F) -> Option<F::Output> {
    poll_fn(|context| {
        IS_HELD.sync_scope(Cell::new(false), || match Pin::new(&mut *writes).poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if IS_HELD.with(Cell::get) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        })
    })
    .await
}

/// Awaits something that may wait for a webhook, and tells [`unless_held`] if that takes long.
pub(crate) async fn may_hold<T>(call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    if let Ok(output) = tokio::time::timeout(RESPONSE_TIMEOUT, &mut call).await {
        return output;
    }
    // Outside of `unless_held`, nobody wants to know.
    IS_HELD.try_with(|is_held| is_held.set(true)).unwrap_or_default();
    call.await
}
