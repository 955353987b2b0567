//! A node's side: keeps the route history, saves it, and answers the managers' queries.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Response;
use hyper::body::Incoming;
use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_http::Body;
use pontoon_proxy::{Counts, ProxyPaths};
use pontoon_route_stats::history::RouteHistory;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{access_log, file};

/// The paths in a node's API. Only managers may use them.
pub const PREFIX: &str = "/traffic/";
pub(crate) const STATS_PATH: &str = "/traffic/stats";
pub(crate) const FAILURES_PATH: &str = "/traffic/failures";
pub(crate) const REQUESTS_PATH: &str = "/traffic/requests";

const FILE_NAME: &str = "route-stats";
/// A crash loses the requests of at most this long.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);

/// Limits the queries that run at once. Slow log searches must not hold up the others.
static HISTORY_READERS: Semaphore = Semaphore::const_new(2);
static LOG_READERS: Semaphore = Semaphore::const_new(2);

/// The traffic that this node has served. Clones share it.
#[derive(Clone)]
pub struct NodeTraffic(Arc<State>);

struct State {
    history: Mutex<RouteHistory>,
    is_unsaved: AtomicBool,
    file: PathBuf,
    log_directory: PathBuf,
}

impl NodeTraffic {
    #[must_use]
    pub fn new(data_dir: &Path, run_dir: &Path) -> Self {
        Self(Arc::new(State {
            history: Mutex::default(),
            is_unsaved: AtomicBool::new(false),
            // The proxy can write to its log directory, so the file is outside of it.
            file: data_dir.join(FILE_NAME),
            log_directory: ProxyPaths::new(data_dir, run_dir).logs,
        }))
    }

    /// Reads the saved history, unless a newer one is in memory. Call it before [`Self::add`].
    pub async fn load(&self) {
        let state = self.0.clone();
        drop(pontoon_blocking::spawn(move || state.load()).await);
    }

    /// Adds what the proxy has counted up to the second `now`.
    pub fn add(&self, now: i64, counts: &Counts) {
        if counts.paths.is_empty() {
            return;
        }
        // The period is long if the daemon was stopped, and old errors must not look current.
        let half_period = i64::try_from(counts.period.as_secs() / 2).unwrap_or(i64::MAX);
        self.0.history.lock().add(now, now.saturating_sub(half_period), &counts.paths);
        self.0.is_unsaved.store(true, Ordering::Relaxed);
    }

    /// Saves the history regularly, and once more when `stop` is cancelled.
    pub async fn save_until(&self, stop: &CancellationToken) {
        let mut is_last = false;
        while !is_last {
            is_last = stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await.is_none();
            let state = self.0.clone();
            let saving = pontoon_blocking::spawn(move || state.save(Timestamp::now().as_second()));
            if let Ok(Err(error)) = saving.await {
                let path = self.0.file.display();
                warn!(%error, %path, "cannot save the route statistics; keeping them in memory");
            }
        }
    }

    /// Deletes the history, when the node leaves its cluster.
    ///
    /// # Errors
    /// If the file can't be deleted.
    pub fn remove(&self) -> io::Result<()> {
        *self.0.history.lock() = RouteHistory::default();
        file::remove(&self.0.file)
    }

    /// Answers a manager's request below [`PREFIX`].
    pub async fn serve(&self, path: &str, body: Incoming) -> Response<Body> {
        let response = match path {
            STATS_PATH => {
                let stats = |state: &State, query| Ok(state.history.lock().stats(&query));
                self.answer(body, &HISTORY_READERS, stats).await
            }
            FAILURES_PATH => {
                let failures = |state: &State, query| Ok(state.history.lock().failures(&query));
                self.answer(body, &HISTORY_READERS, failures).await
            }
            REQUESTS_PATH => {
                let search =
                    |state: &State, query| access_log::search(&state.log_directory, &query);
                self.answer(body, &LOG_READERS, search).await
            }
            _ => Err(RpcError::not_found(format!("{path}: no such request"))),
        };
        response.unwrap_or_else(RpcError::into_response)
    }

