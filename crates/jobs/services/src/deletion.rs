//! Deletes objects so that the client's next request does not see them any more.

use std::sync::Arc;
use std::time::Duration;

use pontoon_apiserver::{DeleteOptions, Propagation};
use pontoon_cache::CachedObject;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::status::Status;
use tokio::sync::broadcast::error::RecvError;

use crate::{ClusterAccess, FoundService};

/// How long to wait for the deletion to reach the cache before the response is sent anyway.
const CACHE_DELAY_MAX: Duration = Duration::from_secs(2);

/// Deletes an object, and waits until the deletion has reached the cache. Its dependents are
/// garbage collected in the background.
///
/// # Errors
/// If the object was replaced by another one, or must not be deleted. It is not an error if it does
/// not exist any more.
pub async fn delete(access: &ClusterAccess, entry: &CachedObject) -> Result<(), Status> {
    let (resource, meta) = (entry.object.resource, entry.meta());
    let options = DeleteOptions {
        uid: Some(meta.uid.clone()),
        propagation: Some(Propagation::Background),
        ..DeleteOptions::default()
    };
    let mut changes = access.view.subscribe();
    let namespace = meta.namespace.as_deref();
    match access.objects.delete(resource, namespace, &meta.name, &options).await {
        // It still has finalizers or a grace period. Docker's clients do not see terminating
        // objects.
        Ok(last) if last.meta.is_terminating() => access.view.apply_written(last),
        Ok(_) => {}
        Err(status) if status.is_not_found() => {}
        Err(status) => return Err(status),
    }
    let is_known = || {
        let cache = access.view.read();
        cache.by_uid(&meta.uid).is_none_or(|(_, entry)| entry.meta().is_terminating())
    };
    let wait = async {
        while !is_known() {
            if matches!(changes.recv().await, Err(RecvError::Closed)) {
                return;
            }
        }
    };
    drop(tokio::time::timeout(CACHE_DELAY_MAX, wait).await);
    Ok(())
}

/// Deletes the Service and then the workload, whose dependents are garbage collected. If the
/// manager stops between the two, the client still sees the service, and can remove it.
///
/// # Errors
/// As those of [`delete`].
pub async fn remove(access: &ClusterAccess, found: &FoundService) -> Result<(), Status> {
    // Keep a Service that was created with `kubectl`.
    let is_own =
        |entry: &&Arc<CachedObject>| entry.meta().labels.contains_key(LABEL_DOCKER_SERVICE);
    if let Some(endpoint) = found.endpoint.as_ref().filter(is_own) {
        delete(access, endpoint).await?;
    }
    delete(access, &found.workload).await
}
