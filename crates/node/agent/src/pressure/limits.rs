//! Measures the ephemeral storage of pods, and evicts those that exceed their limits.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_agent_state::pod_spec::{all_containers, containers, spec};
use pontoon_model::quantity::bytes;
use pontoon_mounts::PodDirs;
use pontoon_mounts::disk_usage::{self, DiskUsage};

use crate::agent::Agent;
use crate::docker_root::DockerRoot;
use crate::kept::ContainerDirectory;
use crate::pod::kept_files::KeptFiles;
use crate::pod::record::parse_container_id;
use crate::pod::state::PodFailure;

/// The name of the resource.
const STORAGE: &str = "ephemeral-storage";

/// A limit of disk usage.
#[derive(Debug, PartialEq)]
struct Limit {
    /// As the pod's spec has it, such as `1Gi`.
    text: String,
    bytes: u64,
}

/// Evicts pods that exceed one of their storage limits.
pub(super) async fn enforce(agent: &Agent) {
    for pod in agent.running_pods() {
        if let Some((uid, message)) = exceeded_limit(agent, &pod).await {
            tracing::warn!(pod = pod.metadata.name, reason = message, "evicting a pod");
            let own_grace_period = None;
            agent.evict(&uid, evicted(message), own_grace_period);
        }
    }
}

/// The pod's uid and an eviction message, if the pod exceeds a limit.
async fn exceeded_limit(agent: &Agent, pod: &Arc<Pod>) -> Option<(String, String)> {
    let uid = pod.metadata.uid.clone()?;
    for (name, limit) in volume_limits(pod) {
        let path = dirs(agent, &uid).volume(&name);
        let used = measure(vec![path]).await;
        agent.volume_samples().set_empty_dir(&uid, &name, [used.bytes, used.entries], limit.bytes);
        if used.bytes > limit.bytes {
            let limit = limit.text;
            let message =
                format!("Usage of EmptyDir volume \"{name}\" exceeds the limit \"{limit}\".");
            return Some((uid, message));
        }
    }
    for container in all_containers(pod) {
        let Some(limit) = container_limit(container) else { continue };
        if measure(container_paths(agent, &uid, &container.name)).await.bytes > limit.bytes {
            let message = format!(
                "Container {} exceeded its local ephemeral storage limit \"{}\".",
                container.name, limit.text
            );
            return Some((uid, message));
        }
    }
    let limit_bytes = total_limit(pod)?;
    if measure(pod_paths(agent, &uid, pod)).await.bytes > limit_bytes {
        let message = format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {limit_bytes}."
        );
        return Some((uid, message));
    }
    None
}

/// The failure of an evicted pod.
pub(super) fn evicted(message: String) -> PodFailure {
    PodFailure { reason: "Evicted".to_owned(), message }
}

fn dirs(agent: &Agent, uid: &str) -> PodDirs {
    PodDirs::new(&agent.config().data_dir, &agent.config().run_dir, uid)
}

/// The directories in which a pod's containers write: volumes, logs, termination messages and
/// writable layers.
pub(super) fn pod_paths(agent: &Agent, uid: &str, pod: &Pod) -> Vec<PathBuf> {
    let mut paths = vec![dirs(agent, uid).data, agent.writable_layers(uid)];
    let (data_dir, root) = (&agent.config().data_dir, DockerRoot::new(&agent.config().data_dir));
    paths.extend(kept_path(data_dir, pod));
    paths.extend(
        ContainerDirectory::of_pod(data_dir, pod).and_then(|kept| Some(root.container(kept.id()?))),
    );

    // A task's pod has only links to its logs.
    let first = containers(pod).first().map(|container| dirs(agent, uid).log(&container.name, 0));
    let logs = first.iter().filter_map(|log| std::fs::read_dir(log.parent()?).ok()).flatten();
    let targets = logs.flatten().filter_map(|log| std::fs::read_link(log.path()).ok());
    paths.extend(targets.filter_map(|log| log.parent().map(Path::to_owned)));
    paths
}

/// The directory with the files of a `docker run` container, if the pod is its present run.
fn kept_path(data_dir: &Path, pod: &Pod) -> Option<PathBuf> {
    ContainerDirectory::of_pod(data_dir, pod).map(|kept| kept.path().to_owned())
}

