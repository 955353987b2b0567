//! A stream of watches: handles the client's requests, and sends the events of all its watches.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::SelectAll;
use futures::{FutureExt, StreamExt};
use pontoon_grpc::{ClientMessages, GrpcStatus, decode, frame};
use pontoon_store::{KeyEvent, Leadership, RESPONSE_MAX};
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::watcher::{EtcdWatcher, WatchUpdate, WatcherOptions, event_size};
use crate::keyspace::KeyRange;
use crate::kv::key_value;
use crate::limits::REQUEST_MAX;
use crate::proto::{
    self, EventFilter, KeyEventType, WatchCreate, WatchKind, WatchRequest, WatchResponse,
};
use crate::server::{EtcdServer, to_i64};
use crate::status::{NO_LEADER, STOPPED};

/// The maximum number of watches per stream.
const STREAM_WATCHERS_MAX: usize = 10_000;
/// How long a client that requires a leader keeps its stream without one. As in etcd, this is three
/// times the election timeout.
const NO_LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often to check whether all watches have reached the revision of a progress request.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The watch ID of responses that concern all watches, or a watch that was not created.
const NO_WATCH: i64 = -1;

/// A stream of watches.
pub(super) struct WatchStream {
    server: EtcdServer,
    /// The client's requests; `None` once it has closed its side.
    requests: Option<ClientMessages>,
    watchers: SelectAll<EtcdWatcher>,
    /// The IDs of active watches.
    ids: HashSet<i64>,
    next_id: i64,
    /// Encoded responses that are ready to be sent.
    responses: VecDeque<Bytes>,
    /// The revision of a pending progress request: the client is notified once all watches have
    /// delivered their events up to it.
    requested_progress: Option<u64>,
    /// The interval of progress notifications.
    progress_interval: Interval,
    /// Resolves when there has been no leader for too long; never, if the client does not require
    /// one.
    leader_lost: BoxFuture<'static, ()>,
}

/// What the stream has to handle next.
enum StreamInput {
    Request(Result<Option<Bytes>, GrpcStatus>),
    Update(i64, WatcherOptions, WatchUpdate),
    NotifyProgress,
    /// Check the progress request again.
    CheckProgress,
    LeaderLost,
}

impl WatchStream {
    pub(super) fn new(
        server: EtcdServer,
        requests: ClientMessages,
        requires_leader: bool,
    ) -> WatchStream {
        let period = server.inner.settings.progress_interval;
        let mut progress_interval = interval_at(Instant::now() + period, period);
        progress_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let leader_lost = match requires_leader {
            true => until_leader_lost(server.inner.leadership.clone()).boxed(),
            false => std::future::pending().boxed(),
        };
        WatchStream {
            server,
            requests: Some(requests),
            watchers: SelectAll::new(),
            ids: HashSet::new(),
            next_id: 0,
            responses: VecDeque::new(),
            requested_progress: None,
            progress_interval,
            leader_lost,
        }
    }

