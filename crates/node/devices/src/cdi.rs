//! The Container Device Interface. A vendor's tool writes specs, which say what a container needs
//! for a device such as `nvidia.com/gpu=0`.
//!
//! The specs are read anew for each container that has such a device. So they cost nothing
//! otherwise, and a change applies to the next container. All functions block.

mod edits;
mod spec;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use pontoon_container::ContainerSpec;
use pontoon_model::docker::DeviceMapping;

pub(crate) use edits::set_variable;
use spec::{Device, Spec};

pub(crate) const NVIDIA_GPUS: &str = "nvidia.com/gpu";
/// The kinds that `gpu` stands for: the first one that the node has.
const GPU_KINDS: [&str; 3] = [NVIDIA_GPUS, "amd.com/gpu", "intel.com/gpu"];
const ALL: &str = "all";
/// The maximum number of specs in a directory.
const FILES_MAX: usize = 1024;
/// How many of the node's devices an error lists.
const LISTED_MAX: usize = 12;

/// Why a container cannot have a device.
#[derive(Debug, thiserror::Error)]
pub enum CdiError {
    #[error("unresolvable CDI device {name}: {advice}")]
    Unknown { name: String, advice: String },
    #[error("cannot add the CDI device {name} from {}: {why}", file.display())]
    Unusable { name: String, file: PathBuf, why: String },
}

/// The directories with specs; the later ones take precedence. The last one is for a node that
/// shares its host with others.
#[must_use]
pub fn directories(data_dir: &Path) -> [PathBuf; 3] {
    ["/etc/cdi".into(), "/var/run/cdi".into(), data_dir.join("cdi")]
}

/// Where a device is described.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// Indexes of the directory, of the spec, and of the device in that.
    directory: usize,
    spec: usize,
    device: usize,
    /// Another spec of the same directory that has the device too.
    rival: Option<usize>,
}

/// The specs of a node.
#[derive(Debug, Default)]
pub struct Specs {
    specs: Vec<(PathBuf, Spec)>,
    /// By the devices' full names.
    places: BTreeMap<String, Place>,
    /// What is wrong with the files that were skipped.
    faults: Vec<String>,
}

impl Specs {
    /// Reads the specs in these directories. A broken file takes away only its own devices.
    #[must_use]
    pub fn read(directories: &[PathBuf]) -> Self {
        let mut specs = Self::default();
        for (index, directory) in directories.iter().enumerate() {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let is_spec =
                |path: &PathBuf| path.extension().is_some_and(|it| it == "json" || it == "yaml");
            let mut files: Vec<PathBuf> = entries.map(|it| it.path()).filter(is_spec).collect();
            files.sort();
            if files.len() > FILES_MAX {
                specs.faults.push(format!("{} has over {FILES_MAX} specs", directory.display()));
            }

            for file in files.into_iter().take(FILES_MAX) {
                match Spec::read(&file) {
                    Ok(spec) => specs.add(index, file, spec),
                    Err(why) => specs.faults.push(format!("{}: {why}", file.display())),
                }
            }
        }
        specs
    }

    fn add(&mut self, directory: usize, file: PathBuf, spec: Spec) {
        for (device, Device { name, .. }) in spec.devices.iter().enumerate() {
            let name = format!("{}={name}", spec.kind);
            let earlier = self.places.get(&name).filter(|place| place.directory == directory);
            let rival = earlier.map(|place| place.spec);
            self.places.insert(name, Place { directory, spec: self.specs.len(), device, rival });
        }
        self.specs.push((file, spec));
    }

    /// The full names of all devices.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.places.keys().map(String::as_str)
    }

    /// What is wrong with the files that were skipped.
    #[must_use]
    pub fn faults(&self) -> &[String] {
        &self.faults
    }

    /// Gives these devices to a container.
    ///
    /// # Errors
    /// If a device is unknown, or needs something that is missing or not served. `container` is
    /// incomplete then.
    pub fn apply(&self, names: &[String], container: &mut ContainerSpec) -> Result<(), CdiError> {
        let (mut used_specs, mut used_names) = (Vec::new(), Vec::new());
        for name in names.iter().flat_map(|name| self.expand(name)) {
            let place = self.places.get(&name).ok_or_else(|| self.unknown(&name))?;
            if used_names.contains(&name) {
                continue;
            }

            let (file, spec) = &self.specs[place.spec];
            let unusable = |why| CdiError::Unusable { name: name.clone(), file: file.clone(), why };
            if let Some(rival) = place.rival {
                let other = self.specs[rival].0.display();
                return Err(unusable(format!("{other} describes it too; remove one of them")));
            }

            // What all devices of a spec need is added once.
            if !used_specs.contains(&place.spec) {
                used_specs.push(place.spec);
                edits::apply(&spec.container_edits, container).map_err(unusable)?;
            }
            let own = &spec.devices[place.device].container_edits;
            edits::apply(own, container).map_err(unusable)?;
            used_names.push(name);
        }
        Ok(())
    }

    /// The full names that a name stands for. Only `gpu=NAME` stands for others.
    fn expand(&self, name: &str) -> Vec<String> {
        let of_kind = |kind: &'static str| {
            self.names().filter(move |full| full.split_once('=').is_some_and(|it| it.0 == kind))
        };
        let kind = GPU_KINDS.into_iter().find(|kind| of_kind(kind).next().is_some());
        let (Some((DeviceMapping::ANY_GPU, own)), Some(kind)) = (name.split_once('='), kind) else {
            return vec![name.to_owned()];
        };

        let full = format!("{kind}={own}");
        match own == ALL && !self.places.contains_key(&full) {
            true => of_kind(kind).map(str::to_owned).collect(),
            false => vec![full],
        }
    }

    fn unknown(&self, name: &str) -> CdiError {
        let kind = name.split_once('=').map_or(name, |(kind, _)| kind);
        let similar = self.names().filter_map(|full| full.strip_prefix(kind)?.strip_prefix('='));
        let similar: Vec<&str> = similar.take(LISTED_MAX).collect();

        let nvidia = "`nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml`";
        let mut advice = match kind {
            _ if !similar.is_empty() => format!("this node's {kind} are {}", similar.join(", ")),
            NVIDIA_GPUS => format!("this node has no spec for NVIDIA's GPUs; run {nvidia} on it"),
            DeviceMapping::ANY_GPU => format!(
                "this node has no spec for a GPU; run {nvidia} or `amd-ctk cdi generate` on it, \
                 or pass the device /dev/dri"
            ),
            _ => format!("no spec in this node's /etc/cdi or /var/run/cdi has the kind {kind}"),
        };
        advice.extend(self.faults.first().map(|fault| format!("; skipped {fault}")));
        CdiError::Unknown { name: name.to_owned(), advice }
    }
}
