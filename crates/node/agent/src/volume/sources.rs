//! Resolves each volume of a pod into its source. This is the only place that tells the kinds of
//! volumes in the API apart. Pure.

use std::os::unix::fs::FileTypeExt;

use k8s_openapi::api::core::v1::{HostPathVolumeSource, Pod, Volume};
use pontoon_agent_state::pod_spec::{all_containers, docker_settings, spec};
use pontoon_files::is_safe_file_name;
use pontoon_model::docker::{ComposeSettings, ContainerSettings, VolumeSettings};
use pontoon_model::docker_volumes::required_volumes;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_model::quantity::bytes;
use pontoon_model::stack_volumes::{is_system_path, is_time_zone_path};
use pontoon_mounts::{
    FilesSpec, KubeletLogs, MEMORY_MODE, PodVolumeSpec, Tmpfs, VolumeSource, VolumeSpec,
};

use super::{csi, nested, persistent};
use crate::config::AgentConfig;
use crate::container::limits::pod_limits;
use crate::container::{ConfigError, PodContext};
use crate::node::status::RESERVED_MEMORY;

/// The volumes of a pod.
pub(crate) fn resolve(context: &PodContext<'_>) -> PodVolumeSpec {
    let (pod, settings) = (context.pod, docker_settings(context.pod));
    let volumes = spec(pod).volumes.iter().flatten().map(|volume| {
        let source = source(context, settings.as_ref(), volume);
        let source = source.unwrap_or_else(|error| VolumeSource::Invalid(error.to_string()));
        VolumeSpec { name: volume.name.clone(), source }
    });

    let security = spec(pod).security_context.as_ref();
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    PodVolumeSpec {
        volumes: volumes.filter(|volume| !csi::is_unused(pod, volume)).collect(),
        fs_group: fs_group(pod),
        trusts_root_group: policy == Some("OnRootMismatch"),
    }
}

/// As [`resolve`], with the node's settings. A pod that mounts the kubelet's directory or its
/// logs gets the node's own, whereas Docker's containers get the host's paths as they are.
pub(crate) fn resolve_on_node(context: &PodContext<'_>, config: &AgentConfig) -> PodVolumeSpec {
    let mut spec = resolve(context);
    for volume in &mut spec.volumes {
        if let VolumeSource::HostPath { source, .. } = &mut volume.source
            && source.path.starts_with(pontoon_plugins::KUBELET_DIR)
            && docker_settings(context.pod).is_none()
        {
            let path = config.kubelet_dir.on_node(source.path.as_ref());
            source.path = path.to_string_lossy().into_owned();
        }
        if let VolumeSource::HostPath { source, .. } = &mut volume.source
            && let Some(path) = KubeletLogs::new(&config.data_dir).on_node(source.path.as_ref())
            && docker_settings(context.pod).is_none()
        {
            source.path = path.to_string_lossy().into_owned();
        }
        if let VolumeSource::HostPath { source, must_exist } = &mut volume.source
            && ComposeSettings::of(&context.pod.metadata).is_some()
        {
            if DOCKER_SOCKETS.contains(&source.path.as_str()) && !is_socket(&source.path) {
                source.path = config.docker_socket().to_string_lossy().into_owned();
            }
            // A deployment creates the other paths once, on the nodes that it pins the service to.
            let mut owners = context.pod.metadata.owner_references.iter().flatten();
            *must_exist &=
                !is_system_path(&source.path) && !owners.any(|owner| owner.kind == "DaemonSet");
        }
    }
    spec
}

/// With Compose semantics, these mean the node's own socket if no dockerd has them.
const DOCKER_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

fn is_socket(path: &str) -> bool {
    std::fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket())
}

