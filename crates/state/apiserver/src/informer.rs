//! Informers, as in Kubernetes' client-go: they list and watch the objects, recover from errors,
//! and report everything as one endless stream of changes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use pontoon_backoff::Schedule;
use pontoon_model::object::Object;
use pontoon_model::resource::{Resource, ResourceRegistry};
use pontoon_model::status::Status;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::objects::Objects;
use crate::options::{ListOptions, WatchOptions};
use crate::storage::Storage;
use crate::storage::watch::{CHANGES_PER_RECEIVE, ObjectWatch, WatchEvent};
use crate::storage::watch_cache::WatchCache;

/// A change of an object.
#[derive(Clone, Debug)]
pub struct ObjectChange {
    pub resource: &'static Resource,
    pub namespace: Option<String>,
    pub name: String,
    /// The newest state; `None` if the object was deleted.
    pub object: Option<Object>,
    /// The revision of this state.
    pub revision: u64,
}

/// An item of an informer's stream.
#[derive(Clone, Debug)]
pub enum InformerUpdate {
    /// The served resources. It is sent before their changes. The objects of a custom kind that it
    /// no longer has are not reported as deleted: the receiver forgets them.
    Registry(ResourceRegistry),
    Change(ObjectChange),
    /// A list has ended, so all changes of the resource up to this revision were reported.
    Progress(&'static Resource, u64),
    /// All objects of this unversioned resource were reported.
    Listed(&'static Resource),
    /// Sent once, when all resources were listed: the receiver has the complete state.
    Synced,
}

/// How many updates wait for the receiver before the informer does.
const QUEUE_LENGTH: usize = 1024;
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(5));

/// Watches all served resources except events in all namespaces, also those that are defined
/// later. If a watch misses changes, the informer lists the objects again and reports the
/// differences, deletions included. Intermediate states may be skipped.
#[derive(Debug)]
pub struct Informer {
    updates: mpsc::Receiver<InformerUpdate>,
    /// Updates that were taken from the channel, the next one last.
    received: Vec<InformerUpdate>,
    _stop: DropGuard,
}

impl Informer {
    /// Starts the informer. It ends when `shutdown` is cancelled or when it is dropped. Requires a
    /// tokio runtime.
    pub fn start(objects: &Objects, shutdown: &CancellationToken) -> Self {
        let (sender, updates) = mpsc::channel(QUEUE_LENGTH);
        let stop = shutdown.child_token();
        let reflectors = Reflectors::new(objects, sender, stop.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(reflectors.follow_registry()).boxed());
        Self { updates, received: Vec::new(), _stop: stop.drop_guard() }
    }

    /// An informer for these resources alone. It sends no [`InformerUpdate::Registry`].
    pub fn of(
        objects: &Objects,
        resources: &[&'static Resource],
        shutdown: &CancellationToken,
    ) -> Self {
        let (sender, updates) = mpsc::channel(QUEUE_LENGTH);
        let stop = shutdown.child_token();
        Reflectors::new(objects, sender, stop.clone()).start_all(resources);
        Self { updates, received: Vec::new(), _stop: stop.drop_guard() }
    }

    /// The next update; `None` after shutdown. Cancel safe.
    pub async fn next(&mut self) -> Option<InformerUpdate> {
        if self.received.is_empty() {
            self.updates.recv_many(&mut self.received, CHANGES_PER_RECEIVE).await;
            self.received.reverse();
        }
        self.received.pop()
    }
}

/// The reflectors of all served resources, each in its own task.
struct Reflectors {
    storage: Storage,
    updates: mpsc::Sender<InformerUpdate>,
    stop: CancellationToken,
    running: Vec<RunningReflector>,
}

struct RunningReflector {
    resource: &'static Resource,
    removed: CancellationToken,
    task: JoinHandle<Option<()>>,
}

impl Reflectors {
    fn new(
        objects: &Objects,
        updates: mpsc::Sender<InformerUpdate>,
        stop: CancellationToken,
    ) -> Self {
        Self { storage: objects.storage.clone(), updates, stop, running: Vec::new() }
    }

