//! Spreads the work of a manager's assignment streams over time. When a manager starts or another
//! one fails, all nodes open their streams at once, and each list has all nodes and Services. Sent
//! together, the lists would delay the manager's answers to pings, and the nodes would start again.

use std::pin::pin;
use std::time::Duration;

use pontoon_cluster::rpc::lines::KEEPALIVE_INTERVAL;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until, timeout_at};

/// How many full lists are sent at the same time.
pub(crate) const LISTS_MAX: usize = 16;
/// After this time a turn ends, and its list continues: a slow node must not delay the others. So
/// at least 32 lists start each second.
const TURN_MAX: Duration = Duration::from_millis(500);
/// Keepalives are sent at multiples of this time. In a large cluster the manager then wakes up once
/// for hundreds of them.
const KEEPALIVE_STEP: Duration = Duration::from_millis(100);

/// The turns and keepalive times of a manager's streams.
pub(crate) struct StreamPacing {
    turns: Semaphore,
    started_at: Instant,
}

/// A stream's turn to send its full list.
pub(crate) struct ListTurn<'p> {
    _permit: SemaphorePermit<'p>,
}

impl Default for StreamPacing {
    fn default() -> Self {
        Self { turns: Semaphore::new(LISTS_MAX), started_at: Instant::now() }
    }
}

impl StreamPacing {
    /// Waits until a stream may send its full list. Streams get their turns in order.
    pub(crate) async fn turn(&self) -> ListTurn<'_> {
        ListTurn { _permit: self.turns.acquire().await.expect("the semaphore is never closed") }
    }

    /// The times of a stream's keepalives, the first one within an interval.
    pub(crate) fn keepalives(&self) -> Interval {
        let steps = self.started_at.elapsed().as_millis() / KEEPALIVE_STEP.as_millis();
        let last_step = KEEPALIVE_STEP * u32::try_from(steps).unwrap_or(u32::MAX);
        let first = self.started_at + last_step + KEEPALIVE_INTERVAL;
        let mut keepalives = interval_at(first, KEEPALIVE_INTERVAL);
        keepalives.set_missed_tick_behavior(MissedTickBehavior::Skip);
        keepalives
    }
}

impl ListTurn<'_> {
    /// Sends a list to `out`. The turn ends when the connection has taken all of it from there, or
    /// after [`TURN_MAX`].
    pub(crate) async fn run<E, T>(self, out: mpsc::Sender<E>, list: impl Future<Output = T>) -> T {
        let (mut list, end) = (pin!(list), Instant::now() + TURN_MAX);
        let Ok(result) = timeout_at(end, &mut list).await else {
            drop(self);
            return list.await;
        };
        drop(timeout_at(end, out.reserve_many(out.max_capacity())).await);
        result
    }
}

/// Waits for `future`, which cannot wake the task before `start`.
pub(crate) async fn not_before<T>(start: Instant, future: impl Future<Output = T>) -> T {
    if Instant::now() < start {
        sleep_until(start).await;
    }
    future.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_turn_lasts_until_the_list_has_left_the_queue() {
        let pacing = StreamPacing::default();
        let (out, mut events) = mpsc::channel(8);
        let mut sending = pin!(pacing.turn().await.run(out.clone(), out.send("list")));
        assert!(futures::poll!(&mut sending).is_pending());
        assert_eq!(pacing.turns.available_permits(), LISTS_MAX - 1);
        assert_eq!(events.try_recv(), Ok("list"));
        assert!(futures::poll!(&mut sending).is_ready());
        assert_eq!(pacing.turns.available_permits(), LISTS_MAX);
    }
}
