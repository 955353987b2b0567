//! The async runtime of the store: time, randomness and tasks. In production this is tokio. In
//! tests a simulated host replaces it, with its own clock, seeded randomness, and tasks that end
//! when it is killed.

use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use openraft::OptionalSend;
use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Interval, MissedTickBehavior, Sleep, Timeout};

#[cfg(test)]
use crate::simulation::host;
#[cfg(test)]
pub(crate) use crate::simulation::watch;
#[cfg(not(test))]
pub(crate) use tokio::sync::watch;

/// The production host, with the same functions as `simulation::host`: the clock is tokio's, so
/// instants and durations need no conversion.
#[cfg(not(test))]
mod host {
    use std::future::Future;
    use std::time::Duration;

    use futures::future::BoxFuture;
    use openraft::async_runtime::AsyncRuntime;
    use openraft::impls::TokioRuntime;
    use tokio::task::JoinHandle;
    use tokio::time::Instant;

    pub(super) type Rng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    pub(super) type Watch = <TokioRuntime as AsyncRuntime>::Watch;

    pub(super) fn now() -> Instant {
        Instant::now()
    }

    pub(super) fn true_instant(at: Instant) -> Instant {
        at
    }

    pub(super) fn true_duration(time: Duration) -> Duration {
        time
    }

    pub(super) fn rng() -> Rng {
        TokioRuntime::thread_rng()
    }

    pub(super) fn random_u64() -> u64 {
        rand::random()
    }

    pub(super) fn spawn<F>(future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        // Boxed, so that tokio's task code is compiled once and not for every future.
        let future: BoxFuture<'static, F::Output> = Box::pin(future);
        tokio::spawn(future)
    }

    pub(super) fn spawn_blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        tokio::task::spawn_blocking(work)
    }
}

/// An instant of this member's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(tokio::time::Instant);

impl Instant {
    pub(crate) fn now() -> Instant {
        Instant(host::now())
    }

    /// Time since then; zero if it is in the future.
    pub(crate) fn elapsed(self) -> Duration {
        Instant::now().saturating_duration_since(self)
    }

    pub(crate) fn saturating_duration_since(self, earlier: Instant) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, time: Duration) -> Instant {
        Instant(self.0 + time)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, time: Duration) -> Instant {
        Instant(self.0 - time)
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.0 - earlier.0
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl openraft::Instant for Instant {
    fn now() -> Instant {
        Instant::now()
    }

    fn checked_add(&self, time: Duration) -> Option<Instant> {
        self.0.checked_add(time).map(Instant)
    }

    fn checked_sub(&self, time: Duration) -> Option<Instant> {
        self.0.checked_sub(time).map(Instant)
    }
}

/// Starts a task.
pub(crate) fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    host::spawn(future)
}

/// Runs blocking work on a separate thread.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    host::spawn_blocking(work)
}

/// Waits for blocking I/O that runs on a separate thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    spawn_blocking(work).await.unwrap_or_else(|error| Err(std::io::Error::other(error)))
}

pub(crate) fn sleep(time: Duration) -> Sleep {
    tokio::time::sleep(host::true_duration(time))
}

pub(crate) fn sleep_until(at: Instant) -> Sleep {
    tokio::time::sleep_until(host::true_instant(at.0))
}

/// Changes the end of a sleep.
pub(crate) fn reset(sleep: std::pin::Pin<&mut Sleep>, at: Instant) {
    sleep.reset(host::true_instant(at.0));
}

pub(crate) fn timeout<F: Future>(time: Duration, future: F) -> Timeout<F> {
    tokio::time::timeout(host::true_duration(time), future)
}

pub(crate) fn timeout_at<F: Future>(at: Instant, future: F) -> Timeout<F> {
    tokio::time::timeout_at(host::true_instant(at.0), future)
}

/// An interval whose first tick is immediate; a late tick delays the following ones.
pub(crate) fn interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(host::true_duration(period));
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

pub(crate) fn random_u64() -> u64 {
    host::random_u64()
}

/// The runtime for `openraft`.
pub(crate) struct RaftRuntime(TokioRuntime);

impl fmt::Debug for RaftRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RaftRuntime")
    }
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = host::Rng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = host::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Instant,
        future: F,
    ) -> Timeout<F> {
        timeout_at(deadline, future)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> host::Rng {
        host::rng()
    }

    fn new(threads: usize) -> RaftRuntime {
        RaftRuntime(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    async fn spawn_blocking<F, T>(work: F) -> Result<T, std::io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        spawn_blocking(work).await.map_err(std::io::Error::other)
    }
}
