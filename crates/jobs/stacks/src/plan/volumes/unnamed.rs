//! Names anonymous volumes and the `VOLUME`s of images, so that they outlive their tasks.
//! A name depends only on the stack, the container, the path and the replica.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pontoon_compose::DesiredService;
use pontoon_docker_types::app::{AppContainer, AppService};
use pontoon_docker_types::spec::{
    DRIVER_DEFAULT_CLASS, DockerContainerSpec, SecretDirectory, TaskMount,
};
use pontoon_image::{Digest, ImageConfig};
use pontoon_model::names::{
    LABEL_DOCKER_STACK, LABEL_EPHEMERAL_VOLUMES, LABEL_EXACT_DEVICE, LABEL_UNNAMED_VOLUME,
    NAMESPACE_DEFAULT,
};
use pontoon_model::stack::{LABEL_PREVIEW_OF, StackName};
use pontoon_model::volumes::absolute_path;
use pontoon_services::mounted::{ACCESS_MODE, Mounted, SLOT};

use super::ImageConfigs;

/// The values of [`LABEL_UNNAMED_VOLUME`].
const OF_IMAGE: &str = "image";
const ANONYMOUS: &str = "anonymous";
/// Directories that a build fills. A volume there, as in `- /app/node_modules`, only shields them
/// from a developer's bind, and a kept one would hide the files of the next image.
const BUILT_DIRECTORIES: [&str; 10] = [
    "node_modules",
    "bower_components",
    "vendor",
    ".venv",
    "venv",
    "__pycache__",
    ".next",
    ".nuxt",
    "dist",
    "_build",
];
/// Directories whose files are not worth a gap in each deployment, and a tie to one node.
const SCRATCH_DIRECTORIES: [&str; 5] = ["/tmp", "/var/tmp", "/run", "/var/run", "/var/cache"];
/// A node refuses an image with more.
const IMAGE_VOLUMES_MAX: usize = 128;
/// How much of a directory's name is in that of its volume.
const STEM_MAX: usize = 24;

/// What the names for one service depend on.
pub(super) struct Naming<'n> {
    pub stack: &'n StackName,
    pub configs: &'n ImageConfigs,
    /// The service as it runs now.
    pub present: Option<&'n AppService>,
    pub is_way_back: bool,
}

