//! Admission of claims and pods with volumes, as Kubernetes' DefaultStorageClass and
//! PersistentVolumeClaimResize admission controllers.

use pontoon_model::names::{
    ANNOTATION_STORAGE_CLASS, FINALIZER_ATTRIBUTES_PROTECTION, STORAGE_CLASS_K3S,
    STORAGE_CLASS_LOCAL,
};
use pontoon_model::resource::{Resource, STORAGE_CLASSES};
use pontoon_model::status::Status;
use pontoon_model::volumes;
use pontoon_store::Read;
use serde_json::Value;

use crate::error::object_error;
use crate::options::ListOptions;
use crate::storage::Storage;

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

/// The class that a claim names, perhaps the empty one.
fn class_of(claim: &Value) -> Option<&str> {
    let annotation = claim["metadata"]["annotations"][ANNOTATION_STORAGE_CLASS].as_str();
    annotation.or_else(|| claim["spec"]["storageClassName"].as_str())
}
