//! The images that a namespace has proven access to. Its pods can use them without the registry.
//!
//! The leader keeps one list per namespace, in a ConfigMap in `kube-system`. A node gets the list
//! together with the namespace's pods.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use pontoon_model::names::NAMESPACE_SYSTEM;

use crate::Assignments;

/// The key of the list. It has one image per line, oldest first.
pub const KEY: &str = "images";
/// Set on `kube-system` once the lists have all workloads. Until then, nodes refuse no image.
pub const ANNOTATION_LISTED: &str = "pontoon.io/image-access-listed";

/// The name of a namespace's ConfigMap.
#[must_use]
pub fn config_map_name(namespace: &str) -> String {
    format!("pontoon-image-access.{namespace}")
}

#[must_use]
pub fn entries(list: &ConfigMap) -> Vec<String> {
    let text = list.data.as_ref().and_then(|data| data.get(KEY));
    text.into_iter().flat_map(|text| text.lines()).map(str::to_owned).collect()
}

/// Whether nodes check access to private images. `system` is the namespace `kube-system`.
#[must_use]
pub fn is_enforced(system: &Namespace) -> bool {
    system.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(ANNOTATION_LISTED))
}

/// A namespace's list, or `None` if access isn't checked yet.
#[must_use]
pub fn proven_images(assignments: &Assignments, namespace: &str) -> Option<Vec<String>> {
    assignments.system.as_deref().is_some_and(is_enforced).then(|| {
        let key = (NAMESPACE_SYSTEM.to_owned(), config_map_name(namespace));
        assignments.config_maps.get(&key).map(|list| entries(list)).unwrap_or_default()
    })
}
