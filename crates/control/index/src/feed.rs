//! Runs the index: collects the view's changes and the warnings, has them applied on another
//! thread, and publishes the tables.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use jiff::Timestamp;
use pontoon_cache::CacheChange;
use pontoon_diagnosis::warnings::{WARNINGS_MAX, Warning};
use pontoon_manager::view::View;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::demand::{self, Demand, Need};
use crate::host_errors::{self, Counters};
use crate::index::{Index, STEP};
use crate::recent_changes::{self, RecentEntries};
use crate::route_errors::{self, RouteErrors};
use crate::source::{Reports, Source};
use crate::tables::Tables;
use crate::unread::UnreadChanges;

/// The shortest pause between two rounds. After a long round it is twice as long as that.
const PAUSE: Duration = Duration::from_millis(100);
/// The same without a tab, when it is ten times as long.
const BACKGROUND_PAUSE: Duration = Duration::from_secs(1);
/// The pause before the index is built again, and before events are watched again.
const RETRY: Duration = Duration::from_secs(2);
/// How often the manager is asked for its reports.
const REPORTS_INTERVAL: Duration = Duration::from_secs(3);
/// With more changes waiting, building the index again is no more work.
const WAITING_MAX: usize = 200_000;

/// What has happened since the last round.
#[derive(Default)]
pub struct Inbox {
    pub changes: Vec<Arc<CacheChange>>,
    pub warnings: Vec<Warning>,
    /// `None` if the manager was not asked for them.
    pub reports: Option<Reports>,
    /// The last hour of the history of changes.
    pub history: RecentEntries,
    /// How many requests for current rows came before all this was collected.
    pub requests: u64,
}

/// Takes the changes that wait. Returns false if some were missed.
fn drain(changes: &mut broadcast::Receiver<Arc<CacheChange>>, unread: &mut UnreadChanges) -> bool {
    for _ in 0..changes.len() {
        match changes.try_recv() {
            Ok(change) => unread.push(change),
            Err(error) => return error == TryRecvError::Empty,
        }
    }
    true
}

/// Brings the index up to date. The view is locked for a step at a time.
pub fn apply(index: &mut Index, view: &View, inbox: Inbox, now: i64) {
    for changes in inbox.changes.chunks(STEP) {
        let cache = view.read();
        changes.iter().for_each(|change| index.note(change, &cache));
    }
    inbox.warnings.into_iter().for_each(|warning| index.note_warning(warning));
    if let Some(reports) = inbox.reports {
        index.note_reports(reports);
    }
    index.note_history(inbox.history, &view.read());
    index.note_time(now);
    index.fold_paths(now);

    while index.step(&view.read(), now) {}
    index.tables.answered = inbox.requests;
}

/// Never returns.
pub(crate) async fn run(
    source: Arc<dyn Source>,
    tables: watch::Sender<Tables>,
    demand: watch::Receiver<Demand>,
) {
    source.synced().await;
    let (sender, warnings) = mpsc::channel(1_024);
    let samples = Samples::default();
    let read_counters = || async {
        // Nothing corrects them while they are not read.
        let _cleared = ClearOnDrop(&samples.hosts);
        host_errors::follow(&*source, &tables, &samples.hosts).await;
    };
    let output = Output { tables: &tables, demand: &demand };
    tokio::join!(
        keep_index(&source, warnings, &samples, output),
        route_errors::follow(&*source, &samples.routes),
        recent_changes::follow(&*source, &samples.history),
        watch_warnings(&*source, sender),
        demand::during(demand.clone(), |demand| demand.has(Need::Counters), read_counters),
    );
}

/// What was last read from the nodes and the history.
#[derive(Default)]
struct Samples {
    hosts: watch::Sender<Counters>,
    routes: watch::Sender<RouteErrors>,
    history: watch::Sender<RecentEntries>,
}

struct ClearOnDrop<'e>(&'e watch::Sender<Counters>);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send_replace(Counters::default());
    }
}

/// Where the tables go, and who reads them.
#[derive(Clone, Copy)]
struct Output<'o> {
    tables: &'o watch::Sender<Tables>,
    demand: &'o watch::Receiver<Demand>,
}

