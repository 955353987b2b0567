//! A node's part in the backup and the restore of a bind.

use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::UsedVolumes;
use pontoon_data_wire::binds::{BindAnswer, BindRequest, BindStep};
use pontoon_data_wire::host_directory::HostDirectory;
use pontoon_data_wire::requests::ClaimName;
use pontoon_model::docker::docker_name;
use pontoon_model::mounted_paths::MountedPath;
use pontoon_model::pod_state::PodExt;

use crate::host_directory::Replacement;
use crate::local::LocalVolumes;

impl LocalVolumes {
    /// The path from which a bind is saved, as its pods name it. Blocking.
    pub(crate) fn path_of_bind(
        &self,
        claim: &ClaimName,
        directory: &HostDirectory,
    ) -> io::Result<PathBuf> {
        let why = match self.replacement(directory) {
            Ok(found) if found.is_unfinished() => {
                return Err(io::Error::other(format!(
                    "a restore of {} was interrupted after moving the existing files to \
                     `*.before-restore-*`; run the restore again",
                    directory.path
                )));
            }
            Ok(found) if found.directory.exists() => return Ok(PathBuf::from(&directory.path)),
            Ok(_) => {
                return Err(io::Error::other(format!(
                    "{path} is missing; if that is intended, run `pontoon volume set {path} \
                     --backup off`",
                    path = directory.path
                )));
            }
            Err(error) => error.to_string(),
        };
        Err(io::Error::other(format!(
            "{why}; if that is intended, run `kubectl delete pvc -n {} {}`",
            claim.namespace, claim.name
        )))
    }

    /// Blocking.
    pub(crate) fn replacement(&self, directory: &HostDirectory) -> io::Result<Replacement> {
        directory.locate(self.agent.data_directory()).map(Replacement::of)
    }

    /// Blocking.
    pub(crate) fn serve_bind(&self, request: &BindRequest) -> io::Result<BindAnswer> {
        let replacement = self.replacement(&request.directory)?;
        let users =
            self.users_of_bind([Path::new(&request.directory.path), &replacement.directory])?;
        let has_files = replacement.has_files()?;
        let mut answer =
            BindAnswer { has_files, users, former: None, formers: replacement.formers() };

        match (&request.step, answer.users.first()) {
            (BindStep::Inspect, _) => {}
            (BindStep::Discard { operation }, _) => replacement.discard(operation)?,
            (BindStep::Finish { .. } | BindStep::Revert { .. }, Some((_, name))) => {
                return Err(io::Error::other(format!("{name} has started meanwhile")));
            }
            (BindStep::Finish { operation, overwrites }, None) => {
                answer.former = replacement.finish(operation, *overwrites)?;
            }
            (BindStep::Revert { name }, None) => answer.former = replacement.revert(name)?,
        }
        Ok(answer)
    }

    fn users_of_bind(&self, directories: [&Path; 2]) -> io::Result<Vec<(String, String)>> {
        // Fails until the agent knows its pods.
        self.agent.running_users(&UsedVolumes::default())?;

        let is_inside = |source: &Path, _: &MountedPath| {
            directories.iter().any(|directory| source.starts_with(directory))
        };
        let describe = |Pod { metadata, .. }: &Pod| {
            let name = docker_name(metadata.name.as_ref()?, metadata.annotations.as_ref());
            Some((metadata.uid.clone()?, name.to_owned()))
        };
        let pods = self.agent.pods_with_bind(&is_inside);
        Ok(pods.iter().filter(|pod| !pod.is_finished()).filter_map(describe).collect())
    }
}
