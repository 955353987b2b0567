//! Translates a pod's volumes from the Kubernetes API for [`pontoon_mounts`], which sets them up:
//! their [sources], the [files] from API objects, and the mounts of each container.

pub(crate) mod csi;
pub(crate) mod directories;
pub(crate) mod files;
mod nested;
pub(crate) mod persistent;
pub(crate) mod sources;
pub(crate) mod tokens;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent_state::pod_spec::spec;
use pontoon_container::{HostDevice, Mount, MountKind, MountPropagation};
use pontoon_model::docker::ContainerSettings;
use pontoon_model::stack_volumes::is_time_zone_path;
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::{Medium, PodDirs, PreparedVolume, SubPath, in_current_version};

use crate::container::ConfigError;
use crate::container::environment::EnvironmentVariables;
use crate::container::expand::expand;

/// A container's volume mounts, and the `subPath`s that must be bind-mounted in the sandbox before:
/// the container then mounts their targets.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ContainerMounts {
    pub mounts: Vec<Mount>,
    pub sub_paths: Vec<SubPath>,
    /// The propagation of the mounts, by target.
    pub propagation: BTreeMap<String, MountPropagation>,
    /// Its `volumeDevices`.
    pub block_devices: Vec<HostDevice>,
}

/// Computes the volume mounts of `container`.
pub(crate) fn mounts(
    container: &Container,
    volumes: &BTreeMap<String, PreparedVolume>,
    variables: &EnvironmentVariables,
    dirs: &PodDirs,
) -> Result<ContainerMounts, ConfigError> {
    let block_devices = csi::devices(container, volumes)?;
    let mut result = ContainerMounts { block_devices, ..ContainerMounts::default() };
    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        if mount.recursive_read_only.as_deref() == Some("Enabled") {
            return Err(ConfigError::Unsupported("recursiveReadOnly Enabled"));
        }
        let volume = volumes
            .get(&mount.name)
            .ok_or_else(|| ConfigError::NoObject { kind: "volume", name: mount.name.clone() })?;
        // Many distributions have no /etc/timezone. The container then keeps the image's.
        if volume.path.to_str().is_some_and(is_time_zone_path) && !volume.path.is_file() {
            continue;
        }
        let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let sub_path = non_empty(&mount.sub_path).or_else(|| {
            non_empty(&mount.sub_path_expr).map(|text| expand(&text, |name| variables.get(name)))
        });
        let source = match sub_path {
            None => volume.path.clone(),
            Some(path) => {
                let target = dirs.sub_path(&container.name, index);
                let has_versions = volume.read_only && volume.path.starts_with(&dirs.run);
                let path = match has_versions && volume.medium == Medium::Directory {
                    true => in_current_version(&volume.path, path),
                    false => path,
                };
                let sub_path = SubPath::new(&volume.path, &path, &target)
                    .ok_or_else(|| ConfigError::Invalid { what: "subPath", text: path.clone() })?;
                result.sub_paths.push(sub_path);
                target
            }
        };
        let propagation = match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => Some(MountPropagation::HostToContainer),
            // Elsewhere than on the node's disk, the volume exists only in the sandbox.
            Some("Bidirectional") if source.starts_with(&dirs.run) => {
                let what = "Bidirectional mountPropagation of a subPath or of a volume that is not on the node's disk";
                return Err(ConfigError::Unsupported(what));
            }
            Some("Bidirectional") => Some(MountPropagation::Bidirectional),
            _ => None,
        };
        let target = absolute_path(&mount.mount_path);
        if target == "/" {
            return Err(ConfigError::Invalid { what: "mountPath", text: mount.mount_path.clone() });
        }
        result.propagation.extend(propagation.map(|propagation| (target.clone(), propagation)));
        result.mounts.push(Mount {
            target,
            kind: MountKind::Bind { source },
            read_only: volume.read_only || mount.read_only.unwrap_or(false),
        });
    }
    Ok(result)
}

/// Lets the mounts in a container's `rshared` binds appear on the host.
pub(crate) fn share_binds(
    settings: &ContainerSettings,
    pod: &Pod,
    container: &Container,
    propagation: &mut BTreeMap<String, MountPropagation>,
) {
    let volumes = spec(pod).volumes.iter().flatten().filter(|volume| volume.host_path.is_some());
    let shared = volumes.filter(|it| settings.volumes.get(&it.name).is_some_and(|own| own.shared));
    for volume in shared {
        for mount in container.volume_mounts.iter().flatten().filter(|it| it.name == volume.name) {
            if let Some(found) = propagation.get_mut(&absolute_path(&mount.mount_path)) {
                *found = MountPropagation::Bidirectional;
            }
        }
    }
}

#[cfg(test)]
mod tests;
