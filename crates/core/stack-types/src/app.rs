//! The settings of a project that has no Compose file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{LimitOptions, is_default};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppSettings {
    #[serde(skip_serializing_if = "is_default")]
    pub hosts: Vec<String>,
    /// The program's port; by default the one that its image exposes.
    #[serde(skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    /// The port on all nodes. Without it and without hosts, the cluster chooses one.
    #[serde(skip_serializing_if = "is_default")]
    pub published_port: Option<u16>,
    #[serde(skip_serializing_if = "is_default")]
    pub replicas: Option<u32>,
    /// The resource limits of each replica, for all services.
    #[serde(skip_serializing_if = "is_default")]
    pub limits: LimitOptions,
    /// A command for the shell, which runs before the rollout.
    #[serde(skip_serializing_if = "is_default")]
    pub pre_deploy: String,
    /// The path that a deployment requests to decide whether the app works.
    #[serde(skip_serializing_if = "is_default")]
    pub health_path: String,
    /// The image to run in place of a build.
    #[serde(skip_serializing_if = "is_default")]
    pub image: String,
    /// The arguments that replace that image's `CMD`.
    #[serde(skip_serializing_if = "is_default")]
    pub args: Vec<String>,
    /// Its path in the project's directory. With it, a Compose file there is not read.
    #[serde(skip_serializing_if = "is_default")]
    pub dockerfile: String,
    /// Whether the project's Compose file is only for development. It is then only read if
    /// `--file` names it.
    #[serde(skip_serializing_if = "is_default")]
    pub ignores_compose_file: bool,
    /// The stage to build.
    #[serde(skip_serializing_if = "is_default")]
    pub target: String,
    /// The names of the stack's volumes, by their paths in the containers.
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: BTreeMap<String, String>,
    /// Whether the Procfile's lines other than `web` run. By default they run in a new stack
    /// without its own Dockerfile, and later builds do what the last one did.
    #[serde(skip_serializing_if = "is_default")]
    pub procfile: Option<bool>,
    /// The time between SIGTERM and SIGKILL, for all services.
    #[serde(skip_serializing_if = "is_default")]
    pub stop_grace_seconds: Option<u32>,
    /// Existing networks that all services join, such as that of a database's stack.
    #[serde(skip_serializing_if = "is_default")]
    pub networks: Vec<String>,
}

impl AppSettings {
    /// Whether they say what to run, whichever files the project has.
    #[must_use]
    pub fn names_source(&self) -> bool {
        !(self.image.is_empty() && self.dockerfile.is_empty())
    }
}

/// The name of an image without its tag and digest. It is the [project](super::ProjectOrigin) of a
/// stack that runs the image.
#[must_use]
pub fn image_repository(image: &str) -> &str {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}
