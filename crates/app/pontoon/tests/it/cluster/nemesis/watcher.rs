//! A watcher of etcd's API. It records all events of the keys with a prefix, from the first
//! revision to the last. Meanwhile it changes managers and continues after the last revision that
//! it has seen. It must miss no event, except when it pauses so long that its revision is
//! compacted.

use std::sync::Arc;
use std::time::Duration;

use pontoon_api_etcd::proto::{
    EmptyMessage, KeyEventType, WatchCreate, WatchKind, WatchRequest, WatchResponse,
};
use pontoon_grpc::client::GrpcStream;
use pontoon_linearizability::{ObservedEvent, WatchLog};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::connector::{Connector, ManagerConnection, header_revision, numeric_value, prefix_end};

const PATH: &str = "/etcdserverpb.Watch/Watch";
/// The timeout for the creation of a watch.
const CREATE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before the next manager is tried.
const PAUSE: Duration = Duration::from_millis(20);

pub(super) struct NemesisWatcher {
    pub(super) connector: Arc<Connector>,
    pub(super) random: StdRng,
    /// The prefix of the watched keys.
    pub(super) prefix: String,
}

/// A request of the watch stream.
fn watch_request(kind: WatchKind) -> WatchRequest {
    WatchRequest { kind: Some(kind) }
}

impl NemesisWatcher {
    /// Watches until it has seen everything up to the revision in `goal`. That is `None` as long as
    /// clients write, and then the newest revision.
    pub(super) async fn run(mut self, mut goal: watch::Receiver<Option<u64>>) -> WatchLog {
        let mut log = WatchLog {
            prefix: self.prefix.clone(),
            // Writes of other keys use revisions, too.
            has_unwatched_writes: true,
            // An empty store has revision 1, so this watches from the first write on.
            from: 2,
            delivered_revision: 1,
            ..WatchLog::default()
        };
        loop {
            let goal_revision = *goal.borrow_and_update();
            if goal_revision.is_some_and(|goal_revision| log.delivered_revision >= goal_revision) {
                return log;
            }
            let manager = self.random.random_range(0..self.connector.manager_count());
            if let Some(connection) = self.connector.connect(manager).await {
                self.follow(&connection, &mut log, &mut goal).await;
            }
            // Sometimes pause long enough for a compaction of the watcher's revision.
            let pause = if goal_revision.is_none() && self.random.random_bool(0.1) {
                Duration::from_millis(self.random.random_range(500..6000))
            } else {
                PAUSE
            };
            // The pause ends early when the goal is known.
            timeout(pause, goal.changed()).await.ok();
        }
    }

    /// Watches at one manager for a random time, or until the goal changes or is reached. Adds what
    /// it receives to the log.
    async fn follow(
        &mut self,
        connection: &ManagerConnection,
        log: &mut WatchLog,
        goal: &mut watch::Receiver<Option<u64>>,
    ) {
        let create = WatchCreate {
            key: self.prefix.clone().into(),
            range_end: prefix_end(&self.prefix).into(),
            start_revision: i64::try_from(log.delivered_revision + 1).unwrap(),
            progress_notify: true,
            ..Default::default()
        };
        let create_request = watch_request(WatchKind::Create(create));
        let Ok(Ok(mut stream)) =
            timeout(CREATE_TIMEOUT, connection.client.stream(PATH, &create_request)).await
        else {
            return;
        };
        let end = Instant::now() + Duration::from_millis(self.random.random_range(200..6000));
        // Once the goal is known, nothing is written any more. So the watcher gets no event that
        // shows it the newest revision, but only the response to a progress request.
        let is_goal_known = goal.borrow().is_some();
        let mut has_requested_progress = is_goal_known && request_progress(&stream).await;
        loop {
            let result = tokio::select! {
                result = timeout_at(end, stream.receive::<WatchResponse>()) => result,
                // The goal is known now. Create the watch again, with a progress request.
                _ = goal.changed() => return,
            };
            let Ok(Ok(Some(response))) = result else { return };
            let is_goal_reached = |log: &WatchLog| {
                goal.borrow().is_some_and(|goal_revision| log.delivered_revision >= goal_revision)
            };
            if !record_response(log, &response) || is_goal_reached(log) {
                return;
            }
            if !has_requested_progress && self.random.random_bool(0.02) {
                has_requested_progress = request_progress(&stream).await;
            }
        }
    }
}

/// Requests a progress notification: a response without events, which has the revision up to which
/// the watch is complete. Returns whether the request was sent.
async fn request_progress(stream: &GrpcStream) -> bool {
    stream.send(&watch_request(WatchKind::Progress(EmptyMessage {}))).await.is_ok()
}

/// Records a response. Returns whether the watch goes on, as opposed to being cancelled.
fn record_response(log: &mut WatchLog, response: &WatchResponse) -> bool {
    if response.canceled {
        // The watcher was too slow: the events before this revision are no longer available. It is
        // 0 if the watch was cancelled for another reason.
        let first_available = u64::try_from(response.compact_revision).unwrap();
        if first_available > 0 {
            log.compacted.push((log.delivered_revision, first_available));
            log.advance_to(first_available - 1);
        }
        return false;
    }
    for event in &response.events {
        let kv = event.kv.as_ref().unwrap();
        log.events.push(ObservedEvent {
            revision: u64::try_from(kv.mod_revision).unwrap(),
            key: String::from_utf8_lossy(&kv.key).into_owned(),
            value: (event.kind == i32::from(KeyEventType::Put)).then(|| numeric_value(kv)),
            // The watch does not ask for previous values.
            before: None,
        });
    }
    if let Some(last) = response.events.last() {
        log.delivered_revision = u64::try_from(last.kv.as_ref().unwrap().mod_revision).unwrap();
    } else if !response.created {
        // A progress notification. The only other response without events is that to the creation.
        log.advance_to(header_revision(response.header.as_ref()));
    }
    true
}
