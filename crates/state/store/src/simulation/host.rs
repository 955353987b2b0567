//! A simulated host: one run of a process, with a clock, a random generator and a disk. Its tasks
//! stop while it is paused and end when it dies.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

use super::dice::Dice;
use super::disk::Disk;

thread_local! {
    /// The host whose task is being polled.
    static CURRENT_HOST: RefCell<Option<Arc<SimulatedHost>>> = const { RefCell::new(None) };
}

/// The host whose task is being polled; `None` in code that is not simulated.
fn current_host() -> Option<Arc<SimulatedHost>> {
    CURRENT_HOST.with_borrow(Clone::clone)
}

/// The disk of the current host.
pub(crate) fn current_disk() -> Option<Arc<Disk>> {
    CURRENT_HOST.with_borrow(|host| host.as_ref().map(|host| Arc::clone(&host.disk)))
}

/// True for code that runs on a simulated host.
pub(crate) fn is_simulated() -> bool {
    CURRENT_HOST.with_borrow(Option::is_some)
}

/// A monotonic clock that may run too fast or too slow.
#[derive(Debug)]
pub(crate) struct DriftingClock {
    /// One for each change of speed.
    periods: Mutex<Vec<SpeedPeriod>>,
}

/// A period in which a clock has a constant speed.
#[derive(Clone, Copy, Debug)]
struct SpeedPeriod {
    /// The true time at which it begins.
    begins: Instant,
    /// The time that the clock shows then.
    shows: Instant,
    /// The speed, in millionths of the true one.
    ppm: u64,
}

const TRUE_SPEED: u64 = 1_000_000;
/// The speed of a stopped clock. It is not zero, because times are divided by it.
const STOPPED: u64 = 1;

/// `time` multiplied by `by / of`.
fn scaled(time: Duration, by: u64, of: u64) -> Duration {
    let nanos = time.as_nanos() * u128::from(by) / u128::from(of);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX / 4))
}

impl DriftingClock {
    pub(crate) fn new() -> Arc<DriftingClock> {
        let now = Instant::now();
        Arc::new(DriftingClock {
            periods: Mutex::new(vec![SpeedPeriod { begins: now, shows: now, ppm: TRUE_SPEED }]),
        })
    }

    fn periods(&self) -> MutexGuard<'_, Vec<SpeedPeriod>> {
        self.periods.lock()
    }

    fn last(&self) -> SpeedPeriod {
        *self.periods().last().expect("there is always a period")
    }

    /// The time that the clock shows at a true time, which must not be before the last change of
    /// speed.
    fn shows(&self, now: Instant) -> Instant {
        let SpeedPeriod { begins, shows, ppm } = self.last();
        shows + scaled(now.saturating_duration_since(begins), ppm, TRUE_SPEED)
    }

    /// The true time at which the clock will show `shown`.
    fn true_time(&self, shown: Instant) -> Instant {
        let SpeedPeriod { begins, shows, ppm } = self.last();
        match shown.saturating_duration_since(shows) {
            Duration::ZERO => begins,
            // Rounded up, so that the clock shows at least this time.
            left => {
                begins
                    + scaled(left, TRUE_SPEED, ppm)
                    + Duration::from_nanos(u64::from(ppm != TRUE_SPEED))
            }
        }
    }

    /// Sets the speed to `ppm` millionths of the true speed.
    pub(crate) fn run_at(&self, ppm: u64) {
        let now = Instant::now();
        let shows = self.shows(now);
        self.periods().push(SpeedPeriod { begins: now, shows, ppm });
    }

    /// Stops the clock, as in a suspended machine.
    pub(crate) fn stop(&self) {
        self.run_at(STOPPED);
    }

    /// Restarts a stopped clock.
    pub(crate) fn restart(&self) {
        if self.last().ppm == STOPPED {
            self.run_at(TRUE_SPEED);
        }
    }

    /// The true time at which `time` has passed on this clock since the true time `from`, if it
    /// has.
    pub(crate) fn after(&self, from: Instant, time: Duration) -> Option<Instant> {
        let periods = self.periods();
        let mut remaining = time;
        for (period, next) in periods.iter().zip(periods.iter().skip(1).map(Some).chain([None])) {
            let start = period.begins.max(from);
            if next.is_some_and(|next| next.begins <= start) {
                continue;
            }
            let needed = scaled(remaining, TRUE_SPEED, period.ppm);
            match next {
                Some(next) if start + needed > next.begins => {
                    remaining = remaining.saturating_sub(scaled(
                        next.begins - start,
                        period.ppm,
                        TRUE_SPEED,
                    ));
                }
                _ => return Some(start + needed),
            }
        }
        None
    }
}

