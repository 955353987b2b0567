//! The paths at which containers keep files, and what their labels say about backups of these.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use serde::{Deserialize, Serialize};

use crate::docker::{ContainerSettings, VolumeSettings, annotation, docker_name};
use crate::docker_volumes::is_container;
use crate::names::{
    ANNOTATION_BACKUP, ANNOTATION_BACKUP_EXCLUDE, ANNOTATION_BACKUP_PATHS, ANNOTATION_CONTAINER,
    LABEL_DOCKER_SERVICE, LABEL_POD_TEMPLATE_HASH, NAMESPACE_DEFAULT,
};

/// Precedes the name of a container of `docker run` in [`MountedPath::user`].
pub const CONTAINER_PREFIX: &str = "container ";
/// The most paths in a label. Further ones are listed as not saved.
const ENTRIES_MAX: usize = 64;

type Labels = BTreeMap<String, String>;

/// Where the files of a path are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathKind {
    /// In a path of the host.
    Bind,
    Claim,
    /// In a named volume of Docker.
    Volume,
    /// In a volume that ends with its task.
    Anonymous,
    /// In a `VOLUME` of the image, for which the pod has no lasting storage.
    Image,
    /// On an NFS server.
    Share,
    /// In a directory that is meant to end with its pod.
    Scratch,
    /// In memory, or in objects of the cluster.
    Memory,
    /// A label names the path, but nothing is mounted there.
    #[default]
    #[serde(other)]
    Unknown,
}

/// What a label asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Wish {
    Save,
    #[default]
    Unstated,
    Exclude,
}

/// One mount of one user.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MountedPath {
    pub wish: Wish,
    pub kind: PathKind,
    /// The path of a bind on the host, or the address of a share.
    pub source: String,
    /// See [`user_of`].
    pub user: String,
    /// The path in the container.
    pub target: String,
    /// The name of the volume in Docker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_read_only: bool,
    /// What follows the path in the label, such as `pause=30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub option: Option<String>,
    /// The source without symbolic links, if the node has found that it can be saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolved: Option<String>,
    /// Why the label has no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mistake: Option<String>,
}

impl MountedPath {
    #[must_use]
    pub fn new(kind: PathKind, user: &str, target: &str) -> Self {
        Self { kind, user: user.to_owned(), target: normal_path(target), ..Self::default() }
    }

    /// The mounts that the pod itself shows.
    #[must_use]
    pub fn of_pod(pod: &Pod) -> Vec<Self> {
        Self::with_images(pod, &|_| Vec::new())
    }

    /// Like [`Self::of_pod`], with the `VOLUME`s of each container's image.
    #[must_use]
    pub fn with_images(pod: &Pod, volumes_of: &dyn Fn(&Container) -> Vec<String>) -> Vec<Self> {
        // A one-off task only visits the paths of its service.
        let Some(spec) = pod.spec.as_ref().filter(|_| !crate::one_off::is_one_off(pod)) else {
            return Vec::new();
        };
        let annotations = pod.metadata.annotations.as_ref();
        let docker: ContainerSettings =
            annotation(annotations, ANNOTATION_CONTAINER).unwrap_or_default();
        let (user, mut paths) = (user_of(pod), Vec::new());

        for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
            let sidecar = docker.sidecars.get(&container.name);
            let mut own = Vec::new();
            for mount in container.volume_mounts.iter().flatten() {
                let mut volumes = spec.volumes.iter().flatten();
                let Some(volume) = volumes.find(|volume| volume.name == mount.name) else {
                    continue;
                };
                let settings = sidecar.and_then(|sidecar| sidecar.volumes.get(&mount.name));

                let mut path = Self::new(PathKind::Memory, &user, &mount.mount_path);
                path.is_read_only = mount.read_only == Some(true);
                path.set_volume(volume, settings.or(docker.volumes.get(&mount.name)));
                own.push(path);
            }

            // An init container often borrows the client of a database's image.
            if spec.containers.iter().any(|main| main.name == container.name) {
                add_image_volumes(&mut own, &user, &volumes_of(container));
            }
            if let Some(sidecar) = sidecar {
                apply_labels(&mut own, &user, &sidecar.labels);
            }
            paths.extend(own);
        }