    /// The next response; `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, GrpcStatus> {
        loop {
            self.respond_to_progress_request();
            if let Some(response) = self.responses.pop_front() {
                return Ok(Some(response));
            }
            if self.requests.is_none() && self.watchers.is_empty() {
                return Ok(None);
            }
            match self.wait().await {
                StreamInput::Request(request) => match request? {
                    Some(request) => self.handle(decode(request)?),
                    None => self.requests = None,
                },
                StreamInput::Update(_, _, WatchUpdate::Stopped) => return Err(STOPPED),
                StreamInput::Update(id, _, WatchUpdate::Compacted(revision)) => {
                    self.cancel_compacted(id, revision);
                }
                StreamInput::Update(id, options, WatchUpdate::Events(events)) => {
                    self.send_events(id, options, &events);
                }
                StreamInput::NotifyProgress => self.notify_progress(),
                StreamInput::CheckProgress => {}
                StreamInput::LeaderLost => return Err(NO_LEADER),
            }
        }
    }

    async fn wait(&mut self) -> StreamInput {
        let WatchStream {
            requests,
            watchers,
            requested_progress,
            progress_interval,
            leader_lost,
            ..
        } = self;
        let request = async {
            match requests {
                Some(requests) => requests.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            request = request => StreamInput::Request(request),
            Some((id, options, update)) = watchers.next() => {
                StreamInput::Update(id, options, update)
            }
            _ = progress_interval.tick() => StreamInput::NotifyProgress,
            () = tokio::time::sleep(PROGRESS_POLL_INTERVAL), if requested_progress.is_some() => {
                StreamInput::CheckProgress
            }
            () = leader_lost => StreamInput::LeaderLost,
        }
    }

    fn handle(&mut self, request: WatchRequest) {
        match request.kind {
            Some(WatchKind::Create(create)) => self.create(create),
            Some(WatchKind::Cancel(cancel)) => self.cancel(cancel.watch_id),
            Some(WatchKind::Progress(_)) => {
                self.requested_progress = Some(self.server.inner.store.revision());
            }
            None => {}
        }
    }

    fn create(&mut self, create: WatchCreate) {
        // The revision is read before the watch starts, and the watch starts right after it, so no
        // change is missed.
        let revision = self.server.inner.store.revision();
        let end = &create.range_end[..];
        let is_single_or_unbounded = end.is_empty() || end == b"\0";
        if !is_single_or_unbounded && &create.key[..] >= end {
            return self.reject_create(revision, "mvcc: watcher range is empty");
        }
        let id = match self.choose_id(&create) {
            Ok(id) => id,
            Err(reason) => return self.reject_create(revision, reason),
        };
        let permits = Arc::clone(&self.server.inner.watcher_permits);
        let permit = match permits.try_acquire_owned() {
            Ok(permit) if self.watchers.len() < STREAM_WATCHERS_MAX => permit,
            _ => return self.reject_create(revision, "etcdserver: too many watches"),
        };
        let has_filter = |filter: EventFilter| create.filters.contains(&i32::from(filter));
        let options = WatcherOptions {
            no_puts: has_filter(EventFilter::NoPut),
            no_deletes: has_filter(EventFilter::NoDelete),
            progress_notify: create.progress_notify,
            fragment: create.fragment,
        };
        let key = match create.key.is_empty() {
            true => Bytes::from_static(b"\0"),
            false => Bytes::copy_from_slice(&create.key),
        };
        let KeyRange { key, end } = KeyRange::new(key, Bytes::copy_from_slice(&create.range_end));
        let start_revision = match create.start_revision {
            0 => revision + 1,
            // Negative revisions mean the beginning, as in etcd.
            requested => u64::try_from(requested).unwrap_or(1),
        };
        let prev_kv = create.prev_kv;
        let request = pontoon_store::WatchRequest { key, end, start_revision, prev_kv };
        let store = self.server.inner.store.clone();
        self.ids.insert(id);
        self.watchers.push(EtcdWatcher::start(id, options, store, request, permit));
        self.respond(
            revision,
            WatchResponse { watch_id: id, created: true, ..WatchResponse::default() },
        );
    }

    /// Returns the requested watch ID, or assigns the next free one. The error is etcd's message.
    fn choose_id(&mut self, create: &WatchCreate) -> Result<i64, &'static str> {
        if create.watch_id != 0 {
            let is_free = !self.ids.contains(&create.watch_id);
            return is_free
                .then_some(create.watch_id)
                .ok_or("mvcc: duplicate watch ID provided on the WatchStream");
        }
        while self.ids.contains(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    fn reject_create(&mut self, revision: u64, reason: &str) {
        self.respond(
            revision,
            WatchResponse {
                watch_id: NO_WATCH,
                created: true,
                canceled: true,
                cancel_reason: reason.to_owned(),
                ..WatchResponse::default()
            },
        );
    }

    fn cancel(&mut self, id: i64) {
        if !self.ids.remove(&id) {
            return;
        }
        // An ended watch, whose ID may have been used again, remains in the list until it is
        // polled.
        if let Some(watcher) = self.watchers.iter_mut().find(|w| w.id == id && !w.has_ended()) {
            watcher.cancel();
        }
        let revision = self.server.inner.store.revision();
        self.respond(
            revision,
            WatchResponse { watch_id: id, canceled: true, ..Default::default() },
        );
    }

    /// Tells the client that a watch has ended because its next events are compacted.
    fn cancel_compacted(&mut self, id: i64, compact_revision: u64) {
        self.ids.remove(&id);
        let revision = self.server.inner.store.revision();
        self.respond(
            revision,
            WatchResponse {
                watch_id: id,
                canceled: true,
                compact_revision: to_i64(compact_revision),
                ..WatchResponse::default()
            },
        );
    }

    /// Sends events in one response, or in several if they are too large. With `fragment`, the
    /// client has asked for responses of the size of a request at most.
    fn send_events(&mut self, id: i64, options: WatcherOptions, events: &[KeyEvent]) {
        let revision = events.last().map_or(0, |event| event.kv.mod_revision);
        let max_bytes = if options.fragment { REQUEST_MAX } else { RESPONSE_MAX };
        let mut rest = events;
        while !rest.is_empty() {
            let (part, remaining) = rest.split_at(count_fitting(rest, max_bytes));
            rest = remaining;
            self.respond(
                revision,
                WatchResponse {
                    watch_id: id,
                    fragment: !rest.is_empty(),
                    events: part.iter().map(to_proto_event).collect(),
                    ..WatchResponse::default()
                },
            );
        }
    }

    /// Sends progress notifications to watches that have requested them and had no events since the
    /// last interval.
    fn notify_progress(&mut self) {
        let mut notifications = Vec::new();
        let watchers = self.watchers.iter_mut();
        for watcher in watchers.filter(|watcher| watcher.options.progress_notify) {
            let had_events = std::mem::take(&mut watcher.had_events);
            if !had_events && let Some(revision) = watcher.progress() {
                notifications.push((watcher.id, revision));
            }
        }
        for (watch_id, revision) in notifications {
            self.respond(revision, WatchResponse { watch_id, ..WatchResponse::default() });
        }
    }

    /// Responds to a pending progress request, once all watches have reached its revision.
    fn respond_to_progress_request(&mut self) {
        let Some(revision) = self.requested_progress else { return };
        if self.watchers.iter().all(|watcher| watcher.has_reached(revision)) {
            self.requested_progress = None;
            self.respond(
                revision,
                WatchResponse { watch_id: NO_WATCH, ..WatchResponse::default() },
            );
        }
    }

    fn respond(&mut self, revision: u64, response: WatchResponse) {
        let header = self.server.header(revision);
        self.responses.push_back(frame(&WatchResponse { header, ..response }));
    }
}

/// How many of the events fit into a response of `max_bytes`; at least one.
fn count_fitting(events: &[KeyEvent], max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = |event: &&KeyEvent| {
        bytes += event_size(event);
        bytes <= max_bytes
    };
    events.iter().take_while(fits).count().max(1)
}

fn to_proto_event(event: &KeyEvent) -> proto::Event {
    let kind = match event.kind {
        pontoon_store::EventKind::Put => KeyEventType::Put,
        pontoon_store::EventKind::Delete => KeyEventType::Delete,
    };
    proto::Event {
        kind: kind.into(),
        kv: Some(key_value(&event.kv)),
        prev_kv: event.prev.as_deref().map(key_value),
    }
}

/// Returns when there has been no leader for [`NO_LEADER_TIMEOUT`], or the store has stopped.
async fn until_leader_lost(mut leadership: watch::Receiver<Leadership>) {
    loop {
        if leadership.wait_for(|current| current.leader.is_none()).await.is_err() {
            return;
        }
        let elected = leadership.wait_for(|current| current.leader.is_some());
        if tokio::time::timeout(NO_LEADER_TIMEOUT, elected).await.is_err() {
            return;
        }
    }
}
