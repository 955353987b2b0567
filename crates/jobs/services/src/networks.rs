//! Creates the networks of services.

use std::time::Duration;

use http::StatusCode;
use pontoon_apiserver::WriteOptions;
use pontoon_cache::Key;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::networks::already_exists;
use pontoon_model::object::Object;
use pontoon_model::resource::NETWORKS;
use pontoon_model::status::{InnerReason, Status};
use serde_json::Value;
use tokio::sync::broadcast::error::RecvError;

use crate::ClusterAccess;

/// How long to wait for the deletion of a network of the same name, which ends when its last tasks
/// have stopped.
const DELETION_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates the object. If a network of this name is being deleted, waits until it is gone: stacks
/// are often deployed again as soon as they are removed.
///
/// # Errors
/// If its name or its subnet is taken.
pub async fn create(
    access: &ClusterAccess,
    namespace: &str,
    network: Value,
    name: &str,
) -> DockerResult<Object> {
    let object_name = network["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let key = Key::new(NETWORKS, Some(namespace), &object_name);
    let options = WriteOptions::by("docker");
    let create =
        |network: Value| access.objects.create(NETWORKS, Some(namespace), network, &options);
    let mut created = create(network.clone()).await;
    if matches!(&created, Err(status) if status.is_already_exists())
        && tokio::time::timeout(DELETION_TIMEOUT, wait_until_gone(access, &key)).await.is_ok()
    {
        created = create(network).await;
    }
    let created = created.map_err(|status| creation_error(status, name))?;
    access.view.apply_written(created.clone());
    Ok(created)
}

/// Waits while the object is being deleted.
async fn wait_until_gone(access: &ClusterAccess, key: &Key) {
    let mut changes = access.view.subscribe();
    let is_leaving = || {
        let cache = access.view.read();
        cache.entry(key).is_some_and(|entry| entry.meta().is_terminating())
    };
    while is_leaving() {
        if matches!(changes.recv().await, Err(RecvError::Closed)) {
            return;
        }
    }
}

fn creation_error(status: Status, name: &str) -> DockerError {
    if status.is_already_exists() {
        return already_exists(name);
    }
    let overlaps = status.inner_reason == Some(InnerReason::SubnetOverlaps);
    let details = status.details.as_ref().filter(|_| overlaps);
    let overlap = details.and_then(|details| details.causes.first());
    let Some(overlap) = overlap else { return status.into() };
    DockerError::new(
        StatusCode::FORBIDDEN,
        format!("Pool overlaps with other one on this address space: {}", overlap.message),
    )
}