    /// Runs the reflectors of the served resources until the informer is dropped.
    async fn follow_registry(mut self) -> Result<(), ReceiverDropped> {
        let mut backoff = BACKOFF.start();
        while self.storage.kinds().loaded_registry().await.is_err() {
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let mut registry = self.storage.kinds().watch_registry();
        let served = registry.borrow_and_update().clone();
        self.send_registry(&served).await?;
        self.start_all(&served.cached().collect::<Vec<_>>());
        while registry.changed().await.is_ok() {
            let served = registry.borrow_and_update().clone();
            self.update(served).await?;
        }
        Ok(())
    }

    async fn send_registry(&self, registry: &ResourceRegistry) -> Result<(), ReceiverDropped> {
        let update = InformerUpdate::Registry(registry.clone());
        self.updates.send(update).await.map_err(|_| ReceiverDropped)
    }

    /// Starts the first reflectors. [`InformerUpdate::Synced`] follows once all have listed their
    /// resource.
    fn start_all(&mut self, resources: &[&'static Resource]) {
        let unlisted_count = Arc::new(AtomicUsize::new(resources.len()));
        for &resource in resources {
            self.start(resource, Some(Arc::clone(&unlisted_count)));
        }
    }

    fn start(&mut self, resource: &'static Resource, unlisted_count: Option<Arc<AtomicUsize>>) {
        let (storage, updates) = (self.storage.clone(), self.updates.clone());
        let reflector =
            Reflector { storage, resource, updates, known: HashMap::new(), unlisted_count };
        let removed = CancellationToken::new();
        // A future holds its argument twice, and there is such a task for each of a hundred kinds.
        let run = reflector.run(removed.clone()).boxed();
        let task = tokio::spawn(self.stop.clone().run_until_cancelled_owned(run).boxed());
        self.running.push(RunningReflector { resource, removed, task });
    }

    /// Stops the reflectors of removed resources, and then starts those of new ones.
    async fn update(&mut self, registry: ResourceRegistry) -> Result<(), ReceiverDropped> {
        let is_served =
            |old: &RunningReflector| !old.resource.is_custom || registry.has_custom(old.resource);
        let (remaining, removed): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.running).into_iter().partition(is_served);
        self.running = remaining;
        for old in removed {
            old.removed.cancel();
            // Its last updates must come before the registry that lacks it.
            old.task.await.ok();
        }
        self.send_registry(&registry).await?;
        for resource in registry.cached() {
            if self.running.iter().all(|running| running.resource != resource) {
                // `InformerUpdate::Synced` waits only for the resources that were served at the
                // start.
                let unlisted_count = None;
                self.start(resource, unlisted_count);
            }
        }
        Ok(())
    }
}

/// The receiver was dropped.
struct ReceiverDropped;

type ObjectName = (Option<String>, String);

/// Lists and watches one resource.
struct Reflector {
    storage: Storage,
    resource: &'static Resource,
    updates: mpsc::Sender<InformerUpdate>,
    /// The revisions of all objects that were reported as existing.
    known: HashMap<ObjectName, u64>,
    /// How many resources are not listed yet, shared by all reflectors; `None` once this one has
    /// listed its resource.
    unlisted_count: Option<Arc<AtomicUsize>>,
}

impl Reflector {
    /// Reports changes until the resource is removed.
    async fn run(mut self, removed: CancellationToken) {
        removed.run_until_cancelled(self.list_and_watch().boxed()).await;
        // Nobody must wait for its list any longer. The informer may have been dropped.
        self.mark_listed().await.ok();
    }

