//! Names the paths of the former nodes that no backup has. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use pontoon_diagnosis::backup::paths::parse;
use pontoon_model::binds::SavedBind;
use pontoon_model::mounted_paths::{MountedPath, PathKind};
use pontoon_model::names::{BACKUP_PATHS_PREFIX, NAMESPACE_SYSTEM};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::only_node;
use serde::Deserialize;
use serde_json::Value;

use super::status::add_line;
use crate::offsite::paths::{PathState, join, of_pod, with_unreported};

/// Takes the objects of the saved state. A share has outlived the nodes, and is not named.
pub(super) fn lost_paths(config_maps: &[Value], pods: &[Value], volumes: &[Value]) -> Vec<String> {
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
    }
    for volume in volumes.iter().flat_map(PersistentVolume::deserialize) {
        let mounts = only_node(&volume).and_then(|node| nodes.get_mut(node));
        if let Some((bind, mounts)) = SavedBind::of(&volume).zip(mounts) {
            mounts.retain(|mount| !bind.is_source_of(mount));
        }
    }

    let mut lines = Vec::new();
    for path in nodes.into_iter().flat_map(|(node, mounts)| join(&node, mounts, false)) {
        let was_on_node =
            matches!(path.kind, PathKind::Bind | PathKind::Anonymous | PathKind::Image);
        if was_on_node && path.state == PathState::NotSaved {
            add_line(&mut lines, path.to_string());
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use pontoon_diagnosis::backup::paths::PATHS_KEY;
    use pontoon_model::names::{ANNOTATION_BACKUP_EXCLUDE, ANNOTATION_BIND, LABEL_HOSTNAME};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_path_is_lost_unless_it_was_saved_or_has_opted_out() {
        let names = ["saved", "cache", "photos"];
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
        let saved = json!({
            "metadata": {"annotations": {ANNOTATION_BIND: r#"{"path": "/srv/saved"}"#}},
            "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}},
        });
        let reported = json!([MountedPath::new(PathKind::Image, "db", "/rows")]).to_string();
        let record = json!({
            "metadata": {"namespace": NAMESPACE_SYSTEM, "name": format!("{BACKUP_PATHS_PREFIX}b")},
            "data": {PATHS_KEY: reported},
        });

        let expected = ["/srv/photos of shop/web on node a", "/rows of db on node b"];
        assert_eq!(lost_paths(&[record], &[pod], &[saved]), expected);
    }
}
