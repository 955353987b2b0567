//! Gives one of Docker's containers its directory in [`DockerRoot`], and names its cgroup. Programs
//! find their container's ID in the paths of both.

use std::path::Path;
use std::{fs, io};

use pontoon_container::json_log::LogAttributes;
use pontoon_container::{ContainerSpec, MountKind};
use pontoon_model::swarm_id;
use tracing::warn;

use super::container_spec::SpecBuilder;
use super::run_files::kept;
use crate::config::LoggedRun;
use crate::container::docker::docker_container_id;
use crate::docker_root::{DockerRoot, or_missing};
use crate::kept::ContainerDirectory;

impl SpecBuilder<'_> {
    /// Creates the directory for the next run of container `name`, and changes `spec` to use it.
    pub(super) fn use_docker_root(&self, name: &str, spec: &mut ContainerSpec) -> io::Result<()> {
        let root = DockerRoot::new(&self.shared.config.data_dir);
        let kept = kept(self.shared, self.pod, name);
        let restarts = self.state.container(name).restarts;
        let id = match kept.as_ref().and_then(ContainerDirectory::id) {
            Some(id) => id.to_owned(),
            None => {
                let id = docker_container_id(&self.id.uid, name, restarts);
                if let Err(error) = root.add_task(&id, &self.files.dirs.log(name, restarts)) {
                    warn!(%error, "cannot link a task's log, which stays with those of pods");
                    return Ok(());
                }
                id
            }
        };
        fs::create_dir_all(root.container(&id))?;
        self.link_etc_files(&root.container(&id), spec);

        if spec.log.path.is_some() {
            spec.log.path = Some(root.log(&id));
            spec.json_log = Some(self.log_attributes(name, &spec.env));
        }
        spec.cgroup_name = Some(id);
        Ok(())
    }

    /// Mounts the pod's files in `/etc` by hard links in the container's directory. They are
    /// changed in place, so the links stay current.
    fn link_etc_files(&self, directory: &Path, spec: &mut ContainerSpec) {
        let etc = self.files.dirs.data.join("etc");
        for mount in &mut spec.mounts {
            let MountKind::Bind { source } = &mut mount.kind else { continue };
            let Ok(name) = source.strip_prefix(&etc) else { continue };

            let link = directory.join(name);
            let linked =
                or_missing(fs::remove_file(&link)).and_then(|()| fs::hard_link(&source, &link));
            // Otherwise the directory is on another disk. The original serves as well.
            if linked.is_ok() {
                *source = link;
            }
        }
    }

    fn log_attributes(&self, name: &str, env: &[(String, String)]) -> LogAttributes {
        let assignments = self.shared.assignments.borrow().clone();
        let node = assignments.node.as_ref().and_then(|node| node.metadata.uid.as_deref());
        let image = self.state.images.get(name).and_then(|image| image.id.rsplit('@').next());
        (self.shared.config.log_attributes)(&LoggedRun {
            pod: self.pod,
            restarts: self.state.container(name).restarts,
            node_id: &node.and_then(swarm_id::from_uid).unwrap_or_default(),
            image_id: image.unwrap_or_default(),
            env,
        })
    }
}
