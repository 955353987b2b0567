//! Mounts that are below other mounts of the same container.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, VolumeMount};
use pontoon_agent_state::pod_spec::{containers, ephemeral_containers, init_containers};
use pontoon_model::volumes::absolute_path;

/// The files that are mounted in every container.
const STANDARD_FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];
/// The link to the current version of a volume's files, in which a `subPath` is mounted.
const CURRENT_FILES: &str = "..data";

/// The paths in a volume at which the pod's containers mount something else.
pub(super) fn mount_points(pod: &Pod, volume: &str) -> BTreeSet<PathBuf> {
    let lists = init_containers(pod).iter().chain(containers(pod)).map(|it| &it.volume_mounts);
    let lists = lists.chain(ephemeral_containers(pod).iter().map(|it| &it.volume_mounts));
    let is_outer = |mount: &&VolumeMount| {
        mount.name == volume && mount.sub_path_expr.as_deref().is_none_or(str::is_empty)
    };
    let mut found = BTreeSet::new();
    for mounts in lists.flatten() {
        for outer in mounts.iter().filter(is_outer) {
            let part = outer.sub_path.as_ref().filter(|path| !path.is_empty());
            let base = part.map(|path| Path::new(CURRENT_FILES).join(path)).unwrap_or_default();
            let outer = absolute_path(&outer.mount_path);
            let targets = mounts.iter().map(|mount| mount.mount_path.as_str());
            let targets = targets.chain(STANDARD_FILES).map(absolute_path);
            let inside = targets.filter_map(|target| {
                Some(Path::new(&target).strip_prefix(&outer).ok()?.to_owned())
            });
            found.extend(
                inside.filter(|rest| !rest.as_os_str().is_empty()).map(|rest| base.join(rest)),
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn mount_points_are_those_of_all_containers() {
        let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
        let part = json!({"name": "v", "mountPath": "/part", "subPath": "x"});
        let pod = json!({"spec": {
            "initContainers": [{"name": "i", "volumeMounts": [mount("v", "etc/")]}],
            "containers": [{"name": "c", "volumeMounts": [
                mount("w", "/app/x/../a/b/"), mount("v", "/app"), mount("w", "/apple"),
                part, mount("w", "/part/y"),
            ]}],
        }});
        let found = mount_points(&serde_json::from_value(pod).unwrap(), "v");
        assert_eq!(
            found,
            ["..data/x/y", "a/b", "hostname", "hosts", "resolv.conf"].map(PathBuf::from).into()
        );
    }
}
