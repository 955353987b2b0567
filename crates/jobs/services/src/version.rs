//! Optimistic concurrency as in Swarm: a client names the revision that it has read.

use http::StatusCode;
use pontoon_apiserver::{ListOptions, Objects, VersionMatch};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::selector::FieldSelector;

/// Reads an object at a revision; `None` if it did not exist, or the revision was compacted.
pub async fn object_at(
    objects: &Objects,
    resource: &'static Resource,
    namespace: Option<&str>,
    name: &str,
    revision: u64,
) -> DockerResult<Option<Object>> {
    // This linearizable read also makes this manager's copy at least as new as the one from which
    // the client has read.
    let newest = match objects.get(resource, namespace, name).await {
        Ok(newest) => newest,
        Err(status) if status.is_not_found() => return Ok(None),
        Err(status) => return Err(status.into()),
    };
    // Later revisions do not exist yet, and 0 would mean any revision.
    if revision == 0 || revision > objects.store().revision() {
        return Ok(None);
    }
    // The store may have compacted the revision of an object that is rarely written.
    if newest.meta.resource_version <= revision {
        return Ok(Some(newest));
    }
    let options = ListOptions {
        fields: Some(FieldSelector::name(name)),
        resource_version: Some(revision),
        resource_version_match: Some(VersionMatch::Exact),
        ..ListOptions::default()
    };
    match objects.list(resource, namespace, &options).await {
        Ok(list) => Ok(list.items.into_iter().next()),
        Err(status) if status.code == StatusCode::GONE.as_u16() => Ok(None),
        Err(status) => Err(status.into()),
    }
}

/// The error for an update with an old version. Clients match its message.
pub fn out_of_sequence() -> DockerError {
    DockerError::internal("rpc error: code = Unknown desc = update out of sequence")
}
