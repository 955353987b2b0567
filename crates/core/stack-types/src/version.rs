//! A version of a stack: the files, settings and images that a deployment runs.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use pontoon_model::docker::CopiedEntries;
use serde::{Deserialize, Serialize};

use super::{
    AlwaysTrue, AppProcesses, AppSettings, Checkout, CommitDetails, FileAccess, ProjectVolume,
    StackControls, Takeover, VersionFormat, is_default,
};
use crate::previews::Preview;

/// All that a deployment needs. Paths are relative to a root that has all files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StackVersion {
    /// The Compose files, and the files that they read.
    #[serde(skip_serializing_if = "is_default")]
    pub files: BTreeMap<String, String>,
    /// Those that are not UTF-8.
    #[serde(skip_serializing_if = "is_default")]
    pub binary_files: BTreeMap<String, ByteString>,
    /// The permissions of the files in directories that services bind. Only a version without
    /// `copied_files` and `project_volumes` uses them, such as one that was written by hand.
    #[serde(skip_serializing_if = "is_default")]
    pub file_modes: BTreeMap<String, u32>,
    #[serde(
        rename = "semantics",
        default = "VersionFormat::of_missing_field",
        skip_serializing_if = "VersionFormat::is_swarm"
    )]
    pub format: VersionFormat,
    /// The files that services get read-only copies of.
    #[serde(skip_serializing_if = "is_default")]
    pub copied_files: BTreeMap<String, FileAccess>,
    /// The owners, modes, directories and symlinks of those copies and of file secrets, by the paths
    /// that services mount.
    #[serde(skip_serializing_if = "is_default")]
    pub copied_entries: BTreeMap<String, CopiedEntries>,
    /// The paths that are volumes, from the first Compose file.
    #[serde(skip_serializing_if = "is_default")]
    pub project_volumes: BTreeMap<String, ProjectVolume>,
    /// It has no effect once a deployment has succeeded.
    #[serde(skip_serializing_if = "is_default")]
    pub takeover: Option<Takeover>,
    /// The working directory.
    #[serde(skip_serializing_if = "is_default")]
    pub directory: String,
    /// Compose's options `--file` and `--env-file`, relative to the working directory.
    #[serde(skip_serializing_if = "is_default")]
    pub compose_files: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub env_files: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub profiles: Vec<String>,
    /// The arguments of all builds, besides those in the files.
    #[serde(skip_serializing_if = "is_default")]
    pub build_args: BTreeMap<String, String>,
    /// The variables of the client's shell that the files use.
    #[serde(skip_serializing_if = "is_default")]
    pub environment: BTreeMap<String, String>,
    /// The stack's own variables. They take precedence, and later versions inherit them.
    #[serde(skip_serializing_if = "is_default")]
    pub variables: BTreeMap<String, String>,
    /// The variables that its build has made up, such as a secret key. They are never stored here:
    /// the write of the stack [moves them](Self::adopt_generated_variables).
    #[serde(skip_serializing_if = "is_default")]
    pub generated_variables: BTreeMap<String, String>,
    #[serde(rename = "extendsEnvFile")]
    pub previous_release_flag: AlwaysTrue,
    /// The stack's own sites by their host names, besides those in its files. Later versions
    /// inherit them.
    #[serde(skip_serializing_if = "is_default")]
    pub domains: BTreeMap<String, DomainTarget>,
    /// What stands for the Compose file of a project that has only a Dockerfile.
    #[serde(skip_serializing_if = "is_default")]
    pub app: Option<AppSettings>,
    /// The images that were built, by service.
    #[serde(skip_serializing_if = "is_default")]
    pub builds: BTreeMap<String, ServiceImage>,
    #[serde(skip_serializing_if = "is_default")]
    pub commit: String,
    /// The first line of the commit's message.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    #[serde(skip_serializing_if = "is_default")]
    pub origin: Option<ProjectOrigin>,
    /// Whether no task is to run.
    #[serde(skip_serializing_if = "is_default")]
    pub stopped: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub controls: StackControls,
    /// Set if the stack is a preview. Later versions inherit it.
    #[serde(skip_serializing_if = "is_default")]
    pub preview: Option<Preview>,
}

/// Where a version comes from, which tells two projects of one name apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectOrigin {
    /// A directory, a repository with the directory in it, or an image without its tag.
    pub project: String,
    /// Empty if it is unknown, and `HEAD` for a repository's default.
    #[serde(skip_serializing_if = "is_default")]
    pub branch: String,
    #[serde(skip_serializing_if = "is_default")]
    pub commit: Option<CommitDetails>,
    #[serde(skip_serializing_if = "is_default")]
    pub checkout: Option<Checkout>,
    /// Whether the cluster has fetched it from the branch that the stack follows.
    #[serde(skip_serializing_if = "is_default")]
    pub is_followed: bool,
}

