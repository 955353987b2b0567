//! The one index that all readers on a manager share. It is built for the first reader, and dropped
//! a while after the last.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::demand::{Demand, Need};
use crate::problem::{Problem, Subject};
use crate::row::List;
use crate::source::Source;
use crate::tables::Tables;
use crate::{feed, problem_rows};

/// How often the index checks whether it still has a reader.
const UNUSED_CHECK: Duration = Duration::from_secs(10);
/// How long a command waits for the index, which then stays for a monitor that asks each minute.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
const COMMAND_LINGER: Duration = Duration::from_secs(90);

pub struct SharedIndex {
    source: Arc<dyn Source>,
    /// A scrape reads from another thread.
    runtime: Handle,
    stop: CancellationToken,
    demand: watch::Sender<Demand>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tables: Option<watch::Receiver<Tables>>,
    kept_until: Option<Instant>,
}

/// Keeps the index current until it is dropped.
pub struct Reader {
    index: Arc<SharedIndex>,
    pub(crate) need: Need,
    linger: Duration,
    /// Closed when the manager stops.
    pub tables: watch::Receiver<Tables>,
}

impl SharedIndex {
    /// It costs nothing until somebody reads it.
    pub fn new(source: Arc<dyn Source>, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            source,
            runtime: Handle::current(),
            stop,
            demand: watch::Sender::default(),
            state: Mutex::default(),
        })
    }

    pub fn source(&self) -> &Arc<dyn Source> {
        &self.source
    }

    /// The index outlives the reader by `linger`.
    pub fn read(self: &Arc<Self>, need: Need, linger: Duration) -> Reader {
        let mut state = self.state.lock();
        self.demand.send_modify(|demand| demand.readers[need as usize] += 1);

        // However the task of an index has ended, the next reader starts another.
        state.tables.take_if(|tables| tables.has_changed().is_err());
        let tables = state.tables.get_or_insert_with(|| self.start()).clone();
        Reader { index: Arc::clone(self), need, linger, tables }
    }

    /// The problems after all changes that the view has now. `None` if the index is not ready soon.
    pub async fn problems(self: &Arc<Self>) -> Option<Vec<Problem>> {
        Some(problem_rows::problems(&self.current().await?))
    }

    /// Whether something that can have a problem is wanted. `None` if the index is not ready soon.
    pub async fn has_subject(
        self: &Arc<Self>,
        is_wanted: impl Fn(&Subject) -> bool,
    ) -> Option<bool> {
        use List::{Apps, Configs, Hosts, Nodes, Problems, Services, Stacks, Volumes};
        let tables = self.current().await?;
        let lists = [Problems, Nodes, Stacks, Apps, Hosts, Volumes, Services, Configs];
        let rows = lists.into_iter().flat_map(|list| tables.rows(list, ""));
        let mut subjects = rows.map(|row| problem_rows::subject(row)).chain([Subject::cluster()]);
        Some(subjects.any(|subject| is_wanted(&subject)))
    }

    async fn current(self: &Arc<Self>) -> Option<Tables> {
        self.demand.send_modify(|demand| demand.requests += 1);
        let request = self.demand.borrow().requests;
        let mut reader = self.read(Need::Objects, COMMAND_LINGER);

        let answer = reader.tables.wait_for(|tables| tables.answered >= request);
        let tables = timeout(COMMAND_TIMEOUT, answer).await.ok()?.ok()?.clone();
        Some(tables)
    }

    pub fn is_running(&self) -> bool {
        self.state.lock().tables.is_some()
    }

    fn start(self: &Arc<Self>) -> watch::Receiver<Tables> {
        let (sender, tables) = watch::channel(Tables::default());
        let index = Arc::clone(self);
        let run = async move {
            tokio::select! {
                () = feed::run(Arc::clone(&index.source), sender, index.demand.subscribe()) => {}
                () = index.wait_until_unused() => {}
                () = index.stop.cancelled() => {}
            }
        };
        self.runtime.spawn(run.boxed());
        tables
    }

    /// When it returns, the next reader starts another index.
    async fn wait_until_unused(&self) {
        loop {
            sleep(UNUSED_CHECK).await;

            let mut state = self.state.lock();
            let is_read = self.demand.borrow().has(Need::Objects);
            if !is_read && state.kept_until <= Some(Instant::now()) {
                state.tables = None;
                return;
            }
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut state = self.index.state.lock();
        state.kept_until = state.kept_until.max(Some(Instant::now() + self.linger));
        self.index.demand.send_modify(|demand| demand.readers[self.need as usize] -= 1);
    }
}
