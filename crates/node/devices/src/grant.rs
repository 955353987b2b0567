//! Adds what a plugin has answered to the specification of a container.

use std::io;
use std::path::Path;
use std::sync::Arc;

use pontoon_container::{ContainerSpec, HostDevice, Mount, MountKind};
use pontoon_plugins::KubeletDir;

use crate::api::Answer;
use crate::cdi::{NVIDIA_GPUS, set_variable};

/// Plugins that are older than the field for devices of CDI name them in these annotations.
const CDI_ANNOTATIONS: &str = "cdi.k8s.io/";
/// By default, NVIDIA's plugin names the GPUs only in this variable, for NVIDIA's runtime.
const NVIDIA_VARIABLE: &str = "NVIDIA_VISIBLE_DEVICES";

/// The devices of one resource for one container.
#[derive(Clone, Debug)]
pub struct Grant {
    /// The plugin's names for them.
    pub ids: Vec<String>,
    pub(crate) answer: Arc<Answer>,
}

impl Grant {
    /// Creates a directory for each mount whose source is missing. containerd does, and plugins
    /// count on that.
    ///
    /// # Errors
    /// If one cannot be created.
    pub async fn create_sources(&self, dir: &KubeletDir) -> io::Result<()> {
        for mount in &self.answer.mounts {
            let source = dir.on_node(Path::new(&mount.host_path));
            if source.is_absolute() && !tokio::fs::try_exists(&source).await.unwrap_or(true) {
                tokio::fs::create_dir_all(&source).await.map_err(|error| {
                    io::Error::other(format!("cannot create {}: {error}", source.display()))
                })?;
            }
        }
        Ok(())
    }

    /// Adds the variables, mounts and device nodes. The pod's own mounts stay, and so do the
    /// variables that `is_own` accepts. Those of the image are replaced.
    pub fn apply(&self, dir: &KubeletDir, is_own: impl Fn(&str) -> bool, spec: &mut ContainerSpec) {
        for (name, value) in self.answer.env.iter().filter(|(name, _)| !is_own(name)) {
            set_variable(spec, name, value);
        }

        for mount in &self.answer.mounts {
            let target = mount.container_path.clone();
            if !spec.mounts.iter().any(|own| Path::new(&own.target) == Path::new(&target)) {
                let kind = MountKind::Bind { source: dir.on_node(Path::new(&mount.host_path)) };
                spec.mounts.push(Mount { target, kind, read_only: mount.read_only });
            }
        }

        spec.devices.extend(self.answer.devices.iter().map(|device| {
            let paths = [&device.container_path, &device.host_path];
            let path = paths[usize::from(device.container_path.is_empty())].clone();
            let (host_path, access) = (device.host_path.clone(), device.permissions.clone());
            HostDevice { host_path, path, access }
        }));
    }

    /// The devices of CDI that the plugin has named.
    #[must_use]
    pub fn cdi_names(&self) -> Vec<String> {
        let Answer { cdi_devices, annotations, env, .. } = &*self.answer;
        let annotations = annotations.iter().filter(|(key, _)| key.starts_with(CDI_ANNOTATIONS));
        let annotated = annotations.flat_map(|(_, names)| names.split(','));
        let named = cdi_devices.iter().map(|device| device.name.as_str());
        let names: Vec<String> = named.chain(annotated).map(str::to_owned).collect();
        if !names.is_empty() {
            return names;
        }

        let gpus = env.get(NVIDIA_VARIABLE).into_iter().flat_map(|gpus| gpus.split(','));
        let is_gpu = |name: &&str| !["", "none", "void"].contains(name) && !name.contains('/');
        gpus.filter(is_gpu).map(|name| format!("{NVIDIA_GPUS}={name}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::api::{AnswerMount, CdiDevice};

    fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    fn grant(answer: Answer) -> Grant {
        Grant { ids: Vec::new(), answer: Arc::new(answer) }
    }

    #[test]
    fn a_plugin_overrides_the_image_but_not_the_pod() {
        let env = pairs(&[("OF_IMAGE", "old"), ("OF_POD", "old")]).into_iter().collect();
        let kind = MountKind::Bind { source: "/volume".into() };
        let mounts = vec![Mount { target: "/data/".to_owned(), kind, read_only: false }];
        let mut spec = ContainerSpec { env, mounts, ..ContainerSpec::default() };

        let mount = |path: &str| AnswerMount {
            container_path: path.into(),
            host_path: "/var/lib/kubelet/device-plugins/lib".into(),
            read_only: true,
        };
        let mounts = vec![mount("/data"), mount("/lib")];
        let env = pairs(&[("OF_IMAGE", "new"), ("OF_POD", "new")]);
        let dir = KubeletDir::in_data_dir(Path::new("/node"));
        grant(Answer { env, mounts, ..<_>::default() }).apply(
            &dir,
            |name| name == "OF_POD",
            &mut spec,
        );

        assert_eq!(BTreeMap::from_iter(spec.env), pairs(&[("OF_IMAGE", "new"), ("OF_POD", "old")]));
        let targets: Vec<&str> = spec.mounts.iter().map(|mount| mount.target.as_str()).collect();
        assert_eq!(targets, ["/data/", "/lib"]);
        let source = dir.device_plugins().join("lib");
        assert_eq!(spec.mounts[1].kind, MountKind::Bind { source });
    }

    #[test]
    fn devices_of_cdi_are_named_in_three_ways() {
        let env = pairs(&[(NVIDIA_VARIABLE, "GPU-1,GPU-2")]);
        let mut answer = Answer { env, ..Answer::default() };
        let names = |answer: &Answer| grant(answer.clone()).cdi_names();
        assert_eq!(names(&answer), ["nvidia.com/gpu=GPU-1", "nvidia.com/gpu=GPU-2"]);

        answer.cdi_devices = vec![CdiDevice { name: "a.io/b=0".to_owned() }];
        answer.annotations = pairs(&[("cdi.k8s.io/x", "a.io/b=1,a.io/b=2"), ("y", "a.io/b=3")]);
        assert_eq!(names(&answer), ["a.io/b=0", "a.io/b=1", "a.io/b=2"]);
    }
}
