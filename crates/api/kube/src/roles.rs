//! The cluster's roles and bindings in memory, kept current by an informer. A change counts within
//! milliseconds on every manager; no request reads the store for it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use pontoon_apiserver::{Informer, InformerUpdate, ListOptions, ObjectChange, Objects};
use pontoon_model::resource::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, Resource,
};
use pontoon_model::status::Status;
use pontoon_rbac::RoleIndex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const WATCHED: &[&Resource] = &[CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES];
/// How long a request waits for the first list of roles, which needs a leader.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The resource versions of objects by resource, namespace and name.
type Versions = HashMap<(&'static str, Option<String>, String), u64>;

/// The roles and bindings.
pub(crate) struct Roles {
    index: Arc<RwLock<RoleIndex>>,
    /// What the index was made of.
    versions: Arc<Mutex<Versions>>,
    /// Whether all of them have been listed once.
    synced: watch::Receiver<bool>,
}

impl Roles {
    /// Watches them until `shutdown` is cancelled. Requires a tokio runtime.
    pub(crate) fn start(objects: &Objects, shutdown: &CancellationToken) -> Roles {
        let index = Arc::new(RwLock::new(RoleIndex::default()));
        let (synced_sender, synced) = watch::channel(false);
        let informer = Informer::of(objects, WATCHED, shutdown);
        let versions = Arc::default();
        let following = follow(informer, Arc::clone(&index), Arc::clone(&versions), synced_sender);
        tokio::spawn(following.boxed());
        Roles { index, versions, synced }
    }

    /// Whether the index is at least as new as what a linearizable read finds.
    pub(crate) async fn are_current(&self, objects: &Objects) -> Result<bool, Status> {
        for resource in WATCHED {
            let (list, damaged) =
                objects.list_intact(resource, None, &ListOptions::default()).await?;
            let mut stored: Versions = (list.items.iter().map(|object| &object.meta))
                .map(|meta| {
                    let key = (resource.plural, meta.namespace.clone(), meta.name.clone());
                    (key, meta.resource_version)
                })
                .collect();
            let versions = self.versions.lock();
            let mut deleted = 0;
            for (key, known) in versions.iter().filter(|(key, _)| key.0 == resource.plural) {
                match stored.remove(key) {
                    Some(version) if *known < version => return Ok(false),
                    None if *known <= list.revision => deleted += 1,
                    _ => {}
                }
            }
            // The informer keeps a damaged object as it was, and the list leaves it out.
            if !stored.is_empty() || deleted > damaged.len() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits until the roles are known; 503 if that takes too long.
    pub(crate) async fn wait_until_synced(&self) -> Result<(), Status> {
        if *self.synced.borrow() {
            return Ok(());
        }
        let mut synced = self.synced.clone();
        let is_synced = synced.wait_for(|synced| *synced);
        match tokio::time::timeout(SYNC_TIMEOUT, is_synced).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Status::service_unavailable(
                "this manager has not read the cluster's roles yet, without which it cannot authorize requests",
            )),
        }
    }

    /// Locks the index for reading. Hold the guard briefly, and never across an await.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, RoleIndex> {
        self.index.read()
    }
}

/// Applies the changes until the informer ends.
async fn follow(
    mut informer: Informer,
    index: Arc<RwLock<RoleIndex>>,
    versions: Arc<Mutex<Versions>>,
    synced: watch::Sender<bool>,
) {
    while let Some(update) = informer.next().await {
        match update {
            InformerUpdate::Registry(_)
            | InformerUpdate::Progress(..)
            | InformerUpdate::Listed(_) => {}
            InformerUpdate::Change(change) => {
                apply(&index, &change);
                let ObjectChange { resource, namespace, name, object, .. } = change;
                let key = (resource.plural, namespace, name);
                let mut versions = versions.lock();
                match object {
                    Some(object) => versions.insert(key, object.meta.resource_version),
                    None => versions.remove(&key),
                };
            }
            InformerUpdate::Synced => {
                synced.send_replace(true);
            }
        }
    }
}

fn apply(index: &RwLock<RoleIndex>, change: &ObjectChange) {
    let mut index = index.write();
    let ObjectChange { resource, namespace, name, object, .. } = change;
    if let Err(error) = index.apply(resource, namespace.as_deref(), name, object.as_ref()) {
        tracing::warn!(%error, name, "a role or binding that cannot be decoded grants nothing");
    }
}
