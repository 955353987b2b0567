//! Gives the node's `/var/log/pods` and `/var/log/containers` to the pods that mount them.

use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{PodId, docker_settings, spec};
use pontoon_container::{ContainerSpec, Mount, MountKind, MountPropagation};
use pontoon_mounts::{HOST_LOGS, KubeletLogs, LoggedPod, PodDirs};

use crate::config::AgentConfig;

/// Whether the pod gets the node's log directories. Docker's containers get the host's paths.
pub(super) fn reads_logs(logs: &KubeletLogs, pod: &Pod) -> bool {
    let sources = spec(pod).volumes.iter().flatten().filter_map(|it| it.host_path.as_ref());
    let mut paths = sources.map(|source| Path::new(&source.path));
    paths.any(|path| path == Path::new(HOST_LOGS) || logs.on_node(path).is_some())
        && docker_settings(pod).is_none()
}

/// The logs of Docker's containers have another format, and a place of their own.
pub(super) fn logged_pod(config: &AgentConfig, pod: &Pod) -> Option<LoggedPod> {
    let PodId { namespace, name, uid } = PodId::of(pod)?;
    let logs = PodDirs::new(&config.data_dir, &config.run_dir, &uid).logs();
    docker_settings(pod).is_none().then_some(LoggedPod { namespace, name, uid, logs })
}

/// Adds the node's log directories to a container's mounts of `/var/log`. Blocking.
pub(super) fn add_mounts(logs: &KubeletLogs, container: &mut ContainerSpec) -> io::Result<()> {
    let added = missing_mounts(logs, container);
    if !added.is_empty() {
        logs.claim_mount_points(Path::new(HOST_LOGS)).map_err(|error| {
            io::Error::new(error.kind(), format!("create a mount point in {HOST_LOGS}: {error}"))
        })?;
        container.mounts.extend(added);
    }
    Ok(())
}

fn missing_mounts(logs: &KubeletLogs, container: &ContainerSpec) -> Vec<Mount> {
    let mut added = Vec::new();
    for mount in &container.mounts {
        let MountKind::Bind { source } = &mount.kind else { continue };
        // A mount below a bidirectional one would appear on the host, and stay there.
        let propagation = container.propagation.get(&mount.target);
        if source.as_path() != Path::new(HOST_LOGS)
            || propagation == Some(&MountPropagation::Bidirectional)
        {
            continue;
        }
        for (name, source) in logs.parts() {
            let target = format!("{}/{name}", mount.target.trim_end_matches('/'));
            if !container.mounts.iter().any(|own| Path::new(&own.target) == Path::new(&target)) {
                let kind = MountKind::Bind { source };
                added.push(Mount { target, kind, read_only: mount.read_only });
            }
        }
    }
    added
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_of_the_hosts_logs_gets_the_directories_that_it_lacks() {
        let logs = KubeletLogs::new(Path::new("/d"));
        let bind = |source: &str, target: &str| {
            let kind = MountKind::Bind { source: source.into() };
            Mount { target: target.to_owned(), kind, read_only: true }
        };
        let mounts = vec![bind("/var/log/", "/logs"), bind("/own", "/logs/containers")];
        let mut container = ContainerSpec { mounts, ..ContainerSpec::default() };
        assert_eq!(missing_mounts(&logs, &container), [bind("/d/kubelet-logs/pods", "/logs/pods")]);

        container.propagation.insert("/logs".to_owned(), MountPropagation::Bidirectional);
        assert!(missing_mounts(&logs, &container).is_empty());
    }
}