/// The directories in which a single container writes: its logs and the writable layers of all its
/// runs.
fn container_paths(agent: &Agent, uid: &str, name: &str) -> Vec<PathBuf> {
    let runs = std::fs::read_dir(agent.writable_layers(uid)).into_iter().flatten().flatten();
    let is_of_container = |entry: &std::fs::DirEntry| {
        let id = entry.file_name();
        id.to_str().and_then(parse_container_id).is_some_and(|(container, _)| container == name)
    };
    let mut paths: Vec<PathBuf> = runs.filter(is_of_container).map(|entry| entry.path()).collect();
    paths.push(KeptFiles::new(&dirs(agent, uid), name).layer());
    paths.extend(dirs(agent, uid).log(name, 0).parent().map(Path::to_owned));
    paths
}

/// The disk usage of these directories.
pub(super) async fn measure(paths: Vec<PathBuf>) -> DiskUsage {
    pontoon_blocking::spawn(move || disk_usage::of_all(&paths)).await.unwrap_or_default()
}

/// The size limits of `emptyDir` volumes on disk, by the volumes' names.
fn volume_limits(pod: &Pod) -> Vec<(String, Limit)> {
    let volumes = spec(pod).volumes.iter().flatten();
    let limit = |volume: &Volume| {
        let empty_dir = volume.empty_dir.as_ref()?;
        // A tmpfs enforces its limit itself.
        let is_on_disk = empty_dir.medium.as_deref().is_none_or(str::is_empty);
        let quantity = empty_dir.size_limit.as_ref().filter(|_| is_on_disk)?;
        let bytes = amount(quantity).filter(|bytes| *bytes > 0)?;
        Some((volume.name.clone(), Limit { text: quantity.0.clone(), bytes }))
    };
    volumes.filter_map(limit).collect()
}

/// A container's storage limit.
fn container_limit(container: &Container) -> Option<Limit> {
    let quantity = container.resources.as_ref()?.limits.as_ref()?.get(STORAGE)?;
    Some(Limit { text: quantity.0.clone(), bytes: amount(quantity)? })
}

/// The sum of the containers' limits in bytes, or no limit if one of them has none.
fn total_limit(pod: &Pod) -> Option<u64> {
    let mut sum: u64 = 0;
    for container in all_containers(pod) {
        sum = sum.saturating_add(container_limit(container)?.bytes);
    }
    Some(sum)
}

/// A quantity in bytes; `None` if it is invalid.
fn amount(quantity: &Quantity) -> Option<u64> {
    bytes(&quantity.0).ok().and_then(|n| u64::try_from(n).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_CONTAINER};
    use serde_json::json;

    fn pod(spec: serde_json::Value) -> Arc<Pod> {
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    #[test]
    fn limits_are_read_from_the_spec() {
        let limited = pod(json!({"containers": [
            {"name": "a", "resources": {"limits": {"ephemeral-storage": "1Mi"}}},
            {"name": "b", "resources": {"limits": {"ephemeral-storage": "2Mi"}}}],
            "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Ki"}}, {"name": "w", "emptyDir": {}},
                {"name": "m", "emptyDir": {"medium": "Memory", "sizeLimit": "1Ki"}}]}));
        assert_eq!(total_limit(&limited), Some(3 << 20));
        let volume_limit = Limit { text: "1Ki".to_owned(), bytes: 1024 };
        assert_eq!(volume_limits(&limited), [("v".to_owned(), volume_limit)]);
        let partly_limited = pod(json!({"containers": [{"name": "a"},
            {"name": "b", "resources": {"limits": {"ephemeral-storage": "2Mi"}}}]}));
        assert_eq!(total_limit(&partly_limited), None);
        let limit = container_limit(&partly_limited.spec.as_ref().unwrap().containers[1]);
        assert_eq!(limit, Some(Limit { text: "2Mi".to_owned(), bytes: 2 << 20 }));
    }

    #[test]
    fn the_files_of_docker_containers_count() {
        let dir = tempfile::tempdir().unwrap();
        let id = "0a".repeat(32);
        let run: Pod = serde_json::from_value(json!({"metadata": {
            "name": "web-1",
            "namespace": "default",
            "labels": {LABEL_DOCKER_CONTAINER: "true"},
            "annotations": {ANNOTATION_CONTAINER: json!({"id": id}).to_string()},
        }}))
        .unwrap();
        let directory = ContainerDirectory::new(dir.path(), &id).unwrap();
        std::fs::create_dir_all(directory.layer()).unwrap();
        std::fs::write(directory.layer().join("file"), vec![1; 1 << 20]).unwrap();
        assert_eq!(kept_path(dir.path(), &run), None, "it does not run");
        directory.set_pod("web-1").unwrap();
        let kept = kept_path(dir.path(), &run).unwrap();
        assert!(disk_usage::disk_usage(&kept) >= 1 << 20);
    }
}
