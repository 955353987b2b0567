//! Shows the pods and their volumes in `/var/lib/kubelet/pods` while a pod of the node reads that.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Volume};
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::{PodId, all_containers, docker_settings, spec};
use pontoon_files::is_safe_file_name;
use pontoon_model::replicated::is_replicated;
use pontoon_model::volumes::{claim_name, volume_name};
use pontoon_mounts::{PodDirs, ShownPods, ShownVolume};
use pontoon_plugins::KubeletDir;
use tokio::sync::watch;
use tracing::warn;

use super::Agent;

/// How often the volumes are checked without any news, while a pod reads them or after a failure.
const INTERVAL: Duration = Duration::from_secs(5);

/// Whether the pod mounts the directories of all pods in order to read them. A CSI driver mounts
/// them too, but with `Bidirectional` propagation, and needs only its own volumes.
fn reads_volumes(dir: &KubeletDir, pod: &Pod) -> bool {
    let sources = spec(pod).volumes.iter().flatten().filter_map(|it| it.host_path.as_ref());
    let mut paths = sources.map(|source| dir.on_node(Path::new(&source.path)));
    let mut mounts = all_containers(pod).flat_map(|it| it.volume_mounts.iter().flatten());
    paths.any(|path| path.as_path() == dir.root() || path == dir.root().join("pods"))
        && !mounts.any(|mount| mount.mount_propagation.as_deref() == Some("Bidirectional"))
        && docker_settings(pod).is_none()
}

/// `None` for the kinds of volumes that cannot be in a directory of the node. A replicated volume
/// is left out, because a second mount would keep its device from passing to another node.
fn shown_volume(
    id: &PodId,
    dirs: &PodDirs,
    volume: &Volume,
    assignments: &Assignments,
) -> Option<ShownVolume> {
    if !is_safe_file_name(&volume.name) {
        return None;
    }
    if volume.empty_dir.is_some() {
        let directory = dirs.volume(&volume.name);
        return Some(ShownVolume::EmptyDir { name: volume.name.clone(), directory });
    }

    let claim = assignments.claims.get(&(id.namespace.clone(), claim_name(&id.name, volume)?))?;
    let name = volume_name(claim).filter(|name| is_safe_file_name(name))?.to_owned();
    let bound = assignments.volumes.get(&(String::new(), name.clone()))?;
    let source = bound.spec.as_ref()?;
    let is_local = source.local.is_some() || source.host_path.is_some();
    let link = dirs.run_volume(&volume.name);
    (is_local && !is_replicated(bound)).then_some(ShownVolume::Local { name, link })
}

impl Agent {
    /// Empty unless a pod reads them.
    fn shown_pods(&self, assignments: &Assignments) -> ShownPods {
        let (config, pods) = (self.config(), self.known_pods(assignments));
        let mut shown = ShownPods::new();
        if !pods.iter().any(|pod| reads_volumes(&config.kubelet_dir, pod)) {
            return shown;
        }
        for pod in &pods {
            let Some(id) = PodId::of(pod) else { continue };
            let dirs = PodDirs::new(&config.data_dir, &config.run_dir, &id.uid);
            let mut volumes = Vec::new();
            // Docker's volumes have no name that a kubelet knows.
            if docker_settings(pod).is_none() {
                let all = spec(pod).volumes.iter().flatten();
                volumes.extend(all.filter_map(|it| shown_volume(&id, &dirs, it, assignments)));
            }
            shown.insert(id.uid, volumes);
        }
        shown
    }

    /// Keeps the directories of the pods up to date. Without a reader, it removes them once and
    /// then only waits for news. Never returns.
    pub(super) async fn show_volumes(self, mut assignments: watch::Receiver<Arc<Assignments>>) {
        // An earlier daemon may have had a reader.
        let (mut may_have_binds, mut has_failed) = (true, false);
        loop {
            let newest = assignments.borrow_and_update().clone();
            // Without the claims, the binds stay as they are.
            let shown = newest.complete.then(|| self.shown_pods(&newest));
            drop(newest);

            let mut repeats = false;
            if let Some(shown) = shown.filter(|shown| may_have_binds || !shown.is_empty()) {
                let is_read = !shown.is_empty();
                let failure = self.inner.volumes.show_in_kubelet_dir(shown).await.err();
                if let Some(error) = failure.as_ref().filter(|_| !has_failed) {
                    warn!(%error, "cannot show the volumes of pods in the kubelet's directory");
                }
                has_failed = failure.is_some();
                may_have_binds = is_read || has_failed;
                repeats = may_have_binds;
            }

            tokio::select! {
                Ok(()) = assignments.changed() => {}
                () = self.inner.volumes.changed() => {}
                () = tokio::time::sleep(INTERVAL), if repeats => {}
            }
        }
    }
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
        assert!(!reads("/var/lib/kubelet/pods", "Bidirectional"));
        assert!(!reads("/var/lib/kubelet/device-plugins", "None"));
    }
}
