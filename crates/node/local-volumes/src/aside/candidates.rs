//! Picks the containers to start on restored volumes, to verify a backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::aside::Recipe;
use pontoon_agent::{ContainerKey, UsedVolumes};
use pontoon_backup_types::hooks::option;
use pontoon_data_wire::requests::ClaimName;
use pontoon_data_wire::volume_files::VolumeFiles;
use pontoon_database_engines::verification::TableQuery;
use pontoon_local_databases::hook_command;
use pontoon_model::names::{
    ANNOTATION_BACKUP_HOOK_CONTAINER, ANNOTATION_BACKUP_VERIFY, ANNOTATION_BACKUP_VERIFY_TIMEOUT,
    ANNOTATION_DOCKER_NAME,
};

use super::rebuild::blocking;
use crate::local::LocalVolumes;

/// How long each step of a verification container may take, by default and at most, in seconds.
const TIMEOUT_SECONDS: i64 = 300;
const TIMEOUT_SECONDS_MAX: i64 = 6 * 3_600;
/// The most pods that are looked at.
const PODS_MAX: usize = 16;

/// A running container that mounts some of the volumes.
pub(super) struct Candidate {
    /// The name by which users know its pod.
    pub owner: String,
    pub recipe: Recipe,
    /// The directory with the recipe's files.
    pub files: PathBuf,
    pub query: Option<Vec<String>>,
    pub timeout: Duration,
}

impl LocalVolumes {
    /// Those that can prove most come first. One that adds no volume and no query is left out.
    pub(super) async fn candidates(
        self: &Arc<Self>,
        volumes: &[(ClaimName, VolumeFiles)],
        directory: &Path,
    ) -> io::Result<Vec<Candidate>> {
        let (this, volumes) = (Arc::clone(self), volumes.to_vec());
        let (paths, mut pods) = blocking(move || this.users_of(&volumes)).await?;
        pods.sort_by_key(|pod| option(pod, ANNOTATION_BACKUP_VERIFY).is_none());

        let mut all = Vec::new();
        for pod in pods.iter().take(PODS_MAX) {
            all.extend(self.candidates_in(pod, &paths, directory).await?);
        }
        all.sort_by_key(|Candidate { query, recipe, .. }| {
            (query.is_none(), TableQuery::of(&recipe.processes).is_none(), !recipe.has_check())
        });

        let mut chosen: Vec<Candidate> = Vec::new();
        for next in all {
            let covers = |earlier: &Candidate| {
                earlier.recipe.volumes().is_superset(&next.recipe.volumes())
                    && (next.query.is_none() || next.query == earlier.query)
            };
            if !chosen.iter().any(covers) {
                chosen.push(next);
            }
        }
        Ok(chosen)
    }

    /// The paths of the volumes, and the pods that use them. Blocking.
    fn users_of(
        &self,
        volumes: &[(ClaimName, VolumeFiles)],
    ) -> io::Result<(Vec<PathBuf>, Vec<Arc<Pod>>)> {
        let mut used = UsedVolumes::default();
        for (claim, files) in volumes {
            used.directories.push(self.paths_of(claim, files)?.pop().unwrap_or_default());
            used.claims.push((claim.namespace.clone(), claim.name.clone()));
        }
        let pods = self.agent.running_users(&used)?;
        Ok((used.directories, pods))
    }

    /// The query runs in the container that the pod names for its hooks, or else in the first one.
    async fn candidates_in(
        &self,
        pod: &Pod,
        volumes: &[PathBuf],
        directory: &Path,
    ) -> io::Result<Vec<Candidate>> {
        let owner = option(pod, ANNOTATION_DOCKER_NAME).or_else(|| pod.metadata.name.clone());
        let (owner, uid) =
            (owner.unwrap_or_default(), pod.metadata.uid.clone().unwrap_or_default());
        let timeout = timeout(option(pod, ANNOTATION_BACKUP_VERIFY_TIMEOUT)).ok_or_else(|| {
            let why = format!("{ANNOTATION_BACKUP_VERIFY_TIMEOUT} of {owner} is not from 1s to 6h");
            io::Error::new(io::ErrorKind::InvalidData, why)
        })?;
        let query = option(pod, ANNOTATION_BACKUP_VERIFY).filter(|text| !text.trim().is_empty());
        let mut query = query.map(|text| hook_command::argv(&text));

        let named = option(pod, ANNOTATION_BACKUP_HOOK_CONTAINER);
        let mut containers = Vec::from_iter(pod.spec.iter().flat_map(|spec| &spec.containers));
        containers.sort_by_key(|container| Some(&container.name) != named.as_ref());

        let mut found = Vec::new();
        for container in containers {
            let key = ContainerKey { pod: uid.clone(), container: container.name.clone() };
            if !self.agent.containers().is_running(&key) {
                continue;
            }
            let files = directory.join(format!("{uid}.{}", container.name));
            fs::create_dir(&files)?;
            let recipe = self.agent.recipe_of(&key, volumes.to_vec(), files.clone()).await?;
            if !recipe.volumes().is_empty() {
                let (owner, query) = (owner.clone(), query.take());
                found.push(Candidate { owner, recipe, files, query, timeout });
            }
        }
        Ok(found)
    }
}

/// `None` if the text is invalid.
fn timeout(text: Option<String>) -> Option<Duration> {
    let limit = text.map_or(Some(TIMEOUT_SECONDS), |text| pontoon_units::parse_seconds(&text))?;
    (1..=TIMEOUT_SECONDS_MAX).contains(&limit).then(|| Duration::from_secs(limit.unsigned_abs()))
}
