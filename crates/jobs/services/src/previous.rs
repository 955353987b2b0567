//! The state of a service before its last update. It is stored in a ControllerRevision that is
//! owned by the workload, for rollbacks by users and by the controllers.

use k8s_openapi::api::apps::v1::ControllerRevision;
use pontoon_apiserver::WriteOptions;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::names::Labels;
use pontoon_model::docker::{OWN_ANNOTATIONS, ObjectContent, PreviousService, previous_revision};
use pontoon_model::resource::CONTROLLER_REVISIONS;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::ClusterAccess;
use crate::deletion::delete;
use crate::version;

/// Finds the previous state; `None` if the service was never updated.
pub fn find(workload: &CachedObject, cache: &Cache) -> Option<PreviousService> {
    let meta = workload.meta();
    let name = previous_revision(&meta.name);
    let revision = cache.get::<ControllerRevision>(meta.namespace.as_deref(), &name)?;
    let owners = revision.metadata.owner_references.as_deref().unwrap_or_default();
    // Not that of an earlier service with the same name.
    if !owners.iter().any(|owner| owner.uid == meta.uid) {
        return None;
    }
    PreviousService::deserialize(&revision.data.0).ok()
}

/// Replaces the previous state.
pub(crate) async fn write(
    access: &ClusterAccess,
    workload: &CachedObject,
    previous: &PreviousService,
) -> DockerResult<()> {
    let (resource, meta) = (workload.object.resource, workload.meta());
    let (name, namespace) = (previous_revision(&meta.name), meta.namespace.as_deref());
    let key = Key::new(CONTROLLER_REVISIONS, namespace, &name);
    let present = access.view.read().entry(&key).cloned();
    // The data of a revision cannot change.
    if let Some(present) = present {
        delete(access, &present).await?;
    }
    // Not a controller reference, or the controller would count it among its own revisions.
    let owner = json!({
        "apiVersion": resource.api_version(), "kind": resource.kind,
        "name": meta.name, "uid": meta.uid,
    });
    let revision = json!({
        "metadata": {"name": name, "ownerReferences": [owner]},
        "revision": 0,
        "data": previous,
    });
    let options = WriteOptions::default();
    let written = access.objects.create(CONTROLLER_REVISIONS, namespace, revision, &options).await;
    let written = written.map_err(|status| {
        // Another client updates the service at the same time.
        if status.is_already_exists() { version::out_of_sequence() } else { status.into() }
    })?;
    access.view.apply_written(written);
    Ok(())
}

/// The fields of an object that users write.
pub(crate) fn content(object: &Value) -> ObjectContent {
    let texts = |field: &str| -> Labels {
        let members = object["metadata"][field].as_object().into_iter().flatten();
        members
            .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
            .collect()
    };
    let mut annotations = texts("annotations");
    annotations.retain(|name, _| !is_kept(name));
    ObjectContent { labels: texts("labels"), annotations, spec: object["spec"].clone() }
}

/// Restores the previous content of an object. Keeps what the cluster itself writes.
pub(crate) fn restore(object: &mut Value, content: ObjectContent) {
    let ObjectContent { labels, annotations, mut spec } = content;
    let present = object["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    let kept = present.into_iter().filter(|(name, _)| is_kept(name));
    let restored = annotations.into_iter().map(|(name, text)| (name, Value::String(text)));
    let annotations: Map<String, Value> = kept.chain(restored).collect();
    object["metadata"]["annotations"] = Value::Object(annotations);
    object["metadata"]["labels"] = json!(labels);
    // The address of a Service cannot change.
    for field in ["clusterIP", "clusterIPs"] {
        if let Some(address) = object["spec"].get(field) {
            spec[field] = address.clone();
        }
    }
    object["spec"] = spec;
}

/// Whether the cluster itself writes the annotation.
pub(crate) fn is_kept(annotation: &str) -> bool {
    OWN_ANNOTATIONS.contains(&annotation)
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_REVISION, ANNOTATION_UPDATE};

    use super::*;

    #[test]
    fn a_restored_object_has_its_content_and_what_the_cluster_has_written() {
        let object = |replicas: i32, revision: &str, update: &str| {
            json!({
                "metadata": {
                    "name": "web", "labels": {"a": update},
                    "annotations": {ANNOTATION_REVISION: revision, ANNOTATION_UPDATE: update},
                },
                "spec": {"replicas": replicas},
            })
        };
        let before = content(&object(2, "1", "{}"));
        assert_eq!(before.annotations.len(), 1);
        let mut now = object(5, "2", "new");
        restore(&mut now, before);
        assert_eq!(now, object(2, "2", "{}"));
    }
}