/// How a host dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    /// The process is killed. What it has written stays in the page cache.
    Kill,
    /// The machine loses power: unsynced writes are lost, and its peers are not notified.
    PowerLoss,
}

/// One run of a process on a machine.
#[derive(Debug)]
pub(crate) struct SimulatedHost {
    pub(crate) id: u64,
    pub(crate) disk: Arc<Disk>,
    pub(crate) clock: Arc<DriftingClock>,
    dice: Mutex<Dice>,
    dead: AtomicBool,
    /// The machine lost power. Its peers are not notified: their connections stay open.
    lost_power: AtomicBool,
    pub(crate) died: Notify,
    /// While the process is paused, the wakers of its tasks.
    paused: Mutex<Option<Vec<Waker>>>,
    tasks: Mutex<Vec<AbortHandle>>,
}

impl SimulatedHost {
    pub(crate) fn new(
        id: u64,
        disk: Arc<Disk>,
        clock: Arc<DriftingClock>,
        dice: Dice,
    ) -> Arc<SimulatedHost> {
        Arc::new(SimulatedHost {
            id,
            disk,
            clock,
            dice: Mutex::new(dice),
            dead: AtomicBool::new(false),
            lost_power: AtomicBool::new(false),
            died: Notify::new(),
            paused: Mutex::new(None),
            tasks: Mutex::default(),
        })
    }

    /// Starts a task on this host.
    pub(crate) fn spawn<F>(self: &Arc<SimulatedHost>, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let task = HostTask { host: Arc::clone(self), inner: Box::pin(future) };
        let handle = tokio::spawn(task);
        let mut tasks = self.tasks.lock();
        if tasks.len() > 512 {
            tasks.retain(|task| !task.is_finished());
        }
        tasks.push(handle.abort_handle());
        handle
    }

    /// Ends the process at once.
    pub(crate) fn die(&self, death: Death) {
        self.lost_power.fetch_or(death == Death::PowerLoss, Ordering::Relaxed);
        if self.dead.swap(true, Ordering::Relaxed) {
            return;
        }
        self.died.notify_waiters();
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        self.resume();
    }

    /// True if its machine has lost power.
    pub(crate) fn has_lost_power(&self) -> bool {
        self.lost_power.load(Ordering::Relaxed)
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }

    /// Waits for the host's death.
    pub(crate) async fn death(&self) {
        let died = self.died.notified();
        if !self.is_dead() {
            died.await;
        }
    }

    /// Pauses the process (SIGSTOP); its clock and connections continue.
    pub(crate) fn pause(&self) {
        let mut paused = self.paused.lock();
        paused.get_or_insert_default();
    }

    /// Resumes the process (SIGCONT).
    pub(crate) fn resume(&self) {
        let waiting = self.paused.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    fn dice(&self) -> MutexGuard<'_, Dice> {
        self.dice.lock()
    }
}

/// A task of a host. It makes its host the current one while it is polled. The future is boxed, as
/// in production, so that tokio's task code is compiled once and not for every future.
struct HostTask<T> {
    host: Arc<SimulatedHost>,
    inner: BoxFuture<'static, T>,
}

/// Makes the previous host the current one again when it is dropped, also after a panic.
struct PreviousHost(Option<Arc<SimulatedHost>>);

impl Drop for PreviousHost {
    fn drop(&mut self) {
        let previous = self.0.take();
        CURRENT_HOST.with_borrow_mut(|current_host| *current_host = previous);
    }
}

