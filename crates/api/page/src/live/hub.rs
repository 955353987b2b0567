//! The open streams of a manager, and the one index that they share with the leader's history. It
//! is built for the first user, and dropped a while after the last.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use pontoon_model::status::Status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::demand::{self, Demand};
use super::feed;
use super::samples::Sampler;
use super::shared_snapshot::SharedSnapshot;
use super::source::Source;
use super::tables::Tables;

pub(super) const STREAMS_MAX: usize = 64;
pub(super) const STREAMS_PER_USER_MAX: usize = 32;
/// Further streams for administrators, whom other users must not keep out.
const STREAMS_RESERVED: usize = 8;
/// How long the index outlives the last stream.
pub(super) const LINGER: Duration = Duration::from_secs(60);
/// How many tabs are brought up to date at the same time.
const TURNS: usize = 2;

#[derive(Default)]
struct State {
    /// By user.
    streams: HashMap<Arc<str>, usize>,
    last_end: Option<Instant>,
    running: Option<(watch::Receiver<Tables>, Arc<Sampler>)>,
}

pub(super) struct Hub {
    pub source: Arc<dyn Source>,
    stop: CancellationToken,
    state: Mutex<State>,
    demand: watch::Sender<Demand>,
    turns: Arc<Semaphore>,
    snapshot: SharedSnapshot,
}

/// A stream's place. Dropping it frees the place.
pub(super) struct Seat {
    hub: Arc<Hub>,
    user: Arc<str>,
    pub tables: watch::Receiver<Tables>,
    pub sampler: Arc<Sampler>,
}

/// The leader's use of the index. Dropping it ends the use.
pub(super) struct Observation {
    hub: Arc<Hub>,
    pub reads_counters: bool,
    pub tables: watch::Receiver<Tables>,
}

impl Drop for Observation {
    fn drop(&mut self) {
        self.hub.state().last_end = Some(Instant::now());
        let kind = usize::from(self.reads_counters);
        self.hub.demand.send_modify(|demand| demand.observers[kind] -= 1);
    }
}

/// However the task of an index ends, the next stream starts another.
struct Running {
    hub: Arc<Hub>,
    sampler: Arc<Sampler>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.hub.state().running.take_if(|(_, sampler)| Arc::ptr_eq(sampler, &self.sampler));
    }
}

impl Hub {
    pub(super) fn new(source: Arc<dyn Source>, stop: CancellationToken) -> Self {
        let turns = Arc::new(Semaphore::new(TURNS));
        let (state, demand, snapshot) = Default::default();
        Self { source, stop, state, demand, turns, snapshot }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn seat(self: &Arc<Self>, user: &Arc<str>, is_admin: bool) -> Result<Seat, Status> {
        let most = if is_admin { STREAMS_MAX + STREAMS_RESERVED } else { STREAMS_MAX };
        let mut state = self.state();
        let refusal = if state.streams.get(user).is_some_and(|own| *own >= STREAMS_PER_USER_MAX) {
            Some(format!("a user can have the page open {STREAMS_PER_USER_MAX} times; close a tab"))
        } else if state.streams.values().sum::<usize>() >= most {
            Some(format!("the page is open {most} times on this manager; use another"))
        } else {
            None
        };
        if let Some(refusal) = refusal {
            return Err(Status::too_many_requests(refusal, 5));
        }
        *state.streams.entry(Arc::clone(user)).or_default() += 1;
        self.demand.send_modify(|demand| demand.tabs += 1);
        let (tables, sampler) = state.running.get_or_insert_with(|| self.start()).clone();
        Ok(Seat { hub: Arc::clone(self), user: Arc::clone(user), tables, sampler })
    }

    /// Keeps the index running without a stream.
    pub(super) fn observe(self: &Arc<Self>, reads_counters: bool) -> Observation {
        let mut state = self.state();
        self.demand.send_modify(|demand| demand.observers[usize::from(reads_counters)] += 1);
        let tables = state.running.get_or_insert_with(|| self.start()).0.clone();
        Observation { hub: Arc::clone(self), reads_counters, tables }
    }

    fn start(self: &Arc<Self>) -> (watch::Receiver<Tables>, Arc<Sampler>) {
        let (sender, tables) = watch::channel(Tables::default());
        let sampler = Arc::new(Sampler::new());
        let (hub, own_sampler) = (Arc::clone(self), Arc::clone(&sampler));
        let run = async move {
            // Not earlier: the state is locked, and a runtime that stops drops the task at once.
            let running = Running { hub, sampler: own_sampler };
            let Running { hub, sampler } = &running;
            let sample = || sampler.run(&*hub.source);
            tokio::select! {
                () = feed::run(Arc::clone(&hub.source), sender, hub.demand.subscribe()) => {}
                () = demand::during(hub.demand.subscribe(), Demand::has_tabs, sample) => {}
                () = hub.wait_until_unused() => {}
                () = hub.stop.cancelled() => {}
            }
        };
        tokio::spawn(run.boxed());
        (tables, sampler)
    }

    /// When it returns, the next stream starts another index.
    async fn wait_until_unused(&self) {
        loop {
            sleep(LINGER / 6).await;
            self.snapshot.expire();
            let mut state = self.state();
            let is_unused = *self.demand.borrow() == Demand::default();
            if is_unused && state.last_end.is_some_and(|end| end.elapsed() >= LINGER) {
                state.running = None;
                return;
            }
        }
    }

    #[cfg(test)]
    pub(super) fn has_index(&self) -> bool {
        self.state().running.is_some()
    }
}

impl Seat {
    pub(super) fn source(&self) -> &Arc<dyn Source> {
        &self.hub.source
    }

    pub(super) fn snapshot(&self) -> &SharedSnapshot {
        &self.hub.snapshot
    }

    pub(super) fn turn(&self) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        Arc::clone(&self.hub.turns).acquire_owned().map(Result::ok)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        state.last_end = Some(Instant::now());
        self.hub.demand.send_modify(|demand| demand.tabs -= 1);
        if let Some(own) = state.streams.remove(&self.user).filter(|own| *own > 1) {
            state.streams.insert(Arc::clone(&self.user), own - 1);
        }
    }
}
