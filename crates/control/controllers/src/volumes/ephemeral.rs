//! Creates the claims of `ephemeral` volumes. Their pods own them.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimTemplate, Pod};
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::pod_state::PodExt;
use pontoon_model::{resource, volumes};
use serde_json::json;

use crate::edit;
use crate::plan::{Plan, PlanAction};

/// The pod, or the owner of a deleted claim.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::PODS) {
        let pod = change.new.as_ref().and_then(|entry| entry.get::<Pod>());
        let has_any = pod.is_some_and(|pod| ephemeral_volumes(pod).next().is_some());
        return has_any.then(|| change.key.clone()).into_iter().collect();
    }
    let deleted = change.old.as_ref().filter(|_| change.new.is_none());
    let owner = deleted.and_then(|claim| cache.by_uid(claim.controller()?));
    owner.map(|(key, _)| key.clone()).filter(|key| key.is(resource::PODS)).into_iter().collect()
}

/// Creates the missing claims of the pod.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let pod = cache.get::<Pod>(key.namespace.as_deref(), &key.name);
    let Some(pod) = pod.filter(|pod| pod.is_active()) else { return plan };
    plan.subject = Some(Box::new(edit::object_reference(cache, key)));
    for (name, template) in ephemeral_volumes(pod) {
        if cache.get::<PersistentVolumeClaim>(key.namespace.as_deref(), &name).is_some() {
            continue;
        }
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let metadata = template.metadata.as_ref();
        let body = json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {
                "name": name,
                "namespace": key.namespace,
                "labels": metadata.and_then(|metadata| metadata.labels.as_ref()),
                "annotations": metadata.and_then(|metadata| metadata.annotations.as_ref()),
                "ownerReferences": [edit::controller_reference(key, uid)],
            },
            "spec": template.spec,
        });
        let (resource, namespace) = (resource::PERSISTENT_VOLUME_CLAIMS, key.namespace.clone());
        plan.push(PlanAction::Create { resource, namespace, body });
    }
    plan
}

/// The claims of a pod's ephemeral volumes, with their names.
fn ephemeral_volumes(pod: &Pod) -> impl Iterator<Item = (String, &PersistentVolumeClaimTemplate)> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let all = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    all.filter_map(move |volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        Some((volumes::claim_name(name, volume)?, template))
    })
}
