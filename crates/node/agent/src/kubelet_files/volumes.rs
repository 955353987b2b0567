//! Decides which pods read `/var/lib/kubelet/pods`, and which volumes they find there.

use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, Volume};
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::{PodId, all_containers, docker_settings, spec};
use pontoon_files::is_safe_file_name;
use pontoon_model::volumes::{claim_name, volume_name};
use pontoon_mounts::PodDirs;
use pontoon_mounts::kubelet_volumes::{ShownPod, ShownVolume, VolumePlugin};
use pontoon_plugins::KubeletDir;

use crate::config::AgentConfig;

/// Whether a path of the node has the volumes of pods. Velero's data movers mount a single volume.
pub(super) fn has_volumes(dir: &KubeletDir, path: &Path) -> bool {
    path == dir.root() || path.starts_with(dir.root().join("pods"))
}

/// Whether the pod mounts the volumes of other pods in order to read them. A CSI driver mounts
/// them too, but with `Bidirectional` propagation, and needs only its own volumes.
pub(super) fn reads_volumes(dir: &KubeletDir, pod: &Pod) -> bool {
    let sources = spec(pod).volumes.iter().flatten().filter_map(|it| it.host_path.as_ref());
    let mut paths = sources.map(|source| dir.on_node(Path::new(&source.path)));
    let mut mounts = all_containers(pod).flat_map(|it| it.volume_mounts.iter().flatten());
    paths.any(|path| has_volumes(dir, &path))
        && !mounts.any(|mount| mount.mount_propagation.as_deref() == Some("Bidirectional"))
        && docker_settings(pod).is_none()
}

/// A pod with the volumes that are shown. `sandbox` is the pid of its sandbox.
pub(super) fn shown_pod(
    config: &AgentConfig,
    pod: &Pod,
    sandbox: Option<u32>,
    assignments: &Assignments,
) -> Option<ShownPod> {
    let id = PodId::of(pod)?;
    let dirs = PodDirs::new(&config.data_dir, &config.run_dir, &id.uid);
    let mut volumes = Vec::new();
    // Docker's volumes have no name that a kubelet knows.
    if docker_settings(pod).is_none() {
        let all = spec(pod).volumes.iter().flatten();
        volumes.extend(all.filter_map(|volume| shown_volume(&id, &dirs, volume, assignments)));
    }
    Some(ShownPod { uid: id.uid, sandbox, volumes })
}

/// `None` for a CSI volume, which is there anyway, and for the kinds that backup tools skip: host
/// paths, images, and files from API objects such as Secrets.
fn shown_volume(
    id: &PodId,
    dirs: &PodDirs,
    volume: &Volume,
    assignments: &Assignments,
) -> Option<ShownVolume> {
    if !is_safe_file_name(&volume.name) {
        return None;
    }
    let (name, source) = (volume.name.clone(), dirs.run_volume(&volume.name));
    if let Some(empty_dir) = &volume.empty_dir {
        let is_in_memory = empty_dir.medium.as_deref() == Some("Memory");
        let source = if is_in_memory { source } else { dirs.volume(&name) };
        return Some(ShownVolume { plugin: VolumePlugin::EmptyDir, name, source });
    }
    if volume.nfs.is_some() {
        return Some(ShownVolume { plugin: VolumePlugin::Nfs, name, source });
    }

    let claim = assignments.claims.get(&(id.namespace.clone(), claim_name(&id.name, volume)?))?;
    let name = volume_name(claim).filter(|name| is_safe_file_name(name))?.to_owned();
    let bound = assignments.volumes.get(&(String::new(), name.clone()))?.spec.as_ref()?;
    let plugin = if bound.nfs.is_some() { VolumePlugin::Nfs } else { VolumePlugin::Local };
    bound.csi.is_none().then_some(ShownVolume { plugin, name, source })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_backup_agent_reads_the_volumes_and_a_driver_does_not() {
        let dir = KubeletDir::in_data_dir(Path::new("/d"));
        let reads = |path: &str, propagation: &str| {
            let mount = json!({"name": "v", "mountPath": "/v", "mountPropagation": propagation});
            let containers = json!([{"name": "main", "volumeMounts": [mount]}]);
            let volumes = json!([{"name": "v", "hostPath": {"path": path}}]);
            let spec = json!({"containers": containers, "volumes": volumes});
            let pod = json!({"metadata": {}, "spec": spec});
            reads_volumes(&dir, &serde_json::from_value(pod).unwrap())
        };
        assert!(reads("/var/lib/kubelet/pods", "HostToContainer"));
        assert!(reads("/d/kubelet", "None"));
        assert!(reads("/var/lib/kubelet/pods/u-1/volumes/kubernetes.io~nfs/pv", "None"));
        assert!(!reads("/var/lib/kubelet/pods", "Bidirectional"));
        assert!(!reads("/var/lib/kubelet/device-plugins", "None"));
    }
}
