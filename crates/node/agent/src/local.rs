//! Local pods: the runs of the containers of `docker run`. Like kubelet's static pods, they belong
//! to their node, which starts and stops them without a manager. In a cluster each has a mirror, a
//! pod object of the same name that only shows it. This module has their data, and is pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{docker_settings, is_docker_container, uses_host_network};
use pontoon_agent_state::{Assignments, ObjectKey, ObjectMap};
use pontoon_model::names::{ANNOTATION_ATTACHMENTS, ANNOTATION_ISOLATED, ANNOTATION_NETWORKS};

/// The uid and the resource version of the mirror that a local pod has followed last.
const ANNOTATION_MIRROR: &str = "pontoon.io/mirror";
/// What a local pod takes from its mirror: only managers give addresses in the cluster's networks.
const OF_CLUSTER: [&str; 3] = [ANNOTATION_NETWORKS, ANNOTATION_ATTACHMENTS, ANNOTATION_ISOLATED];

/// Whether a pod keeps running when its node leaves the cluster: it is local, and not in the pod
/// network.
pub(crate) fn outlives_cluster(pod: &Pod) -> bool {
    let has_own_network = docker_settings(pod).is_some_and(|settings| settings.no_network);
    is_docker_container(pod) && (has_own_network || uses_host_network(pod))
}

/// Takes a local pod out of the cluster's networks.
pub(crate) fn leave_cluster(pod: &mut Pod) {
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.retain(|name, _| !OF_CLUSTER.contains(&name.as_str()) && name != ANNOTATION_MIRROR);
}

pub(crate) fn key_of(pod: &Pod) -> ObjectKey {
    let meta = &pod.metadata;
    (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
}

/// The pods that the node runs: the assigned ones without the mirrors, and the local ones.
pub(crate) fn merge(assigned: &Arc<Assignments>, local: &ObjectMap<Pod>) -> Arc<Assignments> {
    let mirrors = assigned.pods.iter().filter(|(_, pod)| is_docker_container(pod));
    let mirrors: Vec<&ObjectKey> = mirrors.map(|(key, _)| key).collect();
    if mirrors.is_empty() && local.is_empty() {
        return assigned.clone();
    }
    let mut merged = Assignments::clone(assigned);
    for key in mirrors {
        merged.pods.remove(key);
    }
    merged.pods.extend(local.iter().map(|(key, pod)| (key.clone(), pod.clone())));
    Arc::new(merged)
}

/// Takes over what managers and their clients have done to a local pod's mirror: its networks, its
/// ephemeral containers and its deletion. An older version than the last one changes nothing.
pub fn follow_mirror(pod: &mut Pod, mirror: &Pod) {
    let meta = &mirror.metadata;
    let uid = meta.uid.as_deref().unwrap_or_default();
    let version: u64 = meta.resource_version.as_ref().and_then(|v| v.parse().ok()).unwrap_or(0);
    let before = pod.clone();
    let annotations = pod.metadata.annotations.get_or_insert_default();
    let last = annotations.get(ANNOTATION_MIRROR).and_then(|text| text.split_once('@'));
    if last.is_some_and(|(of, last)| of == uid && last.parse().is_ok_and(|v: u64| v >= version)) {
        return;
    }
    for name in OF_CLUSTER {
        match meta.annotations.as_ref().and_then(|all| all.get(name)) {
            Some(value) => annotations.insert(name.to_owned(), value.clone()),
            None => annotations.remove(name),
        };
    }
    let debuggers = mirror.spec.as_ref().and_then(|spec| spec.ephemeral_containers.clone());
    if let (Some(spec), Some(debuggers)) = (&mut pod.spec, debuggers) {
        spec.ephemeral_containers = Some(debuggers);
    }
    if meta.deletion_timestamp.is_some() && pod.metadata.deletion_timestamp.is_none() {
        pod.metadata.deletion_timestamp.clone_from(&meta.deletion_timestamp);
        pod.metadata.deletion_grace_period_seconds = meta.deletion_grace_period_seconds;
    }
    // Most versions differ only in their status.
    if *pod != before {
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_MIRROR.to_owned(), format!("{uid}@{version}"));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use pontoon_model::names::LABEL_DOCKER_CONTAINER;
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, uid: &str, is_container: bool, more: &Value) -> Arc<Pod> {
        let mut metadata = json!({"namespace": "default", "name": name, "uid": uid});
        if is_container {
            metadata["labels"] = json!({LABEL_DOCKER_CONTAINER: "true"});
        }
        metadata.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        Arc::new(serde_json::from_value(json!({"metadata": metadata})).unwrap())
    }

    #[test]
    fn local_pods_run_in_place_of_their_mirrors() {
        let none = json!({});
        let map = |pods: &[Arc<Pod>]| -> ObjectMap<Pod> {
            pods.iter().map(|pod| (key_of(pod), pod.clone())).collect()
        };
        let pods = map(&[
            pod("plain", "assigned", false, &none),
            pod("web", "mirror", true, &none),
            pod("ended", "orphan", true, &none),
            pod("db", "mirror without its label", false, &none),
        ]);
        let assigned = Arc::new(Assignments { pods, ..Assignments::default() });
        let local = map(&[pod("web", "local-1", true, &none), pod("db", "local-2", true, &none)]);
        let merged = merge(&assigned, &local);
        let uids = merged.pods.values().map(|pod| pod.metadata.uid.as_deref().unwrap());
        assert_eq!(uids.collect::<Vec<_>>(), ["local-2", "assigned", "local-1"]);
    }

    #[test]
    fn a_local_pod_follows_only_newer_versions_of_its_mirror() {
        let mirror = |uid: &str, version: &str, networks: &str| {
            let annotations = json!({ANNOTATION_NETWORKS: networks});
            pod("web", uid, true, &json!({"resourceVersion": version, "annotations": annotations}))
        };
        let mut local = Pod::clone(&pod("web", "local", true, &json!({"annotations": {}})));
        for (mirror, expected) in [
            (mirror("m-1", "10", "a"), "a"),
            (mirror("m-1", "9", "old"), "a"),
            (mirror("m-1", "11", "b"), "b"),
            (mirror("of another cluster", "2", "c"), "c"),
        ] {
            follow_mirror(&mut local, &mirror);
            assert_eq!(local.metadata.annotations.as_ref().unwrap()[ANNOTATION_NETWORKS], expected);
        }
        leave_cluster(&mut local);
        assert_eq!(local.metadata.annotations, Some(BTreeMap::new()));
        let deletion =
            json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 3});
        follow_mirror(&mut local, &pod("web", "m-1", true, &deletion));
        assert_eq!(local.metadata.deletion_grace_period_seconds, Some(3));
    }
}
