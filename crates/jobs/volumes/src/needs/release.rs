//! Deleting the volume of a removed or stopped stack, or of a scaled-down replica, by name is how
//! users start over. The stack's record notes that, so the next deploy can tell it from a volume
//! that has vanished.

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_apiserver::{Objects, Patch, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, Key};
use pontoon_controllers::volumes::{MountState, RecordedVolume, recorded_volumes};
use pontoon_manager::view::View;
use pontoon_model::names::ANNOTATION_RECORDED_VOLUMES;
use pontoon_model::resource::{STACK_DEPLOYMENTS, STACKS};
use pontoon_model::status::Status;
use serde_json::json;

/// Notes that a user is about to delete this volume. If that fails, the next deploy only asks for
/// confirmation, so the deletion goes on.
pub async fn release(objects: &Objects, view: &View, volume: &PersistentVolume) {
    let records = records_of(volume, &view.read());
    for (key, record) in records {
        if let Err(status) = mark(objects, view, &key, &record).await {
            let error = status.message;
            tracing::warn!(volume = record.name, error, "cannot release a stack's volume");
        }
    }
}

/// The records that a deletion releases, each with the object that stores it. Deleting what only an
/// earlier version of a live stack had doesn't mean that a rollback may start empty.
fn records_of(volume: &PersistentVolume, cache: &Cache) -> Vec<(Key, RecordedVolume)> {
    let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some(namespace) = owner.and_then(|it| it.namespace.as_deref()) else { return Vec::new() };
    let stacks = cache.entries(STACKS, Some(namespace));

    let mut found = Vec::new();
    for (key, entry) in stacks.chain(cache.entries(STACK_DEPLOYMENTS, Some(namespace))) {
        let mut records = recorded_volumes(&entry.meta().annotations).unwrap_or_default();
        records.retain(|record| {
            let own = record.find(namespace, cache);
            !record.is_released
                && (matches!(record.state, MountState::Mounted | MountState::ScaledDown)
                    || !key.is(STACKS))
                && own.is_some_and(|own| own.metadata.name == volume.metadata.name)
        });
        found.extend(records.into_iter().map(|record| (key.clone(), record)));
    }
    found
}

async fn mark(
    objects: &Objects,
    view: &View,
    key: &Key,
    record: &RecordedVolume,
) -> Result<(), Status> {
    let namespace = key.namespace.as_deref();
    loop {
        let object = objects.get(key.resource, namespace, &key.name).await?;
        let mut records = recorded_volumes(&object.meta.annotations).unwrap_or_default();
        let Some(stored) = records.iter_mut().find(|it| *it == record) else { return Ok(()) };
        stored.is_released = true;

        let patch = Patch::Merge(json!({"metadata": {
            "resourceVersion": object.meta.resource_version.to_string(),
            "annotations": {ANNOTATION_RECORDED_VOLUMES: json!(records).to_string()},
        }}));
        let options = WriteOptions::default();
        let written =
            objects.patch(key.resource, namespace, &key.name, &patch, WrittenPart::None, &options);
        match written.await {
            Err(status) if status.is_conflict() => {}
            written => return written.map(|object| view.apply_written(object)),
        }
    }
}
