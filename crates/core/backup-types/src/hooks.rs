//! What a pod says about the commands that backups run in it: its hook, and its dump.
//!
//! The options are annotations of a pod, or labels of one of Docker's containers. Whoever can set
//! these can already run any program in the pod. That is not so for the annotations of a claim.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeMount};

use pontoon_database_engines::DumpPreset;
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::docker_volumes::mounted_by_name;
use pontoon_model::names::{
    ANNOTATION_BACKUP_DUMP, ANNOTATION_BACKUP_DUMP_VOLUME, ANNOTATION_BACKUP_HOOK,
    ANNOTATION_BACKUP_HOOK_CONTAINER, ANNOTATION_BACKUP_HOOK_TIMEOUT, ANNOTATION_BACKUP_LOAD,
    ANNOTATION_CONTAINER,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::claim_name;

/// The longest time limit, and the default for a dump.
const TIMEOUT_MAX: Duration = Duration::from_hours(6);

/// The value of a pod's annotation, or else of its label in Docker.
#[must_use]
pub fn option(pod: &Pod, name: &str) -> Option<String> {
    let annotated = pod.metadata.annotations.as_ref()?.get(name).cloned();
    annotated.or_else(|| docker_settings(pod)?.labels.remove(name))
}

/// The time limit that a pod states for its hook and its dump.
///
/// # Errors
/// When the limit is invalid.
pub fn timeout(pod: &Pod) -> Result<Option<Duration>, String> {
    let Some(text) = option(pod, ANNOTATION_BACKUP_HOOK_TIMEOUT) else { return Ok(None) };
    let limit = pontoon_units::parse_seconds(&text)
        .and_then(|count| u64::try_from(count).ok())
        .map(Duration::from_secs);
    match limit {
        Some(limit) if !limit.is_zero() && limit <= TIMEOUT_MAX => Ok(Some(limit)),
        _ => Err(format!("{ANNOTATION_BACKUP_HOOK_TIMEOUT} is not a time from 1s to 6h")),
    }
}

/// How a dump is made and loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DumpMethod {
    Preset(DumpPreset),
    Commands { dump: String, load: String },
}

/// A dump that is saved in place of the files of one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DumpOptions {
    pub method: DumpMethod,
    pub container: String,
    /// The volume's name in the pod, and its path in the container.
    pub volume: String,
    pub mount_path: String,
    pub timeout: Duration,
}

/// Whether a mount's subpath has all the data of a volume that stands for a path of a project.
fn is_project_path(pod: &Pod, mount: &VolumeMount) -> bool {
    let top = || {
        let settings = docker_settings(pod)?;
        let volume = &settings.volumes.get(&mount.name)?.name;
        Some(settings.compose?.uploads.remove(volume)?.top)
    };
    mount.sub_path.is_some() && mount.sub_path == top()
}

impl DumpOptions {
    /// The dump that a pod asks for.
    ///
    /// # Errors
    /// When the options cannot work. The pod's volumes are saved as files then.
    pub fn of(pod: &Pod) -> Result<Option<Self>, String> {
        let Some(dump) = option(pod, ANNOTATION_BACKUP_DUMP) else {
            let mut dependent = [ANNOTATION_BACKUP_LOAD, ANNOTATION_BACKUP_DUMP_VOLUME].into_iter();
            return match dependent.find(|name| option(pod, name).is_some()) {
                Some(name) => Err(format!("{name} needs {ANNOTATION_BACKUP_DUMP}")),
                None => Ok(None),
            };
        };

        let load = option(pod, ANNOTATION_BACKUP_LOAD).filter(|load| !load.trim().is_empty());
        let method = match (DumpPreset::named(dump.trim()), load) {
            (Some(preset), None) => DumpMethod::Preset(preset),
            (None, Some(load)) => DumpMethod::Commands { dump, load },
            (Some(_), Some(_)) => {
                return Err(format!("a preset takes no {ANNOTATION_BACKUP_LOAD}"));
            }
            (None, None) => {
                return Err(format!(
                    "{ANNOTATION_BACKUP_DUMP} is not postgres, mariadb or mysql, so it needs a command in {ANNOTATION_BACKUP_LOAD}"
                ));
            }
        };
        Self::with_method(pod, method).map(Some)
    }

