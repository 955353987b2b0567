//! The volumes that stand for paths of a project. A path below another one is in the same volume.
//! A path keeps the volume that it has, even if a later file mounts only a part of it, or its
//! parent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use pontoon_docker_types::spec::{DRIVER_DEFAULT_CLASS, TaskMount};
use pontoon_model::docker::VolumeUpload;
use pontoon_model::names::{LABEL_EXACT_DEVICE, LABEL_PROJECT_PATH};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::binds::RelativeBind;
use crate::files::{KeptProject, normal, relative};
use crate::objects::ProjectScope;
use crate::service::{DeclaredObjects, StackService};

/// How much of a path is in the name of its volume.
const STEM_MAX: usize = 32;

/// A path of the project that is a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectPath {
    /// The path from the directory of the first Compose file, which is `.` itself.
    pub key: String,
    /// Where the project has it.
    pub source: PathBuf,
    /// A mount of the volume. Its subpath is what stands for the path.
    pub mount: TaskMount,
    /// The paths in it that no service sees, because each mounts something else there.
    pub skipped: BTreeSet<String>,
    /// The services that mount all of it, each with the path in its container.
    pub users: Vec<(String, String)>,
    pub is_written: bool,
    /// Whether a service with it runs on several nodes.
    pub is_spread: bool,
}

impl ProjectPath {
    /// As users write it.
    #[must_use]
    pub fn shown(&self) -> String {
        if self.key == "." || self.key.starts_with("..") {
            self.key.clone()
        } else {
            format!("./{}", self.key)
        }
    }

    /// The name of the directory or file in the volume.
    #[must_use]
    pub fn top(&self) -> &str {
        &self.mount.volume_options.subpath
    }
}

pub(super) struct ProjectVolumes<'v> {
    scope: &'v ProjectScope<'v>,
    kept: &'v KeptProject,
    objects: &'v DeclaredObjects,
    earlier: BTreeSet<PathBuf>,
    used: BTreeMap<PathBuf, ProjectPath>,
}

impl<'v> ProjectVolumes<'v> {
    pub(super) fn new(
        scope: &'v ProjectScope<'v>,
        kept: &'v KeptProject,
        objects: &'v DeclaredObjects,
    ) -> Self {
        let earlier = kept.volumes.keys().map(|key| normal(&kept.anchor.join(key))).collect();
        Self { scope, kept, objects, earlier, used: BTreeMap::new() }
    }

    /// Whether a path is in a volume that some service mounts.
    pub(super) fn has(&self, path: &Path) -> bool {
        path.ancestors().any(|root| self.used.contains_key(root))
    }

    pub(super) fn mount(&mut self, bind: &RelativeBind, service: &mut StackService) {
        let is_root = |path: &&Path| self.earlier.contains(*path) || self.used.contains_key(*path);
        let root = bind.path.ancestors().find(is_root).unwrap_or(&bind.path);
        self.mount_part(root, bind, service);

        for nested in self.earlier.clone() {
            let Ok(rest) = nested.strip_prefix(&bind.path) else { continue };
            if nested != bind.path && !bind.covered.iter().any(|path| rest.starts_with(path)) {
                let target = Path::new(&bind.target).join(rest).display().to_string();
                let part = RelativeBind {
                    path: nested.clone(),
                    target,
                    covered: Vec::new(),
                    ..bind.clone()
                };
                self.mount_part(&nested, &part, service);
            }
        }
    }

    fn mount_part(&mut self, root: &Path, bind: &RelativeBind, service: &mut StackService) {
        let rest = bind.path.strip_prefix(root).unwrap_or(Path::new(""));
        let covered = BTreeSet::from_iter(
            bind.covered.iter().map(|path| rest.join(path).display().to_string()),
        );
        let new = ProjectPath { skipped: covered.clone(), ..self.new_path(root) };
        let path = self.used.entry(root.to_owned()).or_insert(new);
        path.skipped.retain(|skipped| {
            covered.contains(skipped)
                || !(Path::new(skipped).starts_with(rest) || rest.starts_with(skipped))
        });
        path.is_written |= !bind.is_read_only;
        path.is_spread |= !service.spec.fits_one_node();
        if bind.path == root {
            path.users.push((service.name.clone(), bind.target.clone()));
        }

        let mut mount = TaskMount {
            target: bind.target.clone(),
            read_only: bind.is_read_only,
            ..path.mount.clone()
        };
        mount.volume_options.subpath =
            Path::new(path.top()).iter().chain(rest).collect::<PathBuf>().display().to_string();
        let record = self.kept.volumes.get(&path.key).cloned().unwrap_or_default();
        let upload = VolumeUpload {
            top: path.top().to_owned(),
            id: record.upload,
            node: record.node,
            serial: 0,
        };
        let container = &mut service.spec.container;
        container.compose.get_or_insert_default().uploads.insert(mount.source.clone(), upload);
        container.config.mounts.push(mount);
    }

    fn new_path(&self, root: &Path) -> ProjectPath {
        let key = relative(root, &self.kept.anchor).display().to_string();
        let key = if key.is_empty() { ".".to_owned() } else { key };
        let name = volume_key(&key);
        let mut mount = TaskMount::volume(&self.scope.scoped(&name), "");
        let options = &mut mount.volume_options;
        let top = Path::new(&key).file_name().and_then(|name| name.to_str());
        top.filter(|name| !name.starts_with(".pontoon"))
            .unwrap_or("project")
            .clone_into(&mut options.subpath);

        // The file can declare a volume with this key, to give it labels or a size.
        let mut declared =
            self.objects.volumes.get(&name).map(|it| it.options.clone()).unwrap_or_default();
        options.labels = self.scope.labels(declared.labels);
        options.labels.insert(LABEL_PROJECT_PATH.to_owned(), key.clone());
        if self.scope.has_claims() {
            let needed = self.kept.volumes.get(&key).map_or(0, |record| record.size).max(1);
            let size = declared.driver_config.options.remove("size");
            DRIVER_DEFAULT_CLASS.clone_into(&mut options.driver_config.name);
            options
                .driver_config
                .options
                .insert("size".to_owned(), size.unwrap_or(format!("{needed}Gi")));
        } else {
            options.labels.insert(LABEL_EXACT_DEVICE.to_owned(), "true".to_owned());
        }
        ProjectPath { key, source: root.to_owned(), mount, ..ProjectPath::default() }
    }

    pub(super) fn into_paths(self) -> Vec<ProjectPath> {
        let mut paths = Vec::from_iter(self.used.values().cloned());
        for path in &mut paths {
            let nested = self.used.keys().filter_map(|other| other.strip_prefix(&path.source).ok());
            path.skipped.extend(
                nested.map(|rest| rest.display().to_string()).filter(|rest| !rest.is_empty()),
            );
            if self.kept.anchor.starts_with(&path.source) {
                path.skipped.insert(".git".to_owned());
            }
        }
        paths
    }
}

/// The name of a path's volume, without that of the stack. It finds the data, so it must never
/// change.
fn volume_key(path: &str) -> String {
    let words = path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let stem = Vec::from_iter(words).join("-");
    let stem = if stem.is_empty() { "project" } else { &stem };
    let digest = Sha256::digest(path);
    format!("{stem:.STEM_MAX$}-{}", HEXLOWER.encode(&digest[..3]))
}
