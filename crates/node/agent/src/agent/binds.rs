//! Finds the pods that mount directories of the host. No link in their directories shows these.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::mounted_paths::{MountedPath, PathKind};
use pontoon_mounts::NamedVolumes;

use super::Agent;

impl Agent {
    /// The directory with the node's own files, which no backup of a bind may have.
    #[must_use]
    pub fn data_directory(&self) -> &Path {
        &self.config().data_dir
    }

    /// The pods that have a bind for whose source and mount `is_wanted` holds. Blocking.
    pub fn pods_with_bind(&self, is_wanted: &dyn Fn(&Path, &MountedPath) -> bool) -> Vec<Pod> {
        let named = NamedVolumes::new(self.data_directory());
        let source = |mount: &MountedPath| match &mount.volume {
            Some(name) => named.get(name).ok()??.directory(),
            None => (mount.kind == PathKind::Bind).then(|| PathBuf::from(&mount.source)),
        };
        let fits = |mount: &MountedPath| source(mount).is_some_and(|path| is_wanted(&path, mount));

        let mut pods = self.pods();
        pods.retain(|pod| MountedPath::of_pod(pod).iter().any(fits));
        pods
    }
}