/// `settings` are those of a pod of Docker's services and containers.
fn source(
    context: &PodContext<'_>,
    settings: Option<&ContainerSettings>,
    volume: &Volume,
) -> Result<VolumeSource, ConfigError> {
    let name = &volume.name;
    if !is_safe_file_name(name) {
        return Err(ConfigError::Invalid { what: "volume name", text: name.clone() });
    }

    if let Some(empty_dir) = &volume.empty_dir {
        let own = settings.and_then(|settings| settings.volumes.get(name));
        return match (empty_dir.medium.as_deref(), own) {
            (Some("Memory"), _) => {
                let limit = empty_dir.size_limit.as_ref().and_then(|limit| bytes(&limit.0).ok());
                let limit = limit.and_then(|limit| u64::try_from(limit).ok()).filter(|&it| it > 0);
                let size_limit = match settings {
                    Some(_) => limit,
                    None => Some(memory_volume_size(context, limit)),
                };
                Ok(VolumeSource::Memory(tmpfs(own, size_limit)))
            }
            (_, Some(own)) => {
                let must_exist = required_volumes(context.pod).contains_key(&own.name);
                Ok(VolumeSource::Docker(VolumeSettings { must_exist, ..own.clone() }))
            }
            (None | Some(""), None) => Ok(VolumeSource::EmptyDir),
            (Some(_), None) => Err(ConfigError::Unsupported("this medium of an emptyDir")),
        };
    }
    if let Some(source) = &volume.host_path {
        // A stack needs no grant for this mount, so it must not change the host.
        let is_of_stack = settings.is_some_and(|it| it.labels.contains_key(LABEL_DOCKER_STACK));
        if is_of_stack && is_time_zone_path(&source.path) && is_only_read(context.pod, name) {
            return Ok(VolumeSource::TimeZone(source.path.clone().into()));
        }
        return Ok(host_path(source.clone(), settings.is_some()));
    }
    if volume.image.is_some() {
        return Ok(VolumeSource::Image);
    }
    if let Some(source) = &volume.csi {
        return Ok(csi::inline(context.pod, name, source));
    }
    if let Some(source) = persistent::source(context, volume) {
        return Ok(source);
    }

    let is_config_map = volume.config_map.is_some();
    let has_files = volume.secret.is_some() || volume.downward_api.is_some();
    if is_config_map || has_files || volume.projected.is_some() {
        return Ok(VolumeSource::Files(FilesSpec {
            is_config_map,
            mount_points: nested::mount_points(context.pod, name),
        }));
    }
    Err(ConfigError::Unsupported("this kind of volume"))
}

fn is_only_read(pod: &Pod, volume: &str) -> bool {
    let mounts = all_containers(pod).flat_map(|container| container.volume_mounts.iter().flatten());
    mounts.filter(|mount| mount.name == volume).all(|mount| mount.read_only == Some(true))
}

fn host_path(mut source: HostPathVolumeSource, is_docker: bool) -> VolumeSource {
    let must_exist = is_docker && source.type_.as_deref().is_none_or(str::is_empty);
    // Docker creates a directory only if nothing is there: it binds files of all kinds.
    source.type_.take_if(|kind| is_docker && kind.as_str() == "DirectoryOrCreate");
    VolumeSource::HostPath { source, must_exist }
}

/// A volume in memory. Without Docker's settings, it is a tmpfs as for Kubernetes' pods, without
/// `noexec`.
fn tmpfs(settings: Option<&VolumeSettings>, size_limit: Option<u64>) -> Tmpfs {
    let Some(settings) = settings else { return Tmpfs { size_limit, ..Tmpfs::default() } };
    let noexec = (!settings.exec).then(|| "noexec".to_owned());
    Tmpfs {
        size_limit,
        mode: Some(settings.mode.unwrap_or(MEMORY_MODE)),
        options: noexec.into_iter().chain(settings.mount_options.iter().cloned()).collect(),
        owner: settings.owner,
    }
}

/// The size of a pod's volume in memory: its `sizeLimit` or half of the node's memory, but as in
/// kubelet no more than the pod's limit and what the node can allocate.
fn memory_volume_size(context: &PodContext<'_>, size_limit: Option<u64>) -> u64 {
    // It is 0 if it cannot be measured.
    let of_node = u64::try_from(context.node_memory_bytes).ok().filter(|bytes| *bytes > 0);
    let of_node = of_node.unwrap_or(u64::MAX);
    let allocatable = of_node.saturating_sub(RESERVED_MEMORY).max(of_node / 2);
    let of_pod = pod_limits(context.pod, None).ok().and_then(|limits| limits.memory_bytes);
    let wanted = size_limit.into_iter().chain(of_pod.filter(|bytes| *bytes > 0)).min();
    wanted.unwrap_or(of_node / 2).min(allocatable)
}

/// The pod's `fsGroup`, which owns its volumes.
pub(super) fn fs_group(pod: &Pod) -> Option<u32> {
    let context = spec(pod).security_context.as_ref()?;
    context.fs_group.and_then(|group| u32::try_from(group).ok())
}

#[cfg(test)]
mod tests {
    use pontoon_model::docker::FileOwner;
    use serde_json::json;

    use super::*;

    #[test]
    fn programs_in_memory_run_only_on_request_as_in_docker() {
        let size_limit = Some(4096);
        let of = |settings| tmpfs(Some(&serde_json::from_value(settings).unwrap()), size_limit);
        let plain = Tmpfs { size_limit, ..Tmpfs::default() };
        let noexec = Tmpfs { mode: Some(0o1777), options: vec!["noexec".into()], ..plain.clone() };
        let owner = FileOwner { uid: 7, gid: 8 };

        assert_eq!(of(json!({})), noexec);
        assert_eq!(of(json!({"owner": owner})), Tmpfs { owner: Some(owner), ..noexec });
        // Volumes of Kubernetes' pods have no settings.
        assert_eq!(tmpfs(None, size_limit), plain);
        assert_eq!(of(json!({"exec": true, "mode": 0o700})), Tmpfs { mode: Some(0o700), ..plain });
    }
}
