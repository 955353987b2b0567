//! The volume with which a pod gets a token of its service account. Kubernetes' ServiceAccount
//! admission controller adds the same one.

use serde_json::{Value, json};

/// The beginning of the volume's name.
pub const VOLUME_PREFIX: &str = "kube-api-access-";
/// Where clients look for the token.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The `expirationSeconds` of the token, as in Kubernetes: an hour, and 7 s that distinguish
/// such tokens from those that a user asked for.
pub const SECONDS: i64 = 3607;

/// Whether the pod is to get a token. Its own setting counts before that of its service account.
#[must_use]
pub fn is_wanted(pod: &Value, of_account: Option<bool>) -> bool {
    let of_pod = pod["spec"]["automountServiceAccountToken"].as_bool();
    of_pod.or(of_account).unwrap_or(true)
}

/// Adds the volume, unless the pod has one, and mounts it in all containers that have nothing else
/// there. `new_name` begins with [`VOLUME_PREFIX`].
pub fn mount(pod: &mut Value, new_name: &str) {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let volumes = spec.get("volumes").and_then(Value::as_array).into_iter().flatten();
    let mut names = volumes.filter_map(|volume| volume.get("name")?.as_str());
    let existing = names.find(|name| name.starts_with(VOLUME_PREFIX)).map(str::to_owned);
    let name = existing.as_deref().unwrap_or(new_name);
    let mut is_mounted = false;
    for list in ["initContainers", "containers"] {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            is_mounted |= mount_in(container, name);
        }
    }
    if is_mounted && existing.is_none() {
        let volumes = spec.entry("volumes").or_insert(Value::Null);
        push(volumes, volume(new_name));
    }
}

/// Mounts the volume in a container. Returns false if something else is mounted there.
fn mount_in(container: &mut Value, volume: &str) -> bool {
    let Some(container) = container.as_object_mut() else { return false };
    let mounts = container.entry("volumeMounts").or_insert(Value::Null);
    let mut existing = mounts.as_array().into_iter().flatten();
    if existing.any(|mount| mount["mountPath"] == MOUNT_PATH) {
        return false;
    }
    push(mounts, json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH}));
    true
}

/// Appends to a list, which may be null. A value of another type is left to validation.
fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        Value::Null => *list = Value::Array(vec![item]),
        _ => {}
    }
}

/// The volume with all defaults.
fn volume(name: &str) -> Value {
    let namespace = json!({"apiVersion": "v1", "fieldPath": "metadata.namespace"});
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": SECONDS, "path": "token"}},
                {"configMap": {
                    "name": crate::names::CONFIG_MAP_ROOT_CA,
                    "items": [{"key": "ca.crt", "path": "ca.crt"}],
                }},
                {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": namespace}]}},
            ],
        },
    })
}

/// The tokens (`serviceAccountToken`) in all volumes of the pod.
pub fn in_volumes(pod: &Value) -> impl Iterator<Item = &Value> {
    let volumes = pod["spec"]["volumes"].as_array();
    volumes.into_iter().flatten().flat_map(in_volume)
}

fn in_volume(volume: &Value) -> impl Iterator<Item = &Value> {
    let sources = volume["projected"]["sources"].as_array();
    sources.into_iter().flatten().filter_map(|source| source.get("serviceAccountToken"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pods_setting_counts_before_that_of_its_account() {
        let pod = |setting: Value| json!({"spec": {"automountServiceAccountToken": setting}});
        for (of_pod, of_account, expected) in [
            (Value::Null, None, true),
            (Value::Null, Some(false), false),
            (json!(true), Some(false), true),
            (json!(false), Some(true), false),
            (json!(false), None, false),
        ] {
            assert_eq!(is_wanted(&pod(of_pod), of_account), expected);
        }
    }

    #[test]
    fn containers_get_the_volume_unless_they_mount_something_there() {
        let own_mount = json!([{"name": "own", "mountPath": MOUNT_PATH}]);
        let original = json!({"spec": {
            "initContainers": [{"name": "a", "volumeMounts": null}],
            "containers": [{"name": "b"}, {"name": "c", "volumeMounts": own_mount}],
            "volumes": [{"name": "own", "emptyDir": {}}],
        }});
        let mut pod = original.clone();
        mount(&mut pod, "kube-api-access-x1");
        let mounted =
            json!([{"name": "kube-api-access-x1", "readOnly": true, "mountPath": MOUNT_PATH}]);
        let spec = &pod["spec"];
        assert_eq!(spec["initContainers"][0]["volumeMounts"], mounted);
        assert_eq!(spec["containers"][0]["volumeMounts"], mounted);
        assert_eq!(spec["containers"][1]["volumeMounts"], own_mount);
        let names: Vec<_> =
            spec["volumes"].as_array().unwrap().iter().map(|v| &v["name"]).collect();
        assert_eq!(names, ["own", "kube-api-access-x1"]);
        let seconds = in_volumes(&pod).map(|token| token["expirationSeconds"].as_i64());
        assert_eq!(seconds.collect::<Vec<_>>(), [Some(3607)]);
        assert_eq!(in_volumes(&original).count(), 0);

        // A copy of the pod keeps its volume, as when a user creates a pod from the YAML of another
        // one.
        let before = pod.clone();
        mount(&mut pod, "kube-api-access-x2");
        assert_eq!(pod, before);
    }

    #[test]
    fn a_pod_whose_containers_all_mount_their_own_gets_no_volume() {
        let own_mount = json!([{"name": "own", "mountPath": MOUNT_PATH}]);
        let mut pod = json!({"spec": {"containers": [{"name": "a", "volumeMounts": own_mount}]}});
        let before = pod.clone();
        mount(&mut pod, "kube-api-access-x1");
        assert_eq!(pod, before);
    }
}
