//! Deleting a removed stack's volume by name is how users start over. The stack's record notes
//! that, so the next deploy can tell it from a volume that has vanished.

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_apiserver::Objects;
use pontoon_cache::Cache;
use pontoon_controllers::volumes::{RecordedVolume, recorded_volumes};
use pontoon_manager::view::View;
use pontoon_model::names::ANNOTATION_RECORDED_VOLUMES;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::status::Status;
use pontoon_stack_types::StackDeployment;
use serde_json::json;

use super::LABEL_RETAINED;

/// Notes that a user is about to delete this volume. If that fails, the next deploy only asks for
/// confirmation, so the deletion goes on.
pub async fn release(objects: &Objects, view: &View, volume: &PersistentVolume) {
    let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some(namespace) = owner.and_then(|owner| owner.namespace.as_deref()) else { return };
    let records = records_of(volume, namespace, &view.read());
    for (deployment, record) in records {
        if let Err(status) = mark(objects, namespace, &deployment, &record).await {
            let error = status.message;
            tracing::warn!(volume = record.name, error, "cannot release a removed stack's volume");
        }
    }
}

/// The records that removed stacks have of a volume, each with the deployment that stores it.
fn records_of(
    volume: &PersistentVolume,
    namespace: &str,
    cache: &Cache,
) -> Vec<(String, RecordedVolume)> {
    let mut found = Vec::new();
    for (key, entry) in cache.entries(STACK_DEPLOYMENTS, Some(namespace)) {
        if !entry.meta().labels.contains_key(LABEL_RETAINED) {
            continue;
        }
        let mut records = recorded_volumes(&entry.meta().annotations).unwrap_or_default();
        records.retain(|record| {
            let own = record.find(namespace, cache);
            !record.is_released && own.is_some_and(|it| it.metadata.name == volume.metadata.name)
        });
        found.extend(records.into_iter().map(|record| (key.name.clone(), record)));
    }
    found
}

async fn mark(
    objects: &Objects,
    namespace: &str,
    deployment: &str,
    record: &RecordedVolume,
) -> Result<(), Status> {
    loop {
        let mut retained: StackDeployment = objects.get_as(Some(namespace), deployment).await?;
        let annotations = retained.metadata.annotations.get_or_insert_default();
        let mut records = recorded_volumes(annotations).unwrap_or_default();
        let Some(stored) = records.iter_mut().find(|it| *it == record) else { return Ok(()) };
        stored.is_released = true;
        annotations.insert(ANNOTATION_RECORDED_VOLUMES.to_owned(), json!(records).to_string());
        match objects.update_as(&retained).await {
            Err(status) if status.is_conflict() => {}
            result => return result.map(drop),
        }
    }
}
