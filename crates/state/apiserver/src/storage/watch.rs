//! Watches objects: events come from the shared watch cache, and for older revisions from the
//! history of the store. A watch of a custom kind ends when its definition serves something else.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_store::{EventBatch, Store, StoreWatch, WatchError, WatchRequest};
use tokio::time::{Instant, Interval, interval_at, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::error::selector_error;
use crate::options::{ListOptions, VersionMatch, WatchOptions};
use crate::storage::Storage;
use crate::storage::list::matches_selectors;
use crate::storage::watch_cache::{
    CacheEvent, CacheEvents, CacheSubscription, Converting, WatchCache, WatchedVersion,
};

/// An event, relative to the watch's selectors: an object that begins to match is Added, one that
/// no longer matches is Deleted.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchEvent {
    Added(Object),
    Modified(Object),
    /// The last state of the object, at the revision of its deletion.
    Deleted(Object),
    /// An object with only a resourceVersion, up to which everything was sent.
    Bookmark(Object),
}

const BOOKMARK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a watch goes on after its definition has changed. After a deletion of the definition,
/// the client cannot resume, and must have heard of the last objects' deletion.
const REPLACED_GRACE: Duration = Duration::from_secs(1);
/// How many queued changes are taken at once. Tokio lets a task receive 128 times in a turn: one by
/// one, a reader on a busy manager would fall behind the many tasks that write.
pub(crate) const CHANGES_PER_RECEIVE: usize = 16;

/// A running watch. Dropping it ends it.
pub struct ObjectWatch {
    resource: &'static Resource,
    store: Store,
    cache: Arc<WatchCache>,
    filter: WatchFilter,
    source: EventSource,
    /// `None` unless the resource is a version of a custom kind.
    version: Option<WatchedVersion>,
    /// Is cancelled when that version's definition changes; `None` once that was noticed.
    replaced: Option<CancellationToken>,
    /// Received changes that are not yet in that version.
    converting: VecDeque<Converting<CacheEvent>>,
    /// Events to return next.
    queued: VecDeque<WatchEvent>,
    /// The source has delivered everything up to this revision.
    received: u64,
    /// The last revision that was sent to the client.
    sent: u64,
    deadline: Option<Instant>,
    bookmarks: Option<Interval>,
    ended: bool,
}

/// Selects the objects of a watch.
struct WatchFilter {
    namespace: Option<String>,
    /// The value of the resource's watch index, if a field selector requires one.
    index_value: Option<String>,
    /// Only its label and field selectors count.
    selectors: ListOptions,
}

/// The source of changes: the watch cache, or the store's history until it reaches the revisions
/// that the cache has.
enum EventSource {
    Cache { backlog: VecDeque<CacheEvents>, subscription: CacheSubscription },
    Store(StoreWatch),
}

/// An item of a source.
enum SourceItem {
    /// Changes from the cache, which are decoded.
    Changes(CacheEvents),
    /// Changes from the store's history.
    Batch(EventBatch),
    /// The cache dropped this watcher: it was too slow, or the store has stopped.
    Dropped,
    /// The store has stopped.
    Stopped,
    Failed(WatchError),
}

async fn watched_version(
    storage: &Storage,
    resource: &'static Resource,
) -> Result<Option<WatchedVersion>, Status> {
    if resource.stored_as.is_none() {
        return Ok(None);
    }
    let kind = storage.kinds().converter().kind(resource).await?;
    Ok(Some(WatchedVersion { converter: storage.kinds().converter().clone(), kind, resource }))
}

/// The options of the list with which a watch starts.
fn initial_list(options: &WatchOptions) -> ListOptions {
    ListOptions {
        labels: options.labels.clone(),
        fields: options.fields.clone(),
        resource_version: options.resource_version,
        resource_version_match: options.resource_version.map(|_| VersionMatch::NotOlderThan),
        ..ListOptions::default()
    }
}

impl WatchFilter {
    fn new(resource: &Resource, namespace: Option<&str>, options: &WatchOptions) -> Self {
        let required = |field| options.fields.as_ref()?.required(field);
        let value = resource.watch_index.and_then(required).filter(|value| !value.is_empty());
        Self {
            namespace: namespace
                .filter(|n| resource.namespaced && !n.is_empty())
                .map(str::to_owned),
            index_value: value.map(str::to_owned),
            selectors: initial_list(options),
        }
    }

    fn is_in_namespace(&self, event: &CacheEvent) -> bool {
        let is_in_namespace = |object: &Object| object.meta.namespace == self.namespace;
        self.namespace.is_none() || event.newest_state().is_some_and(is_in_namespace)
    }