impl Naming<'_> {
    /// Returns the specification with the names, and notices. Each run of a job gets new volumes.
    pub(super) fn apply(&self, service: &DesiredService) -> (AppService, Vec<String>) {
        self.apply_to(&service.spec, std::iter::once(&service.name).chain(&service.sidecars))
    }

    /// The same for a specification whose containers have these names in the file.
    pub(super) fn apply_to<'s>(
        &self,
        original: &AppService,
        names: impl Iterator<Item = &'s String>,
    ) -> (AppService, Vec<String>) {
        let (mut spec, mut notices) = (original.clone(), Vec::new());
        if spec.mode.replicated.is_none() && spec.mode.global.is_none() {
            return (spec, notices);
        }

        let kept = self.present.map(Mounted::all).unwrap_or_default();
        for (position, (name, container)) in names.zip(original.containers()).enumerate() {
            let targets = targets(&container.config, &container.directories);
            for (path, origin) in self.paths(name, &container.config, &targets, &kept, &mut notices)
            {
                if !self.can_keep(&spec, &kept) {
                    notices.push(format!(
                        "each replica of {name} starts with a new volume at {path}. Services with \
                         several replicas only keep anonymous volumes in the namespace \
                         {NAMESPACE_DEFAULT}"
                    ));
                    continue;
                }

                let mount = self.mount(&spec, name, &path, origin);
                if kept.iter().all(|volume| volume.mount.source != mount.source) {
                    notices.push(announce(name, &path));
                }
                if let Some(container) = spec.containers_mut().nth(position) {
                    put(&mut container.config, mount);
                }
                stop_first(&mut spec);
            }
        }
        (spec, notices)
    }

    /// Why a service must not start: its replicas would lose the files at a path, and nobody has
    /// said that they may. A service that already runs in this way continues.
    pub(super) fn refusal(&self, service: &DesiredService) -> Option<String> {
        let spec = &service.spec;
        let kept = self.present.map(Mounted::all).unwrap_or_default();
        let is_job = spec.mode.replicated.is_none() && spec.mode.global.is_none();
        if is_job || spec.mode.tasks_at_once() == Some(0) || self.can_keep(spec, &kept) {
            return None;
        }

        let names = std::iter::once(&service.name).chain(&service.sidecars);
        names.zip(spec.containers()).enumerate().find_map(|(position, (name, container))| {
            let paths_of = |container: &AppContainer| {
                let targets = targets(&container.config, &container.directories);
                self.paths(name, &container.config, &targets, &kept, &mut Vec::new())
            };
            let mut paths = paths_of(container);
            if let Some(running) = self.present.and_then(|spec| spec.containers().nth(position)) {
                // An image that can't be read may declare any path.
                self.configs.get(&running.config.image)?;
                let known = paths_of(running);
                paths.retain(|path, _| !known.contains_key(path));
            }
            // The plan asks before it drops a volume that exists.
            let path = paths.into_keys().find(|path| kept.iter().all(|it| it.path() != *path))?;
            Some(format!(
                "each replica of {name} would lose its files at {path} when it's replaced, because \
                 only the namespace {NAMESPACE_DEFAULT} keeps anonymous volumes for several \
                 replicas. Mount a named volume there or run one replica; {}",
                opt_out(&path)
            ))
        })
    }

    /// The paths of a container's unnamed volumes, each with its origin.
    fn paths(
        &self,
        name: &str,
        container: &DockerContainerSpec,
        targets: &[String],
        kept: &[Mounted],
        notices: &mut Vec<String>,
    ) -> BTreeMap<String, &'static str> {
        let config = self.configs.get(&container.image);
        let is_wanted = |path: &String| !is_ephemeral(container, config, path);
        let is_open = |path: &String| {
            is_wanted(path) && !targets.iter().any(|target| Path::new(path).starts_with(target))
        };
        let declared = config.into_iter().flat_map(|config| &config.volumes);
        let declared = declared.take(IMAGE_VOLUMES_MAX).map(|path| absolute_path(path));
        let mut of_image = BTreeSet::from_iter(declared.filter(is_open));

        // No other image takes a volume away, unless the deployment that added it has failed.
        let is_own = |volume: &&Mounted| {
            is_of_image(volume) && volume.mount.source.starts_with(&self.stem(name, &volume.path()))
        };
        let former = kept.iter().filter(is_own).filter(|_| config.is_none() || !self.is_way_back);
        for path in former.map(Mounted::path).filter(is_open) {
            if of_image.insert(path.clone()) && config.is_some() {
                let advice = opt_out(&path);
                notices.push(format!(
                    "{name} still has a volume at {path}, although the image no longer declares \
                     that path as a VOLUME; {advice}"
                ));
            }
        }

        let anonymous = container.mounts.iter().filter(|mount| is_anonymous(mount));
        let anonymous = anonymous.map(|mount| absolute_path(&mount.target)).filter(is_wanted);
        let of_image = of_image.into_iter().map(|path| (path, OF_IMAGE));
        of_image.chain(anonymous.map(|path| (path, ANONYMOUS))).collect()
    }

    /// Other namespaces have only claims, which all tasks of a service share.
    fn can_keep(&self, spec: &AppService, kept: &[Mounted]) -> bool {
        let had_one = self.present.is_some_and(|present| present.mode.tasks_at_once() == Some(1));
        match spec.mode.tasks_at_once() {
            _ if self.stack.namespace == NAMESPACE_DEFAULT => true,
            Some(0) => had_one || kept.iter().any(Mounted::is_unnamed),
            replicas => replicas == Some(1),
        }
    }

    /// The data is found by this name, so it must never change.
    fn stem(&self, container: &str, path: &str) -> String {
        let directory = path.rsplit('/').next().unwrap_or_default().chars();
        let directory =
            String::from_iter(directory.filter(char::is_ascii_alphanumeric).take(STEM_MAX));
        let stack = &self.stack.name;
        let digest = Digest::of(format!("{stack}:{container}:{path}").as_bytes()).short();
        format!("{stack}_{container}-{directory}-{digest:.6}")
    }

    fn mount(&self, spec: &AppService, name: &str, path: &str, origin: &str) -> TaskMount {
        let mut mount = TaskMount::volume(&self.stem(name, path), path);
        let options = &mut mount.volume_options;
        options.labels.insert(LABEL_DOCKER_STACK.to_owned(), self.stack.label());
        options.labels.insert(LABEL_UNNAMED_VOLUME.to_owned(), origin.to_owned());

        let is_preview = spec.labels.contains_key(LABEL_PREVIEW_OF);
        if self.stack.namespace == NAMESPACE_DEFAULT && !is_preview {
            options.labels.insert(LABEL_EXACT_DEVICE.to_owned(), "true".to_owned());
            if spec.mode.replicated.is_some() {
                mount.source = format!("{}-{SLOT}", mount.source);
            }
        } else {
            let driver = &mut options.driver_config;
            DRIVER_DEFAULT_CLASS.clone_into(&mut driver.name);
            driver.options.insert(ACCESS_MODE.to_owned(), "ReadWriteOncePod".to_owned());
        }
        mount
    }
}