async fn keep_index(
    source: &Arc<dyn Source>,
    mut warnings: mpsc::Receiver<Warning>,
    samples: &Samples,
    output: Output<'_>,
) {
    let mut index = Box::<Index>::default();
    loop {
        index = follow(source, index, &mut warnings, samples, output).await;
        sleep(RETRY).await;
    }
}

async fn watch_warnings(source: &dyn Source, warnings: mpsc::Sender<Warning>) {
    loop {
        let mut events = source.warnings();
        while let Some(event) = events.next().await {
            let now = Timestamp::now().as_second();
            let Some(warning) = Warning::read(&event, now) else { continue };
            // The receiver lives as long as this.
            drop(warnings.send(warning).await);
        }
        sleep(RETRY).await;
    }
}

/// Builds the index, and keeps it current until it has missed changes.
async fn follow(
    source: &Arc<dyn Source>,
    mut index: Box<Index>,
    warnings: &mut mpsc::Receiver<Warning>,
    samples: &Samples,
    output: Output<'_>,
) -> Box<Index> {
    let (mut changes, objects) = {
        // No change is published while the view is locked.
        let cache = source.view().read();
        (source.view().subscribe(), cache.changes())
    };
    let mut inbox =
        Inbox { changes: objects.into_iter().map(Arc::new).collect(), ..Inbox::default() };
    let mut unread = UnreadChanges::default();
    let mut is_first = true;
    let mut reports_due = tokio::time::Instant::now();
    loop {
        inbox.requests = output.demand.borrow().requests;
        let now = tokio::time::Instant::now();
        if inbox.requests != index.tables.answered || now >= reports_due {
            inbox.reports = Some(source.reports().await);
            reports_due = now + REPORTS_INTERVAL;
        }
        let mut has_missed = !drain(&mut changes, &mut unread);
        inbox.changes.extend(unread.take());

        inbox.history = samples.history.borrow().clone();
        index.note_counters(&samples.hosts.borrow());
        index.note_routes(&samples.routes.borrow());
        let round = round(Arc::clone(source), index, std::mem::take(&mut inbox), is_first, output);
        tokio::pin!(round);
        let done = loop {
            tokio::select! {
                done = &mut round => break done,
                change = changes.recv(), if !has_missed => match change {
                    Ok(change) if unread.len() < WAITING_MAX => unread.push(change),
                    Ok(_) | Err(RecvError::Lagged(_) | RecvError::Closed) => has_missed = true,
                },
                Some(warning) = warnings.recv(), if inbox.warnings.len() < WARNINGS_MAX => {
                    inbox.warnings.push(warning);
                }
            }
        };
        let Some(done) = done else {
            // Tabs must not take the next tables for those that they have.
            let mut index = Box::<Index>::default();
            index.tables.generation = output.tables.borrow().generation;
            return index;
        };
        (index, is_first) = (done, false);
        if has_missed {
            inbox.warnings.into_iter().for_each(|warning| index.note_warning(warning));
            return index;
        }
    }
}

/// `None` if the work has panicked.
async fn round(
    source: Arc<dyn Source>,
    mut index: Box<Index>,
    inbox: Inbox,
    is_first: bool,
    output: Output<'_>,
) -> Option<Box<Index>> {
    let start = Instant::now();
    let work = pontoon_blocking::spawn(move || {
        if is_first {
            index.restart(&inbox.changes);
        }
        apply(&mut index, source.view(), inbox, Timestamp::now().as_second());
        index
    });
    let index =
        work.await.inspect_err(|error| tracing::error!(%error, "cannot update the index")).ok()?;
    output.tables.send_if_modified(|published| {
        let differs = !published.is_same(&index.tables);
        *published = index.tables.clone();
        differs
    });

    let work = if is_first { Duration::ZERO } else { start.elapsed() };
    sleep(PAUSE.max(work * 2)).await;
    let mut demand = output.demand.clone();
    let answered = index.tables.answered;
    let is_urgent = |demand: &Demand| demand.has(Need::Live) || demand.requests != answered;
    let urgency = async { drop(demand.wait_for(is_urgent).await) };
    drop(timeout(BACKGROUND_PAUSE.max(work * 10), urgency).await);
    Some(index)
}