    /// Lists and watches until the informer is dropped.
    async fn list_and_watch(&mut self) {
        let mut backoff = BACKOFF.start();
        // Start the cache before the list, so that it has all later changes.
        let cache = self.storage.cache(self.resource);
        loop {
            let listed = match self.list(&cache).await {
                Ok(listed) => listed,
                Err(ReceiverDropped) => return,
            };
            match listed {
                Ok(revision) => {
                    backoff.reset();
                    if self.watch(revision).await.is_err() {
                        return;
                    }
                }
                Err(status) => {
                    tracing::debug!(resource = %self.resource, %status, "cannot list objects, will retry");
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Lists the objects and reports the differences to what is known. Returns the revision of the
    /// list, or why the store could not be read.
    async fn list(&mut self, cache: &WatchCache) -> Result<Result<u64, Status>, ReceiverDropped> {
        let list = self.storage.list_intact(self.resource, None, &ListOptions::default()).await;
        let (list, damaged) = match list {
            Ok(listed) => listed,
            Err(status) => return Ok(Err(status)),
        };
        // A conversion may have changed the metadata.
        if self.resource.stored_as.is_none() {
            cache.note_list(list.revision, &list.items);
        }
        let mut deleted: HashSet<ObjectName> = self.known.keys().cloned().collect();
        for object in list.items {
            let name = name_of(&object);
            deleted.remove(&name);
            let revision = object.meta.resource_version;
            if self.known.get(&name) != Some(&revision) {
                self.report(name, Some(object), revision).await?;
            }
        }
        // One damaged object must not keep the others from the receiver. If it was intact before,
        // it still exists.
        for (key, status) in damaged {
            tracing::error!(error = status.message, "skipped an invalid object in the store");
            let key = String::from_utf8_lossy(&key);
            if let Some((namespace, name)) = self.resource.parse_key(&key) {
                deleted.remove(&(namespace.map(str::to_owned), name.to_owned()));
            }
        }
        for name in deleted {
            self.report(name, None, list.revision).await?;
        }
        let progress = InformerUpdate::Progress(self.resource, list.revision);
        self.updates.send(progress).await.map_err(|_| ReceiverDropped)?;
        if self.resource.is_unversioned() {
            let listed = InformerUpdate::Listed(self.resource);
            self.updates.send(listed).await.map_err(|_| ReceiverDropped)?;
        }
        self.mark_listed().await?;
        Ok(Ok(list.revision))
    }

    /// Reports [`InformerUpdate::Synced`] if this is the last resource to be listed.
    async fn mark_listed(&mut self) -> Result<(), ReceiverDropped> {
        if self.unlisted_count.is_none() {
            return Ok(());
        }
        let permit = self.updates.reserve().await.map_err(|_| ReceiverDropped)?;
        let unlisted_count = self.unlisted_count.take();
        if unlisted_count
            .is_some_and(|unlisted_count| unlisted_count.fetch_sub(1, Ordering::AcqRel) == 1)
        {
            permit.send(InformerUpdate::Synced);
        }
        Ok(())
    }

    /// Reports changes until the watch ends.
    async fn watch(&mut self, revision: u64) -> Result<(), ReceiverDropped> {
        let options = WatchOptions { resource_version: Some(revision), ..WatchOptions::default() };
        let mut watch = match ObjectWatch::start(&self.storage, self.resource, None, options).await
        {
            Ok(watch) => watch,
            Err(status) => {
                tracing::debug!(resource = %self.resource, %status, "cannot watch objects, will list them again");
                return Ok(());
            }
        };
        loop {
            match watch.next().await {
                Some(Ok(WatchEvent::Added(object) | WatchEvent::Modified(object))) => {
                    let revision = object.meta.resource_version;
                    self.report(name_of(&object), Some(object), revision).await?;
                }
                Some(Ok(WatchEvent::Deleted(object))) => {
                    self.report(name_of(&object), None, object.meta.resource_version).await?;
                }
                Some(Ok(WatchEvent::Bookmark(_))) => {}
                Some(Err(status)) => {
                    tracing::debug!(resource = %self.resource, %status, "watch failed, will list the objects again");
                    return Ok(());
                }
                None => return Ok(()),
            }
        }
    }

    async fn report(
        &mut self,
        name: ObjectName,
        object: Option<Object>,
        revision: u64,
    ) -> Result<(), ReceiverDropped> {
        // Only waiting counts against the task's budget; see `CHANGES_PER_RECEIVE`.
        let permit = match self.updates.try_reserve() {
            Ok(permit) => permit,
            Err(_) => self.updates.reserve().await.map_err(|_| ReceiverDropped)?,
        };
        match &object {
            Some(object) => self.known.insert(name.clone(), object.meta.resource_version),
            None => self.known.remove(&name),
        };
        let (namespace, name) = name;
        let change = ObjectChange { resource: self.resource, namespace, name, object, revision };
        permit.send(InformerUpdate::Change(change));
        Ok(())
    }
}

fn name_of(object: &Object) -> ObjectName {
    (object.meta.namespace.clone(), object.meta.name.clone())
}
