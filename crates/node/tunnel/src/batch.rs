//! Lets packets collect in the queues behind `gotatun`, so that the offloads get batches.

/// The most packets that are taken from a queue at once.
pub(crate) const BATCH_PACKETS: usize = 256;
/// In each turn, the library handles a few dozen packets.
const TURNS: usize = 3;

/// Gives the library's tasks some turns, which end at once if they have no work. Call it after a
/// write. With traffic in both directions, they hand the peer's lock to each other after every
/// packet, so a task that waits at their queue would get single packets.
pub(crate) async fn await_batch() {
    for _ in 0..TURNS {
        tokio::task::yield_now().await;
    }
}