    /// The event for a change in the namespace; `None` if the object was selected neither before
    /// nor after it.
    fn event(&self, event: &CacheEvent) -> Option<WatchEvent> {
        let is_selected = |state: &Option<Object>| {
            state.as_ref().is_some_and(|object| matches_selectors(object, &self.selectors))
        };
        // If the old state is unknown, it may have been selected.
        let was_selected = is_selected(&event.old) || (event.old.is_none() && !event.created);
        match (was_selected, is_selected(&event.new)) {
            (false, true) => event.new.clone().map(WatchEvent::Added),
            (true, true) => event.new.clone().map(WatchEvent::Modified),
            (true, false) => event.last_state().map(WatchEvent::Deleted),
            (false, false) => None,
        }
    }
}

impl EventSource {
    /// The source of the changes after a revision: the cache, if it has all of them.
    fn begin(
        cache: &Arc<WatchCache>,
        store: &Store,
        resource: &'static Resource,
        filter: &WatchFilter,
        after: u64,
    ) -> Result<Self, Status> {
        if let Some((backlog, subscription)) = cache.subscribe(after, filter.index_value.as_deref())
        {
            return Ok(Self::Cache { backlog: backlog.into(), subscription });
        }
        let prefix = resource.prefix(filter.namespace.as_deref());
        let request = WatchRequest::prefix(prefix).with_prev().from(after + 1);
        store.watch(request).map(Self::Store).map_err(|error| expired(after, &error))
    }

    async fn next(&mut self) -> SourceItem {
        match self {
            Self::Cache { backlog, subscription } => match backlog.pop_front() {
                Some(changes) => SourceItem::Changes(changes),
                None => {
                    let Some(changes) = subscription.changes.recv().await else {
                        return SourceItem::Dropped;
                    };
                    let queued = std::iter::from_fn(|| subscription.changes.try_recv().ok());
                    backlog.extend(queued.take(CHANGES_PER_RECEIVE - 1));
                    SourceItem::Changes(changes)
                }
            },
            Self::Store(watch) => match watch.next().await {
                Some(Ok(batch)) => SourceItem::Batch(batch),
                Some(Err(error)) => SourceItem::Failed(error),
                None => SourceItem::Stopped,
            },
        }
    }

    /// The revision up to which everything was received; 0 if unknown.
    fn progress(&self) -> u64 {
        match self {
            Self::Cache { backlog, subscription } if backlog.is_empty() => subscription.progress(),
            Self::Cache { .. } => 0,
            Self::Store(watch) => watch.progress(),
        }
    }
}

/// 410 for a watch of the changes after a revision that the store no longer has.
fn expired(after: u64, error: &WatchError) -> Status {
    match error {
        WatchError::Compacted { compact_revision } => {
            Status::gone(format!("too old resource version: {after} ({compact_revision})"))
        }
        WatchError::Lagged { .. } => too_old(after),
    }
}

/// 410 for a watch of changes that cannot be read.
fn too_old(after: u64) -> Status {
    Status::gone(format!("too old resource version: {after}"))
}

impl ObjectWatch {
    /// Watches a resource in one namespace or in all.
    pub(crate) async fn start(
        storage: &Storage,
        resource: &'static Resource,
        namespace: Option<&str>,
        options: WatchOptions,
    ) -> Result<Self, Status> {
        if let Some(fields) = &options.fields {
            fields.check(resource).map_err(|e| selector_error(&e))?;
        }
        let version = watched_version(storage, resource).await?;
        // The cache is started before the list, so that it has all later changes.
        let cache = storage.cache(resource);
        let filter = WatchFilter::new(resource, namespace, &options);
        let mut queued = VecDeque::new();
        let start_revision = options.resource_version.unwrap_or(0);
        let received = if options.send_initial.unwrap_or(start_revision == 0) {
            let list = storage.list(resource, namespace, &initial_list(&options)).await?;
            queued.extend(list.items.into_iter().map(WatchEvent::Added));
            if options.send_initial == Some(true) && options.bookmarks {
                let initial_events_end = true;
                let end = Object::bookmark(resource, list.revision, initial_events_end);
                queued.push_back(WatchEvent::Bookmark(end));
            }
            list.revision
        } else if start_revision == 0 {
            // The list is only there for its revision.
            let resource_version = options.resource_version;
            let one_object = ListOptions { limit: 1, resource_version, ..ListOptions::default() };
            storage.list(resource, namespace, &one_object).await?.revision
        } else {
            start_revision
        };
        let source = EventSource::begin(&cache, storage.store(), resource, &filter, received)?;
        let bookmarks = options
            .bookmarks
            .then(|| interval_at(Instant::now() + BOOKMARK_INTERVAL, BOOKMARK_INTERVAL));
        Ok(Self {
            resource,
            store: storage.store().clone(),
            cache,
            filter,
            source,
            replaced: version.as_ref().map(|version| version.kind.replaced.clone()),
            version,
            converting: VecDeque::new(),
            queued,
            received,
            sent: received,
            // An overflow means no deadline.
            deadline: options.timeout.and_then(|t| Instant::now().checked_add(t)),
            bookmarks,
            ended: false,
        })
    }

