//! Executes the less common actions of plans: patches of several objects, checks, deletions of pods
//! whose node is fenced, and the loading of time zones.

use jiff::Timestamp;
use pontoon_apiserver::{
    DeleteOptions, ListOptions, ObjectRef, Propagation, WriteOptions, load_time_zone,
};
use pontoon_cache::{Key, TimeZoneRules};
use pontoon_controllers::{Absent, ObjectPatch, PatchedPart};
use pontoon_model::resource::NAMESPACES;
use pontoon_model::status::Status;
use serde_json::Value;

use super::context::Leader;

/// The part of an object that a patch changes.
pub(super) fn part(sub: PatchedPart) -> pontoon_apiserver::WrittenPart {
    match sub {
        PatchedPart::Whole => pontoon_apiserver::WrittenPart::None,
        PatchedPart::Status => pontoon_apiserver::WrittenPart::Status,
        PatchedPart::StatusAndMetadata => pontoon_apiserver::WrittenPart::StatusAndMetadata,
        PatchedPart::Finalize => pontoon_apiserver::WrittenPart::Finalize,
    }
}

pub(super) async fn patch_together(
    leader: &Leader,
    patches: &[ObjectPatch],
    options: &WriteOptions,
) -> Result<(), Status> {
    let patches = patches
        .iter()
        .map(|ObjectPatch { key, sub, patch }| (object_ref(key), part(*sub), patch.clone()));
    let patches: Vec<_> = patches.collect();
    for patched in leader.objects.patch_together(&patches, options).await? {
        leader.view.apply_written(patched);
    }
    Ok(())
}

fn object_ref(key: &Key) -> ObjectRef<'_> {
    ObjectRef { resource: key.resource, namespace: key.namespace.as_deref(), name: &key.name }
}

/// Deletes all objects in a namespace that is being deleted.
pub(super) async fn delete_all(leader: &Leader, namespace: &str) -> Result<(), Status> {
    let all = ListOptions::default();
    let propagation = Some(Propagation::Background);
    let options = DeleteOptions { propagation, ..DeleteOptions::default() };
    for resource in leader.objects.resources_in(namespace).await? {
        let found =
            leader.objects.delete_collection(resource, Some(namespace), &all, &options).await?;
        // The watch cache has no events.
        if !found.items.is_empty() && !resource.expires {
            let reason = "it still had objects that were missing in this manager's watch cache";
            return Err(Status::conflict(NAMESPACES, namespace, reason));
        }
    }
    leader.objects.aggregated().delete_in(namespace).await
}

/// Fails if a custom kind has objects.
pub(super) async fn check_no_objects(
    leader: &Leader,
    group: &str,
    plural: &str,
) -> Result<(), Status> {
    let Some(resource) = leader.objects.kinds().newest_registry().await?.custom(group, plural)
    else {
        return Ok(());
    };
    let one = ListOptions { limit: 1, ..ListOptions::default() };
    let (list, _damaged) = leader.objects.list_intact(resource, None, &one).await?;
    let why = "it exists, but was missing in this manager's watch cache";
    list.items
        .first()
        .map_or(Ok(()), |found| Err(Status::conflict(resource, &found.meta.name, why)))
}

/// Force-deletes a pod, unless its node has changed since this resourceVersion.
pub(super) async fn delete_fenced(
    leader: &Leader,
    pod: &Key,
    uid: &str,
    node: &Key,
    node_version: u64,
) -> Result<(), Status> {
    let (uid, grace_seconds) = (Some(uid.to_owned()), Some(0));
    let options = DeleteOptions { uid, grace_seconds, ..DeleteOptions::default() };
    let (pod, node) = (object_ref(pod), object_ref(node));
    match leader.objects.delete_if_unchanged(pod, &options, node, node_version).await {
        Ok(deleted) => leader.view.apply_written(deleted),
        Err(status) if status.is_not_found() => {}
        Err(status) => return Err(status),
    }
    Ok(())
}

/// Whether an object exists in the store. One with the same name but another uid does not count.
pub(super) async fn exists(leader: &Leader, absent: &Absent) -> Result<bool, Status> {
    let (namespace, name) = (absent.key.namespace.as_deref(), absent.key.name.as_str());
    match leader.objects.get(absent.key.resource, namespace, name).await {
        Ok(found) => Ok(absent.uid.as_ref().is_none_or(|uid| *uid == found.meta.uid)),
        Err(status) if status.is_not_found() => Ok(false),
        Err(status) => Err(status),
    }
}

pub(super) async fn check_absent(leader: &Leader, absent: &Absent) -> Result<(), Status> {
    if exists(leader, absent).await? {
        let why = "it exists, but was missing in this manager's watch cache";
        return Err(Status::conflict(absent.key.resource, &absent.key.name, why));
    }
    Ok(())
}

pub(super) async fn check_unchanged(
    leader: &Leader,
    key: &Key,
    resource_version: u64,
) -> Result<(), Status> {
    let namespace = key.namespace.as_deref();
    let current = leader.objects.get(key.resource, namespace, &key.name).await?;
    if current.meta.resource_version == resource_version {
        Ok(())
    } else {
        Err(Status::stale(key.resource, &key.name))
    }
}

/// Loads the rules of a time zone into the watch cache. If that fails, the last ones stay valid: a
/// schedule must not stop because someone removes the files.
pub(super) async fn load_rules(leader: &Leader, zone_name: &str) -> Result<(), Status> {
    let loaded = load_time_zone(zone_name).await;
    let last_rules = leader.view.read().time_zones.get(zone_name).map(|rules| rules.zone.clone());
    let zone = loaded.or_else(|why| last_rules.ok_or(why)).map_err(Status::service_unavailable)?;
    let rules = TimeZoneRules { zone, loaded: Timestamp::now() };
    leader.view.change(|cache| {
        cache.time_zones.insert(zone_name.to_owned(), rules);
        None
    });
    Ok(())
}

/// Patches a PersistentVolume that still has the patch's resourceVersion, without validation.
pub(super) async fn relocate(leader: &Leader, key: &Key, patch: &Value) -> Result<(), Status> {
    let change = |volume: &mut Value| {
        if volume["metadata"]["resourceVersion"] != patch["metadata"]["resourceVersion"] {
            return Err(Status::stale(key.resource, &key.name));
        }
        pontoon_model::patch::merge(volume, patch).map_err(|it| Status::internal(it.to_string()))
    };
    leader.view.apply_written(leader.objects.relocate_volume(&key.name, change).await?);
    Ok(())
}