        for labels in [&docker.labels].into_iter().chain(annotations) {
            apply_labels(&mut paths, &user, labels);
        }
        paths
    }

    fn set_volume(&mut self, volume: &Volume, docker: Option<&VolumeSettings>) {
        let is_on_disk =
            volume.empty_dir.as_ref().is_some_and(|dir| dir.medium.as_deref() != Some("Memory"));
        if let Some(host) = &volume.host_path {
            (self.kind, self.source) = (PathKind::Bind, normal_path(&host.path));
        } else if let Some(nfs) = &volume.nfs {
            (self.kind, self.source) = (PathKind::Share, format!("{}:{}", nfs.server, nfs.path));
            self.is_read_only |= nfs.read_only == Some(true);
        } else if volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some() {
            self.kind = PathKind::Claim;
        } else if let Some(docker) = docker.filter(|_| is_on_disk) {
            self.volume = Some(docker.name.clone()).filter(|name| !name.is_empty());
            self.set_options(&docker.options, &docker.labels);
        } else if is_on_disk || volume.csi.as_ref().is_some_and(|csi| csi.read_only != Some(true)) {
            self.kind = PathKind::Scratch;
        }
    }

    /// Takes the kind from the options and labels of a volume of Docker.
    pub fn set_options(&mut self, options: &Labels, labels: &Labels) {
        let option = |name: &str| options.get(name).map_or("", String::as_str);
        let (device, words) = (option("device"), Vec::from_iter(option("o").split(',')));
        let server = words.iter().find_map(|word| word.strip_prefix("addr="));
        let server = server.filter(|_| device.starts_with(':')).unwrap_or_default();

        (self.kind, self.source) = match option("type") {
            "" if self.volume.is_some() => (PathKind::Volume, String::new()),
            "" => (PathKind::Anonymous, String::new()),
            "none" => (PathKind::Bind, normal_path(device)),
            "tmpfs" => (PathKind::Memory, String::new()),
            _ => (PathKind::Share, format!("{server}{device}")),
        };
        self.is_read_only |= words.contains(&"ro");

        let is_opted_out = labels.get(ANNOTATION_BACKUP).is_some_and(|value| value == "false");
        if is_opted_out && self.kind != PathKind::Volume && self.wish == Wish::Unstated {
            self.wish = Wish::Exclude;
        }
    }
}

fn add_image_volumes(paths: &mut Vec<MountedPath>, user: &str, targets: &[String]) {
    for target in targets {
        let above = paths.iter_mut().filter(|path| Path::new(target).starts_with(&path.target));
        match above.max_by_key(|path| path.target.len()) {
            Some(path) if path.kind == PathKind::Scratch => path.kind = PathKind::Image,
            Some(_) => {}
            None => paths.push(MountedPath::new(PathKind::Image, user, target)),
        }
    }
}

/// Gives each path the wish in these labels. A path that both labels name is saved.
pub fn apply_labels(paths: &mut Vec<MountedPath>, user: &str, labels: &Labels) {
    for (key, wish) in
        [(ANNOTATION_BACKUP_EXCLUDE, Wish::Exclude), (ANNOTATION_BACKUP_PATHS, Wish::Save)]
    {
        let entries = labels.get(key).into_iter().flat_map(|text| text.split(','));
        for entry in entries.map(str::trim).filter(|entry| !entry.is_empty()).take(ENTRIES_MAX) {
            let (target, option) =
                entry.split_once(':').map_or((entry, None), |(path, option)| (path, Some(option)));
            let target = normal_path(target);
            if paths.iter().all(|path| path.target != target) {
                paths.push(MountedPath::new(PathKind::Unknown, user, &target));
            }

            for path in paths.iter_mut().filter(|path| path.target == target) {
                (path.wish, path.option) = (wish, option.map(str::to_owned));
            }
        }
    }
}

/// Without repeated or trailing slashes.
#[must_use]
pub fn normal_path(path: &str) -> String {
    Path::new(path).components().collect::<PathBuf>().to_string_lossy().into_owned()
}

/// The name of a pod's service or container in Docker, or `NAMESPACE/WORKLOAD`. The pods that
/// replace this one have the same.
#[must_use]
pub fn user_of(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    let label = |name: &str| metadata.labels.as_ref()?.get(name);
    let [namespace, name] =
        [&metadata.namespace, &metadata.name].map(|text| text.as_deref().unwrap_or_default());
    if namespace == NAMESPACE_DEFAULT {
        let annotations = metadata.annotations.as_ref();
        if is_container(pod) {
            return format!("{CONTAINER_PREFIX}{}", docker_name(name, annotations));
        } else if let Some(service) = label(LABEL_DOCKER_SERVICE) {
            return docker_name(service, annotations).to_owned();
        }
    }

    let mut owners = metadata.owner_references.iter().flatten();
    let Some(owner) = owners.find(|owner| owner.controller == Some(true)) else {
        return format!("{namespace}/{name}");
    };
    // A ReplicaSet ends with the hash of its template, and the Job of a CronJob with a time.
    let is_generated = |(_, suffix): &(&str, &str)| match owner.kind.as_str() {
        "Job" => suffix.len() >= 8 && suffix.bytes().all(|byte| byte.is_ascii_digit()),
        _ => label(LABEL_POD_TEMPLATE_HASH).is_some_and(|hash| hash == suffix),
    };
    let stem = owner.name.rsplit_once('-').filter(is_generated).map(|(stem, _)| stem);
    format!("{namespace}/{}", stem.unwrap_or(&owner.name))
}
