//! Keeps a stack's PostgreSQL server from using indexes that another image has sorted, and gives it
//! a certificate if it asks for TLS.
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
use pontoon_postgres_driver::{new_certificate, start_script};

use super::container_spec::SpecBuilder;
use crate::container::program::ImageDefaults;
use crate::pod::compose;
use crate::pod::unhealthy::has_writable_data;

/// The wrapper's directory in the container.
const DIRECTORY: &str = "/.pontoon";
/// With the value `on`, the server offers TLS. The service of an added database sets it.
const TLS_VARIABLE: &str = "PONTOON_POSTGRES_TLS";
/// The size of the tmpfs for the server's copy of its key.
const KEY_DIRECTORY_BYTES: u64 = 1 << 20;

impl SpecBuilder<'_> {
    /// Does nothing to other containers. A member of a pair starts read-only, and always has TLS.
    pub(super) fn wrap_postgres(
        &self,
        name: &str,
        spec: &mut ContainerSpec,
        is_member: bool,
    ) -> io::Result<()> {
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

        *path = format!("{DIRECTORY}:{path}");
        let wrapper = postgres_wrapper(&image.id, &start_script(is_member));
        spec.mounts.push(self.provide(name, "postgres", &wrapper, 0o755)?);

        let tls = spec.env.iter().rfind(|(name, _)| name == TLS_VARIABLE);
        if is_member || tls.is_some_and(|(_, value)| value == "on") {
            let pem = new_certificate().map_err(io::Error::other)?;
            // Any user in the container may run the server. On the node, only root gets to the file.
            spec.mounts.push(self.provide(name, "tls.pem", &pem, 0o644)?);
            spec.mounts.push(Mount {
                target: format!("{DIRECTORY}/tls"),
                kind: MountKind::Tmpfs { size_bytes: Some(KEY_DIRECTORY_BYTES), mode: 0o1777 },
                read_only: false,
            });
        }
        Ok(())
    }

    /// Writes a file to the pod's directory, and returns its mount in the wrapper's directory.
    fn provide(&self, container: &str, file: &str, text: &str, mode: u32) -> io::Result<Mount> {
        let source = self.files.dirs.data.join(format!("{container}.{file}"));
        fs::write(&source, text)?;
        fs::set_permissions(&source, Permissions::from_mode(mode))?;
        let target = format!("{DIRECTORY}/{file}");
        Ok(Mount { target, kind: MountKind::Bind { source }, read_only: true })
    }
}

/// The official image sets these variables, and so does every image that extends it.
pub(super) fn is_postgres(image: &ImageDefaults) -> bool {
    let has = |prefix: &str| image.environment.iter().any(|line| line.starts_with(prefix));
    has("PG_MAJOR=") && has("PGDATA=")
}
