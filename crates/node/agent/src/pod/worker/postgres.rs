//! Keeps a stack's PostgreSQL server from using indexes that another image has sorted.
//!
//! The container gets a [wrapper](postgres_wrapper) for `postgres` at the front of its `PATH`. Every
//! start passes here, whether a deploy, a rollback or a restore has brought the image and the data
//! together. The pod doesn't mention the wrapper, so a change to it restarts nothing.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;

use pontoon_container::{ContainerSpec, Mount, MountKind};
use pontoon_database_engines::scripts::postgres_wrapper;
use pontoon_model::stack::StackReplica;

use super::container_spec::SpecBuilder;
use crate::container::program::ImageDefaults;
use crate::pod::compose;
use crate::pod::unhealthy::has_writable_data;

/// The wrapper's directory in the container.
const DIRECTORY: &str = "/.pontoon";

impl SpecBuilder<'_> {
    /// Does nothing to other containers.
    pub(super) fn wrap_postgres(&self, name: &str, spec: &mut ContainerSpec) -> io::Result<()> {
        let Some(image) = self.state.images.get(name).filter(|it| is_postgres(&it.defaults)) else {
            return Ok(());
        };
        let is_in_stack =
            compose::settings(self.pod, name).is_some() || StackReplica::of(self.pod).is_some();
        if !is_in_stack || !has_writable_data(self.pod, name) {
            return Ok(());
        }
        let Some((_, path)) = spec.env.iter_mut().rfind(|(name, _)| name == "PATH") else {
            return Ok(());
        };

        let source = self.files.dirs.data.join(format!("{name}.postgres"));
        fs::write(&source, postgres_wrapper(&image.id))?;
        fs::set_permissions(&source, Permissions::from_mode(0o755))?;
        *path = format!("{DIRECTORY}:{path}");
        let target = format!("{DIRECTORY}/postgres");
        spec.mounts.push(Mount { target, kind: MountKind::Bind { source }, read_only: true });
        Ok(())
    }
}

/// The official image sets these variables, and so does every image that extends it.
fn is_postgres(image: &ImageDefaults) -> bool {
    let has = |prefix: &str| image.environment.iter().any(|line| line.starts_with(prefix));
    has("PG_MAJOR=") && has("PGDATA=")
}
