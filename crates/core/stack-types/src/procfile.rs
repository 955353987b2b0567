//! The processes that an app runs from its Procfile.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_default;

/// The lines of a Procfile, as of a build. They all run in that build's image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppProcesses {
    /// False if the project has no Procfile yet.
    #[serde(skip_serializing_if = "is_default")]
    pub has_procfile: bool,
    /// Whether the app has only workers, and no `web` service.
    #[serde(skip_serializing_if = "is_default")]
    pub omits_web: bool,
    /// The shell command that runs before the rollout.
    #[serde(skip_serializing_if = "is_default")]
    pub release: String,
    /// The lines other than `web` and `release`, by service name.
    #[serde(skip_serializing_if = "is_default")]
    pub services: BTreeMap<String, AppProcess>,
}

impl AppProcesses {
    /// Whether anything runs besides the image's own command.
    #[must_use]
    pub fn has_commands(&self) -> bool {
        !(self.release.is_empty() && self.services.is_empty())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppProcess {
    /// A shell command.
    pub command: String,
    /// The replica count until the service is scaled.
    pub replicas: u32,
}