impl<T> Future for HostTask<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let this = self.get_mut();
        if this.host.is_dead() {
            return Poll::Pending;
        }
        if let Some(wakers) = this.host.paused.lock().as_mut() {
            wakers.push(cx.waker().clone());
            return Poll::Pending;
        }
        let host = Arc::clone(&this.host);
        let _previous =
            PreviousHost(CURRENT_HOST.with_borrow_mut(|current_host| current_host.replace(host)));
        let polled = this.inner.as_mut().poll(cx);
        // If the host died meanwhile, nobody may see the result.
        if this.host.is_dead() { Poll::Pending } else { polled }
    }
}

/// The random generator of the current host, or of the thread in code that is not simulated.
pub(crate) enum SimulatedRng {
    Host(Arc<SimulatedHost>),
    Thread(<TokioRuntime as AsyncRuntime>::ThreadLocalRng),
}

impl rand::TryRng for SimulatedRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        self.try_next_u64().map(|number| (number >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        match self {
            SimulatedRng::Host(host) => Ok(host.dice().next()),
            SimulatedRng::Thread(rng) => rng.try_next_u64(),
        }
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for chunk in bytes.chunks_mut(8) {
            let number = self.try_next_u64()?.to_le_bytes();
            chunk.copy_from_slice(&number[..chunk.len()]);
        }
        Ok(())
    }
}

// The production host has these names, too.
pub(crate) use self::SimulatedRng as Rng;
pub(crate) use super::watch::OrderedWatch as Watch;

/// The time that the clock of the current host shows.
pub(crate) fn now() -> Instant {
    let now = Instant::now();
    CURRENT_HOST.with_borrow(|host| host.as_ref().map_or(now, |host| host.clock.shows(now)))
}

/// Converts an instant of the current host's clock to true time.
pub(crate) fn true_instant(at: Instant) -> Instant {
    CURRENT_HOST.with_borrow(|host| host.as_ref().map_or(at, |host| host.clock.true_time(at)))
}

/// Converts a duration on the current host's clock to true time.
pub(crate) fn true_duration(time: Duration) -> Duration {
    let ppm = CURRENT_HOST
        .with_borrow(|host| host.as_ref().map_or(TRUE_SPEED, |host| host.clock.last().ppm));
    scaled(time, TRUE_SPEED, ppm)
}

pub(crate) fn rng() -> SimulatedRng {
    current_host()
        .map_or_else(|| SimulatedRng::Thread(TokioRuntime::thread_rng()), SimulatedRng::Host)
}

pub(crate) fn random_u64() -> u64 {
    current_host().map_or_else(rand::random, |host| host.dice().next())
}

pub(crate) fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    match current_host() {
        Some(host) => host.spawn(future),
        None => {
            let future: BoxFuture<'static, F::Output> = Box::pin(future);
            tokio::spawn(future)
        }
    }
}

pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match current_host() {
        Some(host) => host.spawn(async move {
            tokio::time::sleep(latency()).await;
            work()
        }),
        None => tokio::task::spawn_blocking(work),
    }
}

/// A random disk latency: mostly short, sometimes long.
pub(crate) fn latency() -> Duration {
    let ms = match random_between(0..100) {
        0..60 => 0,
        60..95 => random_between(1..4),
        _ => random_between(4..60),
    };
    Duration::from_millis(ms)
}

/// A random number from the generator of the current host.
fn random_between(range: std::ops::Range<u64>) -> u64 {
    current_host().map_or(range.start, |host| host.dice().between(range))
}

/// Kills the current process, as SIGKILL does. Written data stays in the page cache until the
/// machine loses power.
pub(crate) fn kill_current_process() {
    if let Some(host) = current_host() {
        host.die(Death::Kill);
    }
}

/// Cuts the power of the current machine: unsynced writes are lost.
pub(crate) fn lose_current_power() {
    if let Some(host) = current_host() {
        host.die(Death::PowerLoss);
    }
}