impl StackVersion {
    /// Whether there is something to run. A stack that follows a branch begins without.
    #[must_use]
    pub fn has_source(&self) -> bool {
        !(self.files.is_empty() && self.binary_files.is_empty() && self.builds.is_empty())
            || self.app.as_ref().is_some_and(|app| !app.image.is_empty())
    }

    /// Makes the generated variables the stack's own, unless it has got other values meanwhile.
    pub fn adopt_generated_variables(&mut self) {
        for (name, generated) in std::mem::take(&mut self.generated_variables) {
            let value = self.variables.entry(name).or_default();
            if value.is_empty() {
                *value = generated;
            }
        }
    }

    /// Whether a `db` command has asked for it.
    #[must_use]
    pub fn is_database_change(&self) -> bool {
        matches!(self.controls.adjustment, Some(super::Adjustment::Database(_)))
    }

    /// Whether it has no app, but `db` commands have changed it. That happens before the first
    /// deploy. A preview's databases wait for its app.
    #[must_use]
    pub fn has_only_databases(&self) -> bool {
        let controls = &self.controls;
        !self.has_source()
            && self.preview.is_none()
            && (self.is_database_change()
                || !controls.databases.is_empty()
                || !controls.attached.is_empty())
    }

    /// Whether it gets a deployment.
    #[must_use]
    pub fn is_deployable(&self) -> bool {
        self.has_source() || self.has_only_databases()
    }

    /// This version with the variables, domains and controls of the one that it replaces.
    #[must_use]
    pub fn inheriting(&self, earlier: &Self) -> Self {
        let (variables, domains) = (earlier.variables.clone(), earlier.domains.clone());
        Self {
            variables,
            domains,
            preview: earlier.preview.clone(),
            controls: earlier.controls.clone(),
            ..self.clone()
        }
    }

    /// Whether its options leave the app's public port to Pontoon, although it has an added domain.
    #[must_use]
    pub fn picks_port_beside_domain(&self) -> bool {
        let picks_port = |app: &AppSettings| app.hosts.is_empty() && app.published_port.is_none();
        self.has_source() && !self.domains.is_empty() && self.app.as_ref().is_some_and(picks_port)
    }

    /// The Procfile's processes, if the stack runs them.
    #[must_use]
    pub fn processes(&self) -> Option<&AppProcesses> {
        self.builds.values().find_map(|build| build.processes.as_ref())
    }

    /// The build whose image a service runs, and the service that it is stored under. A Procfile's
    /// services share one build.
    #[must_use]
    pub fn build_of(&self, service: &str) -> Option<(&String, &ServiceImage)> {
        let runs = |processes: &AppProcesses| processes.services.contains_key(service);
        let shared = || self.builds.iter().find(|(_, build)| build.processes.iter().any(runs));
        self.builds.get_key_value(service).or_else(shared)
    }

    /// Removes the records of the values that builds have embedded in their images.
    pub fn forget_embedded_values(&mut self) {
        self.builds.values_mut().for_each(|build| build.embedded = None);
    }

    /// Removes the records of base images.
    pub fn forget_base_images(&mut self) {
        self.builds.values_mut().for_each(|build| build.base_images.clear());
    }

    /// Whether two versions are equal, apart from records that a manager of 0.6.0 drops, or that
    /// deployments of earlier releases lack.
    #[must_use]
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let stripped = |version: &Self| {
            let mut version = version.clone();
            version.forget_base_images();
            version.forget_checkout();
            version.copied_entries.clear();
            version
        };
        self == other || stripped(self) == stripped(other)
    }

    /// See [`super::VERSION_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(usize::MAX, |json| json.len())
    }
}

/// Where the requests for a host name go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DomainTarget {
    /// The name in the Compose file.
    pub service: String,
    /// The port of its containers.
    pub port: u16,
}

/// The result of a service's build.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceImage {
    pub image: String,
    #[serde(skip_serializing_if = "is_default")]
    pub architecture: String,
    /// The TCP ports that the image exposes.
    #[serde(skip_serializing_if = "is_default")]
    pub ports: Vec<u16>,
    /// The commit that has last changed the image.
    #[serde(skip_serializing_if = "is_default")]
    pub commit: String,
    /// What its Dockerfile was generated for, such as `node 24`. Later builds keep to that.
    #[serde(skip_serializing_if = "is_default")]
    pub recipe: String,
    /// The revision of the recipe's build steps. `None` for the first.
    #[serde(skip_serializing_if = "is_default")]
    pub recipe_revision: Option<u32>,
    /// The build arguments and other values that are fixed in the image. Older builds have `None`.
    #[serde(skip_serializing_if = "is_default")]
    pub embedded: Option<BTreeMap<String, String>>,
    /// The digest of each registry image that the build used, by its name with the tag.
    #[serde(skip_serializing_if = "is_default")]
    pub base_images: BTreeMap<String, String>,
    /// What else runs in the image. `None` if the stack doesn't use a Procfile for that.
    #[serde(skip_serializing_if = "is_default")]
    pub processes: Option<AppProcesses>,
}