    async fn answer<Q: DeserializeOwned + Send + 'static, A: Serialize>(
        &self,
        body: Incoming,
        readers: &'static Semaphore,
        find: impl FnOnce(&State, Q) -> io::Result<A> + Send + 'static,
    ) -> Result<Response<Body>, RpcError> {
        let query = read_json(body).await?;
        let permit = readers.acquire().await;
        let state = self.0.clone();
        let work = pontoon_blocking::spawn(move || {
            let _permit = permit;
            find(&state, query).map(|answer| json(&answer))
        });
        let result = work.await.map_err(|error| RpcError::internal(&error))?;
        result.map_err(|error| {
            warn!(%error, "cannot answer a traffic query");
            RpcError::internal(&error)
        })
    }
}

impl State {
    fn load(&self) {
        if self.history.lock().route_count() > 0 {
            return;
        }
        match file::read(&self.file) {
            Ok(history) => *self.history.lock() = history,
            Err(error) => {
                let path = self.file.display();
                warn!(%error, %path, "cannot read the route statistics; starting without them");
                self.is_unsaved.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Only touches the disk after new requests, or after a route has expired.
    fn save(&self, now: i64) -> io::Result<()> {
        let bytes = {
            let mut history = self.history.lock();
            let routes_before = history.route_count();
            history.age(now);
            let is_unsaved = self.is_unsaved.swap(false, Ordering::Relaxed);
            if !is_unsaved && history.route_count() == routes_before {
                return Ok(());
            }
            (history.route_count() > 0).then(|| file::encode(&history))
        };
        let saved = match bytes {
            Some(bytes) => file::write(&self.file, &bytes),
            None => file::remove(&self.file),
        };
        saved.inspect_err(|_| self.is_unsaved.store(true, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use pontoon_route_stats::paths::{CountedPaths, Site};

    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn node(directory: &Path) -> NodeTraffic {
        let node = NodeTraffic::new(directory, directory);
        node.0.load();
        node
    }

    fn serve_one_request(node: &NodeTraffic) {
        let mut counted = CountedPaths::default();
        counted.other.observe(200, 1_000);
        node.add(NOW, &Counts { paths: vec![(Site::default(), counted)], ..Counts::default() });
    }

    #[test]
    fn the_history_survives_a_restart_and_its_file_expires_with_it() {
        let directory = tempfile::tempdir().unwrap();
        let first = node(directory.path());
        first.0.save(NOW).unwrap();
        assert!(!first.0.file.exists());

        serve_one_request(&first);
        first.0.save(NOW).unwrap();
        let second = node(directory.path());
        assert_eq!(second.0.history.lock().route_count(), 1);
        assert_eq!(*second.0.history.lock(), *first.0.history.lock());

        second.0.save(NOW + 8 * 86_400).unwrap();
        assert!(!second.0.file.exists());
    }

    #[test]
    fn a_damaged_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let first = node(directory.path());
        serve_one_request(&first);
        first.0.save(NOW).unwrap();
        let intact = fs::read(&first.0.file).unwrap();
        for index in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[index] ^= 1;
            for damaged in [&flipped[..], &intact[..index]] {
                fs::write(&first.0.file, damaged).unwrap();
                assert_eq!(node(directory.path()).0.history.lock().route_count(), 0);
            }
        }
    }

    #[test]
    fn a_failed_save_is_tried_again() {
        let directory = tempfile::tempdir().unwrap();
        let first = node(directory.path());
        serve_one_request(&first);
        fs::create_dir(&first.0.file).unwrap();
        assert!(first.0.save(NOW).is_err());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);

        fs::remove_dir(&first.0.file).unwrap();
        first.0.save(NOW).unwrap();
        assert_eq!(node(directory.path()).0.history.lock().route_count(), 1);
    }
}
