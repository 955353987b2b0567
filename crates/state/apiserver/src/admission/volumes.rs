//! Admission of claims and pods with volumes, as Kubernetes' DefaultStorageClass and
//! PersistentVolumeClaimResize admission controllers.

use pontoon_model::names::{
    ANNOTATION_STORAGE_CLASS, FINALIZER_ATTRIBUTES_PROTECTION, STORAGE_CLASS_K3S,
    STORAGE_CLASS_LOCAL,
};
use pontoon_model::resource::{
    Admission, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, Resource, STORAGE_CLASSES,
};
use pontoon_model::status::Status;
use pontoon_model::volumes;
use pontoon_store::Read;
use serde_json::Value;

use crate::error::object_error;
use crate::options::ListOptions;
use crate::storage::Storage;

/// The first protocol version in which managers and nodes serve PersistentVolumes, NFS volumes,
/// mount propagation, StatefulSets and Jobs.
pub const VOLUMES_PROTOCOL: u32 = 5;

/// The first protocol version with backups off the cluster, claims for Docker's volumes, CSI
/// drivers and device plugins.
pub const STORAGE_PROTOCOL: u32 = 8;

/// Rejects what managers of the previous version could not handle.
pub(crate) fn check_volumes_protocol(
    storage: &Storage,
    resource: &'static Resource,
    name: &str,
    object: &Value,
) -> Result<(), Status> {
    if storage.protocol() >= VOLUMES_PROTOCOL {
        return Ok(());
    }
    let is_new = resource.admits(Admission::Volumes)
        || (resource.admits(Admission::PodVolumes) && has_volumes(object));
    if !is_new {
        return Ok(());
    }
    let why = "PersistentVolumes, NFS volumes, mount propagation, StatefulSets and Jobs are \
               served once all managers have run a version that supports them for an hour";
    Err(Status::forbidden(resource, name, why))
}

/// Rejects what only CSI drivers serve while a manager of an earlier version may lead. It would give
/// such a claim an empty directory.
pub(crate) fn check_csi_protocol(
    storage: &Storage,
    resource: &'static Resource,
    name: &str,
    object: &Value,
) -> Result<(), Status> {
    if storage.protocol() >= STORAGE_PROTOCOL || !needs_driver(resource, &object["spec"]) {
        return Ok(());
    }
    let why = "block volumes, data sources and VolumeAttributesClasses are served once all \
               managers have run a version that supports them for an hour";
    Err(Status::forbidden(resource, name, why))
}

fn needs_driver(resource: &Resource, spec: &Value) -> bool {
    let is_new = |spec: &Value| {
        spec["volumeMode"] == "Block"
            || spec["volumeAttributesClassName"].as_str().is_some_and(|name| !name.is_empty())
            || ["dataSource", "dataSourceRef"].iter().any(|field| !spec[*field].is_null())
    };
    if resource != PODS {
        return [PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES].contains(&resource) && is_new(spec);
    }

    let items = |list: &str| spec[list].as_array().into_iter().flatten();
    let mut containers = items("containers").chain(items("initContainers"));
    items("volumes").any(|volume| is_new(&volume["ephemeral"]["volumeClaimTemplate"]["spec"]))
        || containers.any(|container| !container["volumeDevices"][0].is_null())
}

/// Gives a new VolumeAttributesClass its finalizer.
pub(crate) fn protect_attributes_class(class: &mut Value) {
    volumes::protect(class, FINALIZER_ATTRIBUTES_PROTECTION);
}

/// Gives a claim without a class the default one.
pub(crate) async fn set_default_class(storage: &Storage, object: &mut Value) -> Result<(), Status> {
    if class_of(object).is_none()
        && let Some(class) = default_class(storage).await?
        && let Some(Value::Object(spec)) = object.get_mut("spec")
    {
        spec.insert("storageClassName".to_owned(), Value::String(class));
    }
    Ok(())
}

/// The newest of the StorageClasses that are marked as default.
async fn default_class(storage: &Storage) -> Result<Option<String>, Status> {
    let classes = storage.list(STORAGE_CLASSES, None, &ListOptions::default()).await?;
    let classes = classes.items.iter().map(|class| &*class.meta);
    Ok(volumes::default_class(classes).map(str::to_owned))
}

/// Rejects another size of a claim whose class does not allow that.
pub(crate) async fn admit_expansion(
    storage: &Storage,
    resource: &'static Resource,
    name: &str,
    old: &Value,
    new: &Value,
) -> Result<(), Status> {
    if old.pointer("/spec/resources") == new.pointer("/spec/resources") {
        return Ok(());
    }
    let class = class_of(new).unwrap_or_default();
    let mut found = storage.load(STORAGE_CLASSES, None, class, Read::Linearizable).await;
    if class == STORAGE_CLASS_K3S && found.as_ref().is_err_and(Status::is_not_found) {
        found = storage.load(STORAGE_CLASSES, None, STORAGE_CLASS_LOCAL, Read::Linearizable).await;
    }
    let can_grow = match found {
        Ok(class) => {
            let class = class.value().map_err(|e| object_error(&e))?;
            class["allowVolumeExpansion"] == true
        }
        Err(status) if status.is_not_found() => false,
        Err(status) => return Err(status),
    };
    if can_grow {
        return Ok(());
    }
    let why = "only dynamically provisioned pvc can be resized and the storageclass that \
               provisions the pvc must support resize";
    Err(Status::forbidden(resource, name, why))
}

/// Whether a pod has volumes or mounts that need [`VOLUMES_PROTOCOL`].
fn has_volumes(pod: &Value) -> bool {
    const SOURCES: [&str; 3] = ["ephemeral", "nfs", "persistentVolumeClaim"];
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let is_new = |volume: &Value| SOURCES.iter().any(|source| !volume[*source].is_null());
    let propagates = |mount: &Value| {
        mount["mountPropagation"].as_str().is_some_and(|propagation| propagation != "None")
    };
    let spec = &pod["spec"];
    let mut containers = [&spec["containers"], &spec["initContainers"]].into_iter().flat_map(items);
    items(&spec["volumes"]).iter().any(is_new)
        || containers.any(|container| items(&container["volumeMounts"]).iter().any(propagates))
}

/// The class that a claim names, perhaps the empty one.
fn class_of(claim: &Value) -> Option<&str> {
    let annotation = claim["metadata"]["annotations"][ANNOTATION_STORAGE_CLASS].as_str();
    annotation.or_else(|| claim["spec"]["storageClassName"].as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_with_new_volumes_or_mounts_are_recognized() {
        let volume = |source: &str| json!({"spec": {"volumes": [{"name": "v", source: {}}]}});
        assert!(has_volumes(&volume("persistentVolumeClaim")));
        assert!(has_volumes(&volume("nfs")));
        assert!(!has_volumes(&volume("emptyDir")));
        let mount = |mode: &str| json!({"spec": {"initContainers": [{"volumeMounts": [{"mountPropagation": mode}]}]}});
        assert!(has_volumes(&mount("HostToContainer")));
        assert!(!has_volumes(&mount("None")));
        assert!(!has_volumes(&json!({"spec": []})));
    }
}