    /// The dump that a pod would have with this method.
    ///
    /// # Errors
    /// When the method cannot work for the pod.
    pub fn with_method(pod: &Pod, method: DumpMethod) -> Result<Self, String> {
        let mounts = data_mounts(pod);
        let (container, mount) = choose_mount(pod, &method, &mounts)?;
        if let DumpMethod::Preset(DumpPreset { name, conflicts, needs, .. }) = &method
            && let Some(set) = conflicts.iter().find(|name| variable(container, name).is_some())
        {
            return Err(format!("the preset {name} needs {needs}, but {set} is set"));
        }

        let parts = [&mount.sub_path, &mount.sub_path_expr];
        if parts.into_iter().flatten().any(|part| !part.is_empty()) && !is_project_path(pod, mount)
        {
            let path = &mount.mount_path;
            return Err(format!("a dump replaces a whole volume, but {path} is a subpath"));
        }
        let has_other_volumes = mounts.iter().any(|(_, other)| other.name != mount.name);
        if !has_other_volumes && option(pod, ANNOTATION_BACKUP_HOOK).is_some() {
            return Err(format!("beside a dump, {ANNOTATION_BACKUP_HOOK} needs a second volume"));
        }

        Ok(Self {
            method,
            container: container.name.clone(),
            volume: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            timeout: timeout(pod)?.unwrap_or(TIMEOUT_MAX),
        })
    }

    /// The container and the mount that have a pod's PostgreSQL data, whether or not a dump could
    /// replace that volume.
    #[must_use]
    pub fn of_postgres_data(pod: &Pod) -> Option<Self> {
        let method = DumpMethod::Preset(DumpPreset::POSTGRES);
        let (container, mount) = choose_mount(pod, &method, &data_mounts(pod)).ok()?;
        Some(Self {
            method,
            container: container.name.clone(),
            volume: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            timeout: TIMEOUT_MAX,
        })
    }

    /// Whether the pod's dump replaces the volume of this claim, which may have a name in Docker.
    #[must_use]
    pub fn replaces(
        &self,
        pod: &Pod,
        node_uid: Option<&str>,
        claim: &str,
        docker_name: Option<&str>,
    ) -> bool {
        let named = mounted_by_name(pod, pod.node_name().unwrap_or_default(), node_uid);
        match named.get(&self.volume) {
            Some(volume) => docker_name == Some(volume.name.as_str()),
            None => claim_of(pod, &self.volume).as_deref() == Some(claim),
        }
    }
}

type Mount<'a> = (&'a Container, &'a VolumeMount);

/// The writable mounts of claims, and of Docker's named volumes.
fn data_mounts(pod: &Pod) -> Vec<Mount<'_>> {
    let named = docker_settings(pod).map(|settings| settings.volumes).unwrap_or_default();
    let has_data = |name: &str| {
        claim_of(pod, name).is_some()
            || named.get(name).is_some_and(|volume| !volume.name.is_empty())
    };

    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let mounts = containers.flat_map(|container| {
        container.volume_mounts.iter().flatten().map(move |mount| (container, mount))
    });
    mounts.filter(|(_, mount)| mount.read_only != Some(true) && has_data(&mount.name)).collect()
}

/// The mount that the options name, or that has a preset's data directory, or the only one.
fn choose_mount<'a>(
    pod: &Pod,
    method: &DumpMethod,
    mounts: &[Mount<'a>],
) -> Result<Mount<'a>, String> {
    let mut mounts = mounts.to_vec();
    if let Some(name) = option(pod, ANNOTATION_BACKUP_HOOK_CONTAINER) {
        mounts.retain(|(container, _)| container.name == name);
    }
    if let Some(path) = option(pod, ANNOTATION_BACKUP_DUMP_VOLUME) {
        let is_meant = |(_, mount): &Mount<'_>| Path::new(&mount.mount_path) == Path::new(&path);
        return mounts.into_iter().find(is_meant).ok_or_else(|| {
            format!("{ANNOTATION_BACKUP_DUMP_VOLUME} is not the path of a writable volume")
        });
    }

    if let DumpMethod::Preset(preset) = method {
        let above = mounts.iter().rev().filter(|(container, mount)| {
            let own = preset.directory_variable.and_then(|name| variable(container, name));
            Path::new(own.unwrap_or(preset.data_directory)).starts_with(&mount.mount_path)
        });
        if let Some(nearest) = above.max_by_key(|(_, mount)| mount.mount_path.len()) {
            return Ok(*nearest);
        }
    }
    match mounts.first() {
        None => Err("the container of the dump has no writable volume".to_owned()),
        Some(first) if mounts.iter().all(|(_, mount)| mount.name == first.1.name) => Ok(*first),
        Some(_) => Err(format!(
            "{ANNOTATION_BACKUP_DUMP_VOLUME} must give the path of the volume that the dump replaces"
        )),
    }
}

fn claim_of(pod: &Pod, name: &str) -> Option<String> {
    let volumes: &[Volume] = pod.spec.as_ref()?.volumes.as_deref()?;
    claim_name(pod.metadata.name.as_deref()?, volumes.iter().find(|volume| volume.name == name)?)
}

/// The value of a container's variable; empty if it comes from elsewhere.
fn variable<'a>(container: &'a Container, name: &str) -> Option<&'a str> {
    let found = container.env.iter().flatten().find(|variable| variable.name == name)?;
    Some(found.value.as_deref().unwrap_or_default())
}

fn docker_settings(pod: &Pod) -> Option<ContainerSettings> {
    annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)
}

#[cfg(test)]
mod tests;
