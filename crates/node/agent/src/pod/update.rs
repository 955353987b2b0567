//! Updates for a pod worker: the newest pod from the assignments, and whether to stop it.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::grace_period;
use pontoon_model::pod_references::{self, PodReference};
use pontoon_model::resource::{CONFIG_MAPS, SECRETS};
use pontoon_model::volumes::volume_name;

use super::state::StopRequest;

/// The desired state of a pod, which the agent sends to the pod's worker.
#[derive(Clone, Debug)]
pub(crate) struct PodUpdate {
    pub pod: Arc<Pod>,
    /// Set if the pod must be stopped.
    pub stop: Option<StopRequest>,
    /// The versions of the ConfigMaps and Secrets that the pod uses, and the volumes of its claims,
    /// for comparison only.
    pub object_versions: Vec<String>,
}

impl PodUpdate {
    /// The update for an assigned pod.
    pub(crate) fn assigned(pod: &Arc<Pod>, assignments: &Assignments) -> Self {
        let deleted = pod.metadata.deletion_timestamp.is_some();
        let stop = deleted.then(|| StopRequest { grace: grace_period(pod), delete: true });
        Self { pod: pod.clone(), stop, object_versions: object_versions(pod, assignments) }
    }

    /// Stops and removes a pod whose assignment has been withdrawn.
    pub(crate) fn unassigned(pod: &Arc<Pod>) -> Self {
        let stop = Some(StopRequest { grace: grace_period(pod), delete: true });
        Self { pod: pod.clone(), stop, object_versions: Vec::new() }
    }

    /// Whether the newer update has any change.
    pub(crate) fn is_changed_by(&self, newer: &Self) -> bool {
        !Arc::ptr_eq(&self.pod, &newer.pod)
            || self.stop != newer.stop
            || self.object_versions != newer.object_versions
    }
}

/// The versions of the ConfigMaps and Secrets that the pod uses, as texts such as
/// `configmaps/NAME=UID@RESOURCE_VERSION`, and the volumes of its claims:
/// `persistentvolumeclaims/NAME=UID@VOLUME`. For a missing object, nothing follows the `=`.
fn object_versions(pod: &Pod, assignments: &Assignments) -> Vec<String> {
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let version = |meta: &ObjectMeta, version: Option<&str>| {
        format!("{}@{}", meta.uid.as_deref().unwrap_or_default(), version.unwrap_or_default())
    };
    let of_object = |meta: &ObjectMeta| version(meta, meta.resource_version.as_deref());
    let describe = |reference: PodReference| {
        let (resource, key) = (reference.resource, (namespace.clone(), reference.name));
        let found = if resource == CONFIG_MAPS {
            assignments.config_maps.get(&key).map(|map| of_object(&map.metadata))
        } else if resource == SECRETS {
            assignments.secrets.get(&key).map(|secret| of_object(&secret.metadata))
        } else {
            let claim = assignments.claims.get(&key);
            claim.map(|claim| version(&claim.metadata, volume_name(claim)))
        };
        format!("{}/{}={}", resource.plural, key.1, found.unwrap_or_default())
    };
    pod_references::of_pod(pod).into_iter().map(describe).collect()
}
