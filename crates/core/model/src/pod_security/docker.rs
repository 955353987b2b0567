//! What a pod gets by the annotation with Docker's settings, which Kubernetes' checks do not see.
//! A setting is forbidden unless it is listed here, so that a new one opens no way round a level.

use serde::Serialize;
use serde_json::{Map, Value};

use super::Violation;
use super::pod::{CheckedPod, quoted};
use crate::docker::{ComposeSettings, ContainerSettings, VolumeSettings};
use crate::names::{ANNOTATION_CONTAINER, NAMESPACE_DEFAULT};

/// The settings whose effects end at the container, whatever their values. A `user` by name cannot
/// be root under `restricted`: the node checks `runAsNonRoot` after it has looked the name up.
const HARMLESS: &[&str] = &[
    "autoRemove",
    "expectedPort",
    "fileOwners",
    "groups",
    "healthcheck",
    "hostname",
    "init",
    "labels",
    "logCompress",
    "logDetails",
    "logFiles",
    "logSize",
    "memoryAndSwap",
    "noLog",
    "noNetwork",
    "pidsLimit",
    "shmSize",
    "stopGracePeriod",
    "templates",
    "unsetEnv",
    "user",
];
/// The same of a volume. Its name and options are checked by their values.
const HARMLESS_OF_VOLUME: &[&str] =
    &["class", "exec", "labels", "mode", "mountOptions", "name", "noCopy", "options", "owner"];
/// The same of Compose's settings. Nodes take ports, addresses and namespaces from the pod itself.
const HARMLESS_OF_COMPOSE: &[&str] = &[
    "addresses",
    "boundPorts",
    "containerName",
    "cpuShares",
    "defaultPort",
    "exactCopies",
    "hostIpc",
    "hostPid",
    "isAwaited",
    "links",
    "networkOf",
    // Nodes only look for it in the pod's own namespace.
    "networkWorkload",
    "postStart",
    "preStop",
    "privateFiles",
    "restart",
    "restartsWith",
    "revision",
    "service",
    "stack",
    "startsAfter",
    "uploads",
];
/// The limits that let a process take the CPUs from those of other pods.
const PRIORITY_LIMITS: [&str; 2] = ["nice", "rtprio"];

pub(super) fn check(pod: &CheckedPod<'_>, is_restricted: bool) -> Option<Violation> {
    // Read as the node reads it, which ignores an annotation that it cannot read.
    let text = pod.annotations[ANNOTATION_CONTAINER].as_str()?;
    let settings: ContainerSettings = serde_json::from_str(text).ok()?;
    let forbidden = forbidden(&settings, pod, is_restricted);
    let detail = format!("annotation {ANNOTATION_CONTAINER} must not set {}", forbidden.join(", "));
    (!forbidden.is_empty()).then_some(Violation { reason: "Docker settings", detail })
}

pub(super) fn forbidden(
    settings: &ContainerSettings,
    pod: &CheckedPod<'_>,
    is_restricted: bool,
) -> Vec<String> {
    let mut forbidden = Vec::new();
    for (name, _) in set_fields(settings) {
        match name.as_str() {
            "oomScoreAdj" => {
                let is_protected = settings.oom_score_adj.is_some_and(|score| score < 0);
                forbidden.extend(is_protected.then(|| "a negative oomScoreAdj".to_owned()));
            }
            "ulimits" => {
                let names = settings.ulimits.iter().map(|limit| limit.name.to_lowercase());
                let raised = names.filter(|name| PRIORITY_LIMITS.iter().any(|l| name.ends_with(l)));
                forbidden.extend(raised.map(|name| format!("the ulimit {name}")));
            }
            "volumes" => forbidden.extend(settings.volumes.iter().filter_map(|(name, volume)| {
                let what = volume_fault(volume, may_have_name(pod, name), is_restricted)?;
                Some(format!("{what} for volume {}", quoted([name])))
            })),
            "compose" => {
                let compose = settings.compose.iter();
                forbidden
                    .extend(compose.flat_map(|compose| compose_faults(compose, is_restricted)));
            }
            "sidecars" => {
                let sidecars = settings.sidecars.values();
                forbidden.extend(sidecars.flat_map(|own| self::forbidden(own, pod, is_restricted)));
            }
            name if HARMLESS.contains(&name) => {}
            name => forbidden.push(name.to_owned()),
        }
    }
    forbidden
}

fn compose_faults(compose: &ComposeSettings, is_restricted: bool) -> Vec<String> {
    let mut faults = Vec::from_iter(set_fields(compose).into_iter().map(|(field, _)| field));
    faults.retain(|field| !HARMLESS_OF_COMPOSE.contains(&field.as_str()));
    // The node checks `runAsNonRoot` only for the container's own user.
    let mut hooks = compose.post_start.iter().chain(&compose.pre_stop);
    if is_restricted && hooks.any(|hook| !hook.user.is_empty()) {
        faults.push("the user of a hook".to_owned());
    }
    faults
}

