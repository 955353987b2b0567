//! The webhooks, policies and roles of the cluster in memory. A change counts within milliseconds
//! on every manager, and no request reads the store for it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use pontoon_admission::{Configuration, Configurations, RESOURCES, SharedRoles};
use pontoon_apiserver::{Informer, InformerUpdate, ObjectChange, Objects};
use pontoon_model::object::Object;
use pontoon_model::resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES};
use pontoon_model::status::Status;
use pontoon_model::validate::ErrorList;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long a request waits for the first list, which needs a leader.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// `None` until everything was listed once.
type Followed<T> = watch::Receiver<Option<T>>;

async fn once_listed<T: Clone>(followed: &Followed<T>, what: &str) -> Result<T, Status> {
    if followed.borrow().is_none() {
        let mut followed = followed.clone();
        let listed = followed.wait_for(Option::is_some).map(drop);
        tokio::time::timeout(SYNC_TIMEOUT, listed).await.ok();
    }
    followed.borrow().clone().ok_or_else(|| {
        Status::service_unavailable(format!(
            "this manager has not read the cluster's {what} yet, without which it cannot admit requests"
        ))
    })
}

pub(crate) struct FollowedConfigurations(Followed<Arc<Configurations>>);

impl FollowedConfigurations {
    pub(crate) fn start(objects: &Objects, shutdown: &CancellationToken) -> Self {
        let (sender, followed) = watch::channel(None);
        tokio::spawn(
            follow_configurations(Informer::of(objects, RESOURCES, shutdown), sender).boxed(),
        );
        Self(followed)
    }

    /// Whether they are not listed yet, or pass the test.
    pub(crate) fn is_unknown_or(&self, test: impl FnOnce(&Configurations) -> bool) -> bool {
        self.0.borrow().as_deref().is_none_or(test)
    }

    /// Waits until they are listed; 503 if that takes too long.
    pub(crate) async fn get(&self) -> Result<Arc<Configurations>, Status> {
        once_listed(&self.0, "webhooks and policies").await
    }
}

async fn follow_configurations(
    mut informer: Informer,
    sender: watch::Sender<Option<Arc<Configurations>>>,
) {
    let (mut compiled, mut is_listed) = (BTreeMap::new(), false);
    while let Some(update) = informer.next().await {
        if let InformerUpdate::Change(ObjectChange { resource, name, object, .. }) = update {
            let key = (resource.plural, name);
            match object {
                None => drop(compiled.remove(&key)),
                Some(object) => match compile(object).await {
                    Ok(configuration) => drop(compiled.insert(key, configuration)),
                    Err(error) => {
                        tracing::error!(%resource, name = key.1, error, "ignored a change that cannot be read");
                    }
                },
            }
        } else {
            is_listed |= matches!(update, InformerUpdate::Synced);
        }
        if is_listed {
            sender.send_replace(Some(Arc::new(Configurations::new(compiled.values()))));
        }
    }
}

async fn compile(object: Object) -> Result<Configuration, String> {
    let compiling = tokio::task::spawn_blocking(move || {
        let value = object.value().map_err(|error| error.to_string())?;
        // It was valid when it was written.
        let mut errors = ErrorList::default();
        Configuration::read(object.resource, &value, &mut errors).map_err(|error| error.to_string())
    });
    compiling.await.map_err(|error| error.to_string())?
}

/// The roles, which are followed from the first time that they are needed.
pub(crate) struct FollowedRoles {
    objects: Objects,
    shutdown: CancellationToken,
    followed: OnceLock<Followed<SharedRoles>>,
    /// For expressions that do not ask.
    pub(crate) none: SharedRoles,
}

impl FollowedRoles {
    pub(crate) fn new(objects: &Objects, shutdown: &CancellationToken) -> Self {
        let (objects, shutdown) = (objects.clone(), shutdown.clone());
        Self { objects, shutdown, followed: OnceLock::new(), none: SharedRoles::default() }
    }

    /// Waits until they are listed; 503 if that takes too long.
    pub(crate) async fn get(&self) -> Result<SharedRoles, Status> {
        let followed = self.followed.get_or_init(|| {
            let (sender, followed) = watch::channel(None);
            let resources = [CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES];
            let informer = Informer::of(&self.objects, &resources, &self.shutdown);
            tokio::spawn(follow_roles(informer, sender).boxed());
            followed
        });
        once_listed(followed, "roles").await
    }
}

async fn follow_roles(mut informer: Informer, sender: watch::Sender<Option<SharedRoles>>) {
    let roles = SharedRoles::default();
    while let Some(update) = informer.next().await {
        if let InformerUpdate::Change(change) = &update {
            let mut index = roles.write();
            let ObjectChange { resource, namespace, name, object, .. } = change;
            // What cannot be decoded grants nothing, and the Kubernetes API logs that.
            index.apply(resource, namespace.as_deref(), name, object.as_ref()).ok();
        } else if matches!(update, InformerUpdate::Synced) {
            sender.send_replace(Some(Arc::clone(&roles)));
        }
    }
}
