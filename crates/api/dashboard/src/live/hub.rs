//! The open streams of a manager, and the samples that they share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use pontoon_index::{Need, Reader, SharedIndex};
use pontoon_manager::view::View;
use pontoon_model::status::Status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::samples::Sampler;
use super::shared_snapshot::SharedSnapshot;
use super::source::Source;

pub(super) const STREAMS_MAX: usize = 64;
pub(super) const STREAMS_PER_USER_MAX: usize = 32;
/// Further streams for administrators, whom other users must not keep out.
const STREAMS_RESERVED: usize = 8;
/// How long the index and the samples outlive the last stream.
pub(super) const LINGER: Duration = Duration::from_secs(60);
/// How many tabs are brought up to date at the same time.
const TURNS: usize = 2;

#[derive(Default)]
struct State {
    /// By user.
    streams: HashMap<Arc<str>, usize>,
    last_end: Option<Instant>,
    running: Option<Arc<Sampler>>,
}

pub(super) struct Hub {
    pub index: Arc<SharedIndex>,
    source: Arc<dyn Source>,
    stop: CancellationToken,
    state: Mutex<State>,
    turns: Arc<Semaphore>,
    snapshot: SharedSnapshot,
}

/// A stream's place. Dropping it frees the place.
pub(super) struct Seat {
    hub: Arc<Hub>,
    user: Arc<str>,
    pub reader: Reader,
    pub sampler: Arc<Sampler>,
}

/// However the task of a sampler ends, the next stream starts another.
struct Running {
    hub: Arc<Hub>,
    sampler: Arc<Sampler>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.hub.state().running.take_if(|sampler| Arc::ptr_eq(sampler, &self.sampler));
    }
}

impl Hub {
    pub(super) fn new(
        index: Arc<SharedIndex>,
        source: Arc<dyn Source>,
        stop: CancellationToken,
    ) -> Self {
        let turns = Arc::new(Semaphore::new(TURNS));
        let (state, snapshot) = Default::default();
        Self { index, source, stop, state, turns, snapshot }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn seat(self: &Arc<Self>, user: &Arc<str>, is_admin: bool) -> Result<Seat, Status> {
        let most = if is_admin { STREAMS_MAX + STREAMS_RESERVED } else { STREAMS_MAX };
        let mut state = self.state();
        let refusal = if state.streams.get(user).is_some_and(|own| *own >= STREAMS_PER_USER_MAX) {
            Some(format!(
                "you can have the dashboard open in at most {STREAMS_PER_USER_MAX} tabs; close a \
                 tab"
            ))
        } else if state.streams.values().sum::<usize>() >= most {
            Some(format!(
                "this manager has reached its limit of {most} open dashboard tabs; use another \
                 manager"
            ))
        } else {
            None
        };
        if let Some(refusal) = refusal {
            return Err(Status::too_many_requests(refusal, 5));
        }
        *state.streams.entry(Arc::clone(user)).or_default() += 1;
        let reader = self.index.read(Need::Live, LINGER);
        let sampler = state.running.get_or_insert_with(|| self.start()).clone();
        Ok(Seat { hub: Arc::clone(self), user: Arc::clone(user), reader, sampler })
    }

    fn start(self: &Arc<Self>) -> Arc<Sampler> {
        let sampler = Arc::new(Sampler::new());
        let (hub, own_sampler) = (Arc::clone(self), Arc::clone(&sampler));
        let run = async move {
            // Not earlier: the state is locked, and a runtime that stops drops the task at once.
            let running = Running { hub, sampler: own_sampler };
            let Running { hub, sampler } = &running;
            tokio::select! {
                () = sampler.run(hub.index.source().usage(), &*hub.source) => {}
                () = hub.wait_until_unused() => {}
                () = hub.stop.cancelled() => {}
            }
        };
        tokio::spawn(run.boxed());
        sampler
    }

    /// When it returns, the next stream starts another sampler.
    async fn wait_until_unused(&self) {
        loop {
            sleep(LINGER / 6).await;
            self.snapshot.expire();
            let mut state = self.state();
            let is_unused = state.streams.is_empty();
            if is_unused && state.last_end.is_some_and(|end| end.elapsed() >= LINGER) {
                state.running = None;
                return;
            }
        }
    }
}

impl Seat {
    pub(super) fn source(&self) -> &Arc<dyn Source> {
        &self.hub.source
    }

    pub(super) fn view(&self) -> &View {
        self.hub.index.source().view()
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
        if let Some(own) = state.streams.remove(&self.user).filter(|own| *own > 1) {
            state.streams.insert(Arc::clone(&self.user), own - 1);
        }
    }
}