fn announce(name: &str, path: &str) -> String {
    format!(
        "{name} keeps {path} in a volume, so each replica stays on its node and stops before its \
         replacement starts; {}",
        opt_out(path)
    )
}

fn opt_out(paths: &str) -> String {
    format!(
        "if you don't need this data, set the label {LABEL_EPHEMERAL_VOLUMES}={paths}. A \
         replica's data is then deleted when the replica is removed"
    )
}

pub(super) fn is_of_image(volume: &Mounted) -> bool {
    let origin = volume.mount.volume_options.labels.get(LABEL_UNNAMED_VOLUME);
    origin.is_some_and(|origin| origin == OF_IMAGE)
}

/// Whether each task is meant to get a new unnamed volume at this path.
pub(super) fn is_ephemeral(
    container: &DockerContainerSpec,
    image: Option<&ImageConfig>,
    path: &str,
) -> bool {
    let of_image = || image?.labels.as_ref()?.get(LABEL_EPHEMERAL_VOLUMES);
    let label = container.labels.get(LABEL_EPHEMERAL_VOLUMES).or_else(of_image);
    let mut listed = label.into_iter().flat_map(|label| label.split(',')).map(str::trim);

    listed.any(|item| item == "all" || absolute_path(item) == path)
        || SCRATCH_DIRECTORIES.iter().any(|directory| Path::new(path).starts_with(directory))
        || BUILT_DIRECTORIES.iter().any(|directory| Path::new(path).ends_with(directory))
}

fn is_anonymous(mount: &TaskMount) -> bool {
    mount.is_volume()
        && mount.source.is_empty()
        && !mount.read_only
        && mount.volume_options.driver_config.options.is_empty()
}

/// The paths at which a container mounts something. They replace the `VOLUME`s there and below.
fn targets(container: &DockerContainerSpec, directories: &[SecretDirectory]) -> Vec<String> {
    let directories = directories.iter().map(|directory| &directory.target);
    let mounts = container.mounts.iter().map(|mount| &mount.target);
    let secrets = container.secrets.iter().map(|secret| &secret.file.name);
    let configs = container.configs.iter().map(|config| &config.file.name);
    mounts.chain(secrets).chain(configs).chain(directories).cloned().collect()
}

/// Adds a mount, or replaces the anonymous volume at its path.
fn put(container: &mut DockerContainerSpec, mut mount: TaskMount) {
    match container.mounts.iter_mut().find(|other| absolute_path(&other.target) == mount.target) {
        Some(anonymous) => {
            mount.volume_options.no_copy = anonymous.volume_options.no_copy;
            *anonymous = mount;
        }
        None => container.mounts.push(mount),
    }
}

/// Whatever the file says: its author has not chosen to let two tasks open these files.
fn stop_first(spec: &mut AppService) {
    for config in [&mut spec.update_config, &mut spec.rollback_config].into_iter().flatten() {
        if config.order == "start-first" {
            "stop-first".clone_into(&mut config.order);
            config.parallelism = config.parallelism.max(1);
        }
    }
}
