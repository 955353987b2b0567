//! Mounts [exact copies](pontoon_mounts::copies) in place of the Secrets and ConfigMaps that hold
//! a project's files.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, VolumeMount};
use pontoon_agent_state::pod_spec::{containers, spec};
use pontoon_mounts::SubPath;
use pontoon_mounts::copies::{ContainerUser, CopiedTree};
use pontoon_tree::read_text;

use crate::pod::compose;
use crate::pod::worker::PodWorker;

/// The copies of a container that is being created.
#[derive(Default)]
pub(in crate::pod::worker) struct ExactCopies {
    trees: Vec<CopiedTree>,
    has_entrypoint: bool,
}

impl PodWorker {
    /// Builds a container's copies, and points its `sub_paths` at them.
    pub(in crate::pod::worker) async fn build_copies(
        &mut self,
        name: &str,
        sandbox: u32,
        sub_paths: &mut [SubPath],
    ) -> io::Result<ExactCopies> {
        let container = containers(&self.pod).iter().find(|own| own.name == name);
        let Some((container, mut settings)) = container.zip(compose::settings(&self.pod, name))
        else {
            return Ok(ExactCopies::default());
        };

        let mut trees = Vec::new();
        for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
            let target = self.files.dirs.sub_path(name, index);
            if let Some(copy) = settings.exact_copies.remove(&mount.mount_path)
                && let Some(volume) = self.content_volume(mount, sandbox)
                && let Some(sub_path) = sub_paths.iter_mut().find(|it| it.target == target)
            {
                let inside = mount.sub_path.clone().unwrap_or_default();
                let directory = self.files.dirs.exact_copy(name, index);
                let build = move || CopiedTree::build(&volume, &inside, copy, directory);
                let tree = pontoon_blocking::spawn(build).await?.map_err(|why| {
                    let target = &mount.mount_path;
                    io::Error::other(format!("copy the project's files to {target}: {why}"))
                })?;
                tree.redirect(sub_path);
                trees.push(tree);
            }
        }
        Ok(ExactCopies { trees, has_entrypoint: self.has_entrypoint(container) })
    }

    /// The directory of a mount's volume, if that is a Secret or a ConfigMap.
    fn content_volume(&self, mount: &VolumeMount, sandbox: u32) -> Option<PathBuf> {
        let mut volumes = spec(&self.pod).volumes.iter().flatten();
        let volume = volumes.find(|volume| volume.name == mount.name)?;
        let has_content = volume.secret.is_some() || volume.config_map.is_some();
        self.volumes
            .prepared()
            .get(&mount.name)
            .filter(|_| has_content)?
            .path_on_node(Some(sandbox))
    }

    fn has_entrypoint(&self, container: &Container) -> bool {
        match container.command.iter().flatten().next() {
            Some(program) => !program.is_empty(),
            None => {
                let image = self.state.images.get(&container.name);
                image.is_some_and(|image| !image.defaults.entrypoint.is_empty())
            }
        }
    }
}

impl ExactCopies {
    /// Sets their owners and modes for the user of the container's first process.
    pub(in crate::pod::worker) async fn give_to(
        self,
        pid: Option<u32>,
        rootfs: PathBuf,
    ) -> io::Result<()> {
        if self.trees.is_empty() {
            return Ok(());
        }
        let unknown = || io::Error::other("can't find out which user the container runs as");
        pontoon_blocking::spawn(move || {
            let status = fs::read_to_string(format!("/proc/{}/status", pid.ok_or_else(unknown)?))?;
            let passwd = read_text(File::open(rootfs)?, "/etc/passwd");
            let user = ContainerUser::parse(&status, &passwd, self.has_entrypoint);
            let user = user.ok_or_else(unknown)?;
            self.trees.iter().try_for_each(|tree| tree.give_to(&user))
        })
        .await?
    }
}
