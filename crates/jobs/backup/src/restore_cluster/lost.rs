//! Names the paths of the former nodes that no backup has. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use pontoon_controllers::volumes::binds::StoredBind;
use pontoon_diagnosis::backup::paths::parse;
use pontoon_model::mounted_paths::{MountedPath, PathKind, user_of};
use pontoon_model::names::{BACKUP_PATHS_PREFIX, NAMESPACE_SYSTEM};
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack_entry::named_stack;
use pontoon_model::volumes::only_node;
use serde::Deserialize;
use serde_json::Value;

use super::status::add_line;
use crate::offsite::paths::{PathState, join, of_pod, with_unreported};

/// Takes the objects of the saved state. A share has outlived the nodes, and is not named.
pub(super) fn lost_paths(
    config_maps: &[Value],
    pods: &[Value],
    volumes: &[Value],
    stacks: &[Value],
) -> Vec<String> {
    let mut nodes: BTreeMap<String, Vec<MountedPath>> = BTreeMap::new();
    for record in
        config_maps.iter().filter(|record| record["metadata"]["namespace"] == NAMESPACE_SYSTEM)
    {
        let name = record["metadata"]["name"].as_str().unwrap_or_default();
        nodes.extend(
            name.strip_prefix(BACKUP_PATHS_PREFIX).map(|node| (node.into(), parse(record))),
        );
    }
    for pod in pods.iter().flat_map(Pod::deserialize) {
        let Some(node) = pod.node_name() else { continue };
        let mounts = nodes.entry(node.to_owned()).or_default();
        *mounts = with_unreported(std::mem::take(mounts), of_pod(&pod));

        // A deploy names each volume, unless its owner or its path marks it as temporary.
        if is_deployed(&pod, stacks) {
            let user = user_of(&pod);
            let is_unnamed = |kind| matches!(kind, PathKind::Anonymous | PathKind::Image);
            mounts.retain(|mount| mount.user != user || !is_unnamed(mount.kind));
        }
    }

    let mut lines = Vec::new();
    for volume in volumes.iter().flat_map(PersistentVolume::deserialize) {
        let Some((stored, node)) = StoredBind::of(&volume).zip(only_node(&volume)) else {
            continue;
        };
        if let Some(mounts) = nodes.get_mut(node) {
            mounts.retain(|mount| !stored.bind.is_source_of(mount));
        }
        // It comes back, but without what was written after its backups stopped.
        if stored.automatic.is_suspended {
            add_line(&mut lines, format!("{} on node {node}", stored.bind.path));
        }
    }

    for path in nodes.into_iter().flat_map(|(node, mounts)| join(&node, mounts, false)) {
        let was_on_node =
            matches!(path.kind, PathKind::Bind | PathKind::Anonymous | PathKind::Image);
        if was_on_node && path.state == PathState::NotSaved {
            add_line(&mut lines, path.to_string());
        }
    }
    lines
}

fn is_deployed(pod: &Pod, stacks: &[Value]) -> bool {
    named_stack(pod).is_some_and(|own| {
        let mut names = stacks.iter().map(|stack| &stack["metadata"]);
        names.any(|it| it["namespace"] == own.namespace.as_str() && it["name"] == own.name.as_str())
    })
}

#[cfg(test)]
mod tests {
    use pontoon_diagnosis::backup::paths::PATHS_KEY;
    use pontoon_model::names::{
        ANNOTATION_BACKUP_EXCLUDE, ANNOTATION_BIND, ANNOTATION_CONTAINER, LABEL_DOCKER_STACK,
        LABEL_HOSTNAME,
    };
    use serde_json::json;

    use super::*;

    #[test]
    fn a_path_is_lost_unless_it_was_saved_or_has_opted_out() {
        let names = ["saved", "cache", "photos", "grown", "socket"];
        let mounts = names.map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
        let volumes =
            names.map(|name| json!({"name": name, "hostPath": {"path": format!("/srv/{name}")}}));
        let annotations = json!({ANNOTATION_BACKUP_EXCLUDE: "/cache"});
        let containers = json!([{"name": "c", "volumeMounts": mounts}]);
        let pod = json!({
            "metadata": {"namespace": "shop", "name": "web", "annotations": annotations},
            "spec": {"nodeName": "a", "containers": containers, "volumes": volumes},
        });

        let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
        let terms = json!([{"matchExpressions": [host]}]);
        let volume = |bind: Value| {
            json!({
                "metadata": {"annotations": {ANNOTATION_BIND: bind.to_string()}},
                "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}},
            })
        };
        let saved = volume(json!({"path": "/srv/saved"}));
        let grown = volume(json!({"path": "/srv/grown", "automatic": {"isSuspended": true}}));
        let record = |node: &str, mount: MountedPath| {
            json!({
                "metadata": {"namespace": NAMESPACE_SYSTEM, "name": format!("{BACKUP_PATHS_PREFIX}{node}")},
                "data": {PATHS_KEY: json!([mount]).to_string()},
            })
        };
        let records = [
            record("a", MountedPath::new(PathKind::Memory, "shop/web", "/socket")),
            record("b", MountedPath::new(PathKind::Image, "db", "/rows")),
        ];

        let expected =
            ["/srv/grown on node a", "/srv/photos of shop/web on node a", "/rows of db on node b"];
        assert_eq!(lost_paths(&records, &[pod], &[saved, grown], &[]), expected);
    }

    #[test]
    fn a_temporary_volume_of_a_deployed_stack_is_not_lost() {
        let settings =
            json!({"labels": {LABEL_DOCKER_STACK: "shop"}, "volumes": {"v": {"name": ""}}});
        let annotations = json!({ANNOTATION_CONTAINER: settings.to_string()});
        let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let pods = [json!({
            "metadata": {"namespace": "default", "name": "web", "annotations": annotations},
            "spec": {"nodeName": "a", "containers": [container], "volumes": [{"name": "v", "emptyDir": {}}]},
        })];
        let stack = json!({"metadata": {"namespace": "default", "name": "shop"}});

        assert_eq!(lost_paths(&[], &pods, &[], &[]), ["/v of default/web on node a"]);
        assert!(lost_paths(&[], &pods, &[], &[stack]).is_empty());
    }
}
