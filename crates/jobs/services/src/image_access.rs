//! Reads and writes the lists of the images that namespaces have
//! [proven access](pontoon_agent_state::image_access) to.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use pontoon_agent_state::image_access::{self, ANNOTATION_LISTED, KEY, config_map_name};
use pontoon_apiserver::Objects;
use pontoon_cache::Cache;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::status::Status;

use crate::logins::namespace_owner;

/// Whether nodes check access to private images.
#[must_use]
pub fn is_enforced(cache: &Cache) -> bool {
    cache.get::<Namespace>(None, NAMESPACE_SYSTEM).is_some_and(|it| image_access::is_enforced(it))
}

/// A namespace's list, oldest first.
#[must_use]
pub fn proven_images(cache: &Cache, namespace: &str) -> Vec<String> {
    let list = cache.get::<ConfigMap>(Some(NAMESPACE_SYSTEM), &config_map_name(namespace));
    list.map(|list| image_access::entries(list)).unwrap_or_default()
}

/// Edits a namespace's list. Does nothing if the namespace is gone.
///
/// # Errors
/// When the write fails, or conflicts with another one.
pub async fn change(
    objects: &Objects,
    namespace: &str,
    edit: impl FnOnce(&mut Vec<String>),
) -> Result<(), Status> {
    let owner = match objects.get_as::<Namespace>(None, namespace).await {
        Err(status) if status.is_not_found() => return Ok(()),
        found => Some(vec![namespace_owner(&found?)]),
    };
    let name = config_map_name(namespace);
    let mut list = match objects.get_as::<ConfigMap>(Some(NAMESPACE_SYSTEM), &name).await {
        Err(status) if status.is_not_found() => ConfigMap::default(),
        found => found?,
    };

    // A list with another owner is that of an earlier namespace of this name.
    let is_own = list.metadata.owner_references == owner;
    let mut entries = if is_own { image_access::entries(&list) } else { Vec::new() };
    edit(&mut entries);
    list.data = Some([(KEY.to_owned(), entries.join("\n"))].into());
    list.metadata.name = Some(name);
    list.metadata.namespace = Some(NAMESPACE_SYSTEM.to_owned());
    list.metadata.owner_references = owner;
    match list.metadata.uid {
        Some(_) => objects.update_as(&list).await.map(drop),
        None => objects.create_as(&list).await.map(drop),
    }
}

/// Tells the nodes that the lists are complete.
///
/// # Errors
/// When the write fails, or conflicts with another one.
pub async fn enforce(objects: &Objects) -> Result<(), Status> {
    let mut system: Namespace = objects.get_as(None, NAMESPACE_SYSTEM).await?;
    let annotations = system.metadata.annotations.get_or_insert_default();
    annotations.insert(ANNOTATION_LISTED.to_owned(), "true".to_owned());
    objects.update_as(&system).await.map(drop)
}
