//! What a client asks a manager about a project, and the results. No order changes a stack: the
//! client writes that itself.
//!
//! Versions are JSON here, so that a client passes on the fields that it does not know. A manager
//! refuses an unknown field of an order, so a new field must be left out while it has its default.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::ByteString;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{GitSource, HostKey};

/// An order is a `POST` to its kind below this path, with `?namespace=` and `&stack=`.
pub const PROJECTS_PATH: &str = "/pontoon/v1/projects/";
pub const ONLY_FOR_APPS: &str = "--host, --port, --publish, --replicas, --memory, --cpus, \
    --pre-deploy, --health-path, --target, --volume, --network, --stop-grace-period and --procfile \
    are for a project without a Compose file; write `x-ports`, `ports`, `deploy.replicas`, \
    `mem_limit`, `cpus`, `x-pre_deploy`, `healthcheck`, `build.target`, `volumes`, `networks`, \
    `stop_grace_period` or more services there";

pub trait ProjectOrder: Serialize + DeserializeOwned {
    const KIND: &'static str;
    type Result: Serialize + DeserializeOwned;
}

/// A project on the client's computer. Its paths are written with `/`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ProjectChoice {
    /// An absolute path. The files may be relative to it.
    pub directory: String,
    pub files: Vec<String>,
    pub env_files: Vec<String>,
    pub profiles: Vec<String>,
}

/// Asks for the name of a project's stack.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct NameOrder {
    pub project: ProjectChoice,
}

impl ProjectOrder for NameOrder {
    const KIND: &'static str = "name";
    type Result = String;
}

/// Asks the manager to read a project, and to build its images.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct VersionOrder {
    pub project: ProjectChoice,
    /// The stack's version, with the settings that the command changes.
    pub earlier: Value,
    pub commit: String,
    /// Whether the command has any of the options that are [`ONLY_FOR_APPS`].
    pub has_app_options: bool,
    pub ignores_cache: bool,
    pub pulls: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub overwrite: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BuiltVersion {
    pub version: Value,
    /// The images that come from registries.
    pub pulled_images: Vec<String>,
    /// The env files that were read, relative to the working directory.
    pub env_files: Vec<String>,
}

impl ProjectOrder for VersionOrder {
    const KIND: &'static str = "version";
    type Result = BuiltVersion;
}

/// Asks the manager to read a project as far as it can, without building it. The client learns
/// from the manager's questions which files the project uses. An invalid project is no error.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ScanOrder {
    pub project: ProjectChoice,
    /// A version with the settings of the command line, and nothing that the stack has stored.
    pub settings: Value,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectScan {
    /// The directories that the builds would read.
    pub build_contexts: Vec<String>,
}

impl ProjectOrder for ScanOrder {
    const KIND: &'static str = "scan";
    type Result = ProjectScan;
}

/// Asks the manager to fetch and build a branch's newest commit. The result is its version.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct CommitOrder {
    /// The stack's specification, with the branch and the earlier version.
    pub spec: Value,
    /// As in the repository's Secret, which the manager does not read for an order.
    pub credentials: BTreeMap<String, ByteString>,
    pub host_key: Option<HostKey>,
}

impl ProjectOrder for CommitOrder {
    const KIND: &'static str = "commit";
    type Result = Value;
}

/// Asks the manager whether it can read a branch with these credentials, before they are stored.
/// It is a plain request, which fails if the manager can't.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct GitCheck {
    pub git: GitSource,
    /// As in [`CommitOrder`].
    pub credentials: BTreeMap<String, ByteString>,
    pub host_key: Option<HostKey>,
}

impl GitCheck {
    pub const KIND: &'static str = "git-check";
}

/// Asks for the Dockerfile that a deployment would generate.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct DockerfileOrder {
    pub project: ProjectChoice,
    pub earlier: Value,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GeneratedDockerfile {
    pub dockerfile: String,
    /// The text of its `.dockerignore`.
    pub ignored: String,
    pub summary: String,
}

impl ProjectOrder for DockerfileOrder {
    const KIND: &'static str = "dockerfile";
    type Result = GeneratedDockerfile;
}

/// Asks which of these variables have no effect on a version.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct UnusedVariablesOrder {
    pub version: Value,
    pub names: Vec<String>,
}

impl ProjectOrder for UnusedVariablesOrder {
    const KIND: &'static str = "unused-variables";
    type Result = Vec<String>;
}

/// Asks for the stack's version with the images that another stack of its namespace runs.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct PromoteOrder {
    pub source: String,
}

impl ProjectOrder for PromoteOrder {
    const KIND: &'static str = "promote";
    type Result = Value;
}

/// Asks for the variables in an env file.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct EnvFileOrder {
    pub content: ByteString,
}

impl ProjectOrder for EnvFileOrder {
    const KIND: &'static str = "env-file";
    type Result = BTreeMap<String, String>;
}

/// Asks for the services that the stack runs.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct OutlineOrder {}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceOutline {
    pub name: String,
    pub full_name: String,
    pub image: String,
    /// The count in the files. Jobs and global services have none.
    pub replicas: Option<u64>,
    /// The limits in the files. 0 means no limit.
    pub memory_bytes: i64,
    pub nano_cpus: i64,
    /// The container ports that are published or have a site.
    pub ports: BTreeSet<u16>,
    pub sites: Vec<SiteOutline>,
    pub volumes: Vec<String>,
    /// Whether `pontoon db` has created it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_added_database: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SiteOutline {
    pub host: String,
    pub port: u16,
}

impl ProjectOrder for OutlineOrder {
    const KIND: &'static str = "outline";
    type Result = Vec<ServiceOutline>;
}

/// Asks the manager to fill in a template. The result is a version.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TemplateOrder {
    pub name: String,
    pub text: String,
    /// The stack's present specification.
    pub spec: Value,
    pub hosts: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// A volume that a stack of this name has left behind.
    pub old_volume: Option<String>,
}

impl ProjectOrder for TemplateOrder {
    const KIND: &'static str = "template";
    type Result = Value;
}

/// Where the manager reads templates from.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TemplateSourceOrder {
    Directory(String),
    Repository(String),
}

/// Adds to `edited` the fields of `whole` that are not in `known`, which is what the editor has
/// understood of it. A mapping that the editor has removed stays removed.
pub fn restore_unknown(edited: &mut Value, known: &Value, whole: &Value) {
    let (Some(edited), Some(whole)) = (edited.as_object_mut(), whole.as_object()) else { return };
    for (name, value) in whole {
        match (edited.get_mut(name), known.get(name)) {
            (Some(edited), Some(known)) => restore_unknown(edited, known, value),
            (None, None) => drop(edited.insert(name.clone(), value.clone())),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_edit_keeps_unknown_fields_and_removes_known_ones() {
        let whole = json!({"new": 1, "git": {"new": 2}, "app": {"port": 80, "new": 3}});
        let known = json!({"git": {}, "app": {"port": 80}});
        let mut edited = json!({"app": {"replicas": 2}});

        restore_unknown(&mut edited, &known, &whole);
        assert_eq!(edited, json!({"new": 1, "app": {"replicas": 2, "new": 3}}));
    }
}