    /// The next event, or `None` after the timeout. An error ends the watch; 410 means that the
    /// history was compacted and the client must list again. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, Status>> {
        loop {
            if let Some(event) = self.queued.pop_front() {
                return Some(Ok(event));
            }
            if self.ended {
                return None;
            }
            let advanced = if self.converting.is_empty() {
                self.advance().await
            } else {
                self.convert().await
            };
            if let Err(status) = advanced {
                self.ended = true;
                return Some(Err(status));
            }
        }
    }

    /// Waits for changes, or for the time of a bookmark or of the end.
    async fn advance(&mut self) -> Result<(), Status> {
        tokio::select! {
            biased;
            () = wait_until(self.deadline) => {
                self.ended = true;
                self.queue_bookmark();
            }
            () = cancelled(self.replaced.as_ref()) => {
                let end = Instant::now() + REPLACED_GRACE;
                self.deadline = Some(self.deadline.map_or(end, |deadline| deadline.min(end)));
                self.replaced = None;
            }
            () = tick(&mut self.bookmarks) => self.queue_bookmark(),
            item = self.source.next() => self.receive(item)?,
        }
        Ok(())
    }

    /// Waits for the next conversion. No bookmark may overtake it.
    async fn convert(&mut self) -> Result<(), Status> {
        let Some(first) = self.converting.front_mut() else { return Ok(()) };
        tokio::select! {
            biased;
            converted = first => {
                self.converting.pop_front();
                let converted = converted?;
                self.queue_event(&converted);
            }
            () = wait_until(self.deadline) => self.ended = true,
        }
        Ok(())
    }

    fn receive(&mut self, item: SourceItem) -> Result<(), Status> {
        match item {
            SourceItem::Changes(events) => self.queue(&events),
            SourceItem::Batch(batch) => {
                // Without the key of a Secret, the client has to list again.
                let events = self.cache.decode(&batch).ok_or_else(|| too_old(self.received))?;
                self.queue(&events);
                self.received = self.received.max(batch.revision);
                // Once the history reaches the revisions in the cache, the watch continues there.
                if let Some((backlog, subscription)) =
                    self.cache.subscribe(self.received, self.filter.index_value.as_deref())
                {
                    self.source = EventSource::Cache { backlog: backlog.into(), subscription };
                }
            }
            SourceItem::Failed(error) => {
                let WatchError::Lagged { resume } = error else {
                    return Err(expired(self.received, &error));
                };
                // `resume` is the first revision that was missed. Earlier changes were received, or
                // did not match.
                self.received = self.received.max(resume.saturating_sub(1));
                self.restart_source()?;
            }
            SourceItem::Stopped => {
                return Err(Status::service_unavailable("the store has stopped"));
            }
            // Continues from the cache if it still has the missed changes, else from the store.
            SourceItem::Dropped => self.restart_source()?,
        }
        Ok(())
    }

    fn restart_source(&mut self) -> Result<(), Status> {
        self.source = EventSource::begin(
            &self.cache,
            &self.store,
            self.resource,
            &self.filter,
            self.received,
        )?;
        Ok(())
    }

    /// Queues the selected events. All are of one revision.
    fn queue(&mut self, events: &CacheEvents) {
        let Some(revision) = events.first().map(|event| event.revision) else { return };
        // After a change of the source, the new one may repeat a revision.
        if revision <= self.received {
            return;
        }
        self.received = revision;
        for event in events.iter() {
            match &self.version {
                _ if !self.filter.is_in_namespace(event) => {}
                Some(version) => self.converting.push_back(event.in_version(version)),
                None => self.queue_event(event),
            }
        }
    }

    fn queue_event(&mut self, event: &CacheEvent) {
        if let Some(selected) = self.filter.event(event) {
            self.queued.push_back(selected);
            self.sent = event.revision;
        }
    }

    /// Queues a bookmark if there is progress to report.
    fn queue_bookmark(&mut self) {
        let progress = self.source.progress().max(self.received);
        if self.bookmarks.is_some() && progress > self.sent {
            self.sent = progress;
            self.received = progress;
            let initial_events_end = false;
            let bookmark = Object::bookmark(self.resource, progress, initial_events_end);
            self.queued.push_back(WatchEvent::Bookmark(bookmark));
        }
    }
}

/// Waits for the deadline; forever without one.
async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Waits for the cancellation; forever without a token.
async fn cancelled(token: Option<&CancellationToken>) {
    match token {
        Some(token) => token.cancelled().await,
        None => std::future::pending().await,
    }
}

/// Waits for the next tick; forever without an interval.
async fn tick(interval: &mut Option<Interval>) {
    match interval {
        Some(interval) => {
            interval.tick().await;
        }
        None => std::future::pending().await,
    }
}

impl std::fmt::Debug for ObjectWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObjectWatch")
            .field("resource", &self.resource.plural)
            .field("received", &self.received)
            .finish_non_exhaustive()
    }
}
