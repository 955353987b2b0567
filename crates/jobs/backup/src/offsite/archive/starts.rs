//! Notices when a database's server starts. It may have new data, as after a switch or a recovery,
//! and then no commit can be recovered until a round has started a base backup. A change of a
//! pair's servers counts as a start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use pontoon_cache::CacheChange;
use pontoon_data_wire::wal_archive::DatabaseName;
use pontoon_manager::view::View;
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, sleep_until};

use super::databases::{archived_database, changed_pair, started_service};

/// Without a health check, a pod is ready a moment before its server accepts connections.
const START_DELAY: Duration = Duration::from_secs(2);

pub(super) struct ServerStarts<'v> {
    view: &'v View,
    /// `None` while backups are off.
    changes: Option<Receiver<Arc<CacheChange>>>,
    started: BTreeSet<DatabaseName>,
    due: Instant,
}

impl<'v> ServerStarts<'v> {
    pub(super) fn new(view: &'v View, is_on: bool) -> Self {
        let changes = is_on.then(|| view.subscribe());
        Self { view, changes, started: BTreeSet::new(), due: Instant::now() }
    }

    /// Returns the databases that have just started. One that this misses gets the next regular
    /// round. Cancel safe.
    pub(super) async fn next(&mut self) -> BTreeSet<DatabaseName> {
        let Some(changes) = &mut self.changes else { return std::future::pending().await };
        loop {
            // The view outlives this, so the only error is that changes were skipped.
            let change = tokio::select! {
                biased;
                () = sleep_until(self.due), if !self.started.is_empty() => {
                    return std::mem::take(&mut self.started);
                }
                change = changes.recv() => change.ok(),
            };
            let Some(change) = change else { continue };
            let Some(name) = started_database(self.view, &change) else { continue };
            if changed_pair(&change).is_some() {
                self.due = Instant::now();
            } else if self.started.is_empty() {
                self.due = Instant::now() + START_DELAY;
            }
            self.started.insert(name);
        }
    }
}

fn started_database(view: &View, change: &CacheChange) -> Option<DatabaseName> {
    let (namespace, service) = started_service(change).or_else(|| changed_pair(change))?;
    archived_database(view.read().get::<Deployment>(Some(namespace), service)?)
}
