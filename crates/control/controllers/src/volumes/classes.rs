//! Looks up StorageClasses. `local-path`, the class of k3s, is an alias of `local`. It isn't an
//! object, so that users can still create a class with that name and any provisioner.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_cache::Cache;
use pontoon_model::names::{PROVISIONER_LOCAL, STORAGE_CLASS_K3S, STORAGE_CLASS_LOCAL};
use pontoon_model::volumes::class_of_claim;

use super::choice;

/// The class with this name, or else the class that the name is an alias of.
#[must_use]
pub fn storage_class<'c>(cache: &'c Cache, name: &str) -> Option<&'c Arc<StorageClass>> {
    let class = cache.get::<StorageClass>(None, name);
    if class.is_some() || name != STORAGE_CLASS_K3S {
        return class;
    }
    let local = cache.get::<StorageClass>(None, STORAGE_CLASS_LOCAL);
    local.filter(|local| local.provisioner == PROVISIONER_LOCAL)
}

/// The class that decides how a claim gets its volume. A matching PersistentVolume takes precedence
/// over the alias: the claim binds to it at once, instead of getting an empty volume on another
/// node.
pub(super) fn of_unbound<'c>(
    cache: &'c Cache,
    claim: &PersistentVolumeClaim,
) -> Option<&'c Arc<StorageClass>> {
    let name = class_of_claim(claim).unwrap_or_default();
    let class = storage_class(cache, name)?;
    let is_alias = class.metadata.name.as_deref() != Some(name);
    (!is_alias || choice::candidates(cache, claim).is_empty()).then_some(class)
}
