//! Refuses pods of `docker run` that refer to objects of the cluster, such as Secrets, or that have
//! labels or annotations which are not listed here.

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume};
use pontoon_engine::containers::MIRROR_ANNOTATIONS;
use pontoon_model::names::LABEL_DOCKER_CONTAINER;

/// Why a node may not create this pod for a container; `None` if it may.
pub(super) fn refusal(pod: &Pod) -> Option<String> {
    let meta = &pod.metadata;
    let spec = pod.spec.clone().unwrap_or_default();
    let labels = meta.labels.iter().flatten().map(|(label, _)| label.as_str());
    // Services select pods by their labels, and would send their traffic to this one.
    let other_label = labels.into_iter().find(|label| *label != LABEL_DOCKER_CONTAINER);
    if let Some(label) = other_label {
        return Some(format!("a container cannot have the Kubernetes label {label}"));
    }
    let annotations = meta.annotations.iter().flatten().map(|(name, _)| name.as_str());
    if let Some(refusal) = refused_annotation(annotations) {
        return Some(refusal);
    }
    let has_owner = meta.owner_references.is_some() || meta.finalizers.is_some();
    let refused = refused_field(&spec).or(has_owner.then_some("metadata"));
    refused.map(|field| format!("a container cannot have the field {field} of its pod"))
}

/// Why one of these annotations is refused, if one is.
pub(super) fn refused_annotation<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let refused = names.into_iter().find(|name| !MIRROR_ANNOTATIONS.contains(name))?;
    Some(format!("a container cannot have the Kubernetes annotation {refused}"))
}

/// The first field that these pods must not have, if there is one. Most refer to objects of the
/// cluster.
fn refused_field(spec: &PodSpec) -> Option<&'static str> {
    let PodSpec { containers, volumes, .. } = spec;
    let has_other_volumes = volumes.iter().flatten().any(|volume| !is_local(volume));
    let reads_objects = containers.iter().any(reads_objects);
    let refused = [
        ("containers", containers.len() != 1),
        ("initContainers", spec.init_containers.is_some()),
        ("ephemeralContainers", spec.ephemeral_containers.is_some()),
        ("serviceAccountName", spec.service_account_name.is_some()),
        ("serviceAccount", spec.service_account.is_some()),
        ("imagePullSecrets", spec.image_pull_secrets.is_some()),
        ("priorityClassName", spec.priority_class_name.is_some() || spec.priority.is_some()),
        ("resourceClaims", spec.resource_claims.is_some()),
        ("runtimeClassName", spec.runtime_class_name.is_some()),
        ("volumes", has_other_volumes),
        ("env", reads_objects),
    ];
    refused.into_iter().find(|(_, is_set)| *is_set).map(|(field, _)| field)
}

/// Whether the volume is a directory of the node, and nothing else.
fn is_local(volume: &Volume) -> bool {
    let Volume { name, empty_dir, host_path, .. } = volume;
    let local = Volume {
        name: name.clone(),
        empty_dir: empty_dir.clone(),
        host_path: host_path.clone(),
        ..Volume::default()
    };
    *volume == local
}

/// Whether the container's variables come from Secrets or ConfigMaps.
fn reads_objects(container: &Container) -> bool {
    let variables = container.env.iter().flatten();
    let mut sources = variables.filter_map(|variable| variable.value_from.as_ref());
    container.env_from.is_some()
        || sources.any(|source| {
            source.secret_key_ref.is_some()
                || source.config_map_key_ref.is_some()
                || (source.field_ref.is_none() && source.resource_field_ref.is_none())
        })
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_NETWORKS};
    use serde_json::{Value, json};

    use super::*;

    fn refusal_of(metadata: &Value, change: &Value) -> Option<String> {
        let mut spec = json!({
            "containers": [{"name": "main", "image": "a:1", "securityContext": {"privileged": true}}],
            "volumes": [{"name": "data", "hostPath": {"path": "/"}}, {"name": "b", "emptyDir": {}}],
            "restartPolicy": "Always",
        });
        for (field, value) in change.as_object().unwrap() {
            spec[field] = value.clone();
        }
        let pod = json!({"metadata": metadata, "spec": spec});
        refusal(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn a_container_gets_everything_of_its_node() {
        let metadata = json!({
            "name": "a",
            "labels": {LABEL_DOCKER_CONTAINER: "true"},
            "annotations": {ANNOTATION_CONTAINER: "{}", ANNOTATION_NETWORKS: "[]"},
        });
        assert_eq!(refusal_of(&metadata, &json!({})), None);
    }

    #[test]
    fn a_container_gets_nothing_of_the_cluster() {
        let key = json!({"name": "a", "key": "b"});
        let container = |field: &str, value: Value| json!({"containers": [{"name": "main", "image": "a:1", field: value}]});
        let from =
            |source: &str| container("env", json!([{"name": "A", "valueFrom": {source: key}}]));
        for (change, field) in [
            (json!({"volumes": [{"name": "a", "secret": {"secretName": "s"}}]}), "volumes"),
            (json!({"volumes": [{"name": "a", "projected": {"sources": []}}]}), "volumes"),
            (json!({"serviceAccountName": "default"}), "serviceAccountName"),
            (json!({"imagePullSecrets": [{"name": "s"}]}), "imagePullSecrets"),
            (json!({"priorityClassName": "system-node-critical"}), "priorityClassName"),
            (from("secretKeyRef"), "env"),
            (from("configMapKeyRef"), "env"),
            (container("envFrom", json!([{"secretRef": {"name": "s"}}])), "env"),
        ] {
            let refusal = refusal_of(&json!({}), &change).unwrap();
            assert!(refusal.contains(field), "{change}: {refusal}");
        }
        for metadata in [
            json!({"labels": {"app": "web"}}),
            json!({"annotations": {"example.com/a": "b"}}),
            json!({"finalizers": ["a"]}),
        ] {
            assert!(refusal_of(&metadata, &json!({})).is_some(), "{metadata}");
        }
    }
}