/// The fields that do not have their defaults.
fn set_fields(settings: &impl Serialize) -> Map<String, Value> {
    match serde_json::to_value(settings).expect("plain data becomes JSON") {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}

/// Named volumes belong to the namespace `default`, like everything of Docker's, and are to its
/// pods what claims are: only somebody who is above the level can have made one of a path of the
/// node. The name of a claim's volume is only shown to Docker's clients.
fn may_have_name(pod: &CheckedPod<'_>, name: &str) -> bool {
    let mut volumes = pod.spec["volumes"].as_array().into_iter().flatten();
    let is_claim = |volume: &Value| volume["persistentVolumeClaim"].is_object();
    pod.namespace == NAMESPACE_DEFAULT
        || volumes.find(|volume| volume["name"] == name).is_some_and(is_claim)
}

fn volume_fault(
    volume: &VolumeSettings,
    may_have_name: bool,
    is_restricted: bool,
) -> Option<String> {
    let mut fields = set_fields(volume).into_iter().map(|(field, _)| field);
    if let Some(field) = fields.find(|field| !HARMLESS_OF_VOLUME.contains(&field.as_str())) {
        return Some(field);
    }
    if !volume.name.is_empty() && !may_have_name {
        return Some(format!("a name outside of the namespace {NAMESPACE_DEFAULT}"));
    }
    match volume.options.get("type").map(String::as_str) {
        None if volume.options.is_empty() => None,
        Some("tmpfs") => None,
        Some("nfs" | "nfs4") => is_restricted.then(|| "an NFS share".to_owned()),
        _ => Some("a path or device of the node".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// What the settings must not set under `baseline`.
    fn forbidden(namespace: &str, settings: &Value) -> Option<String> {
        let pod =
            json!({"metadata": {"annotations": {ANNOTATION_CONTAINER: settings.to_string()}}});
        let found = check(&CheckedPod::new(&pod, namespace), false)?;
        Some(found.detail.split_once("must not set ").unwrap().1.to_owned())
    }

    #[test]
    fn a_hook_has_its_own_user_only_under_baseline() {
        let compose = json!({"stack": "a", "postStart": [{"command": ["id"], "user": "root"}]});
        assert_eq!(forbidden("default", &json!({"compose": compose})), None);
        assert_eq!(
            compose_faults(&serde_json::from_value(compose).unwrap(), true),
            ["the user of a hook"]
        );
    }

    #[test]
    fn settings_that_reach_the_node_are_forbidden() {
        let device =
            json!({"PathOnHost": "/dev/sda", "PathInContainer": "", "CgroupPermissions": ""});
        let limit = |name: &str| json!({"ulimits": [{"Name": name, "Soft": 99, "Hard": 99}]});
        let volume = |options: Value| json!({"volumes": {"v": {"name": "a", "options": options}}});
        let of_node = Some(r#"a path or device of the node for volume "v""#);
        for (settings, expected) in [
            (json!({"user": "postgres", "init": true, "devices": [], "oomScoreAdj": 5}), None),
            (limit("nofile"), None),
            (volume(json!({})), None),
            (volume(json!({"type": "tmpfs", "device": "tmpfs"})), None),
            (volume(json!({"type": "nfs", "device": "nas:/a"})), None),
            (json!({"devices": [device], "id": "0a"}), Some("devices, id")),
            (json!({"run": {"cpuShares": 262_144}}), Some("run")),
            (json!({"oomScoreAdj": -1}), Some("a negative oomScoreAdj")),
            (json!({"volumes": {"v": {"shared": true}}}), Some(r#"shared for volume "v""#)),
            (limit("rtprio"), Some("the ulimit rtprio")),
            (volume(json!({"type": "none", "o": "bind", "device": "/"})), of_node),
            (volume(json!({"type": "{{.Service.Name}}", "o": "bind", "device": "/"})), of_node),
        ] {
            assert_eq!(forbidden("default", &settings).as_deref(), expected, "{settings}");
        }
        assert!(forbidden("shop", &volume(json!({}))).unwrap().starts_with("a name outside"));
        assert_eq!(forbidden("shop", &json!({"volumes": {"anonymous": {}}})), None);
    }

    #[test]
    fn only_a_claim_has_a_name_in_another_namespace() {
        let settings = json!({"volumes": {"v": {"name": "a", "class": {"name": "local"}}}});
        for (source, is_forbidden) in [("persistentVolumeClaim", false), ("emptyDir", true)] {
            let pod = json!({
                "metadata": {"annotations": {ANNOTATION_CONTAINER: settings.to_string()}},
                "spec": {"volumes": [{"name": "v", source: {}}]},
            });
            assert_eq!(check(&CheckedPod::new(&pod, "shop"), false).is_some(), is_forbidden);
        }
    }
}
