//! Which images a stack runs, and when they change.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pontoon_model::docker::DockerPlatform;
use serde::{Deserialize, Serialize};

use super::is_default;

/// The list below [`crate::requests::PROJECTS_PATH`] that has a stack's [`UpdateReport`].
pub const UPDATES_LIST: &str = "updates";

/// Says which tags a deployment resolves. All other services keep their digests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageRequest {
    /// The request that this belongs to. It has no effect on any other.
    pub request: String,
    /// Resolves the tags of all services, as far as their `pull_policy` allows.
    #[serde(skip_serializing_if = "is_default")]
    pub resolve_all: bool,
    /// The services to update, by their names in the Compose file.
    #[serde(skip_serializing_if = "is_default")]
    pub services: BTreeSet<String>,
    /// The digests of the tags that are already resolved. Only managers set it.
    #[serde(skip_serializing_if = "is_default")]
    pub digests: BTreeMap<String, String>,
    /// Whether it comes from the [`UpdateSchedule`]. Only managers set it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_scheduled: bool,
}

impl ImageRequest {
    /// Resolves only the tags that the stack doesn't run yet.
    #[must_use]
    pub fn keep(request: &str) -> Self {
        Self { request: request.to_owned(), ..Self::default() }
    }

    #[must_use]
    pub fn resolve_all(request: &str) -> Self {
        Self { resolve_all: true, ..Self::keep(request) }
    }

    #[must_use]
    pub fn update(request: &str, services: BTreeSet<String>) -> Self {
        Self { services, ..Self::keep(request) }
    }
}

/// The image that a deployment chose for a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PinnedImage {
    /// It has a digest if it comes from a registry.
    pub image: String,
    /// When the registry last confirmed the tag.
    #[serde(skip_serializing_if = "is_default")]
    pub resolved_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "is_default")]
    pub details: Option<ImageDetails>,
}

/// What a deployment needs to know about an image, so that later ones don't need its registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageDetails {
    pub platforms: Vec<DockerPlatform>,
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub exposed_ports: Vec<String>,
    /// The value of the label [`pontoon_model::names::LABEL_EPHEMERAL_VOLUMES`].
    #[serde(skip_serializing_if = "is_default")]
    pub ephemeral_volumes: Option<String>,
    /// Whether its Dockerfile has a `HEALTHCHECK`.
    #[serde(skip_serializing_if = "is_default")]
    pub has_health_check: bool,
}

/// When the leader applies newer images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpdateSchedule {
    /// In cron format.
    pub schedule: String,
    /// Empty for UTC.
    #[serde(skip_serializing_if = "is_default")]
    pub time_zone: String,
    /// Services that are updated although they have data, or `pull_policy: missing`.
    #[serde(skip_serializing_if = "is_default")]
    pub include: BTreeSet<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub exclude: BTreeSet<String>,
}

/// The state of the schedule. All fields are written, so that a merge patch replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpdateStatus {
    /// The schedule and time zone that `next_run` follows from.
    pub schedule: String,
    pub next_run: Option<Timestamp>,
    pub failures: Vec<UpdateFailure>,
}

/// A scheduled update that was not applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpdateFailure {
    /// Empty if the whole run failed.
    pub services: BTreeSet<String>,
    /// The digests that were tried. The schedule doesn't try them again. Empty if the update was
    /// skipped before it changed anything.
    pub digests: BTreeSet<String>,
    /// The update's deployment, or else the stack's latest one at the time.
    pub deployment: u32,
    /// Whether that deployment has a snapshot of the data from before the update.
    pub has_snapshot: bool,
    pub cause: String,
    pub since: Option<Timestamp>,
    /// Whether a user has deployed or rolled back since then, which ends the alert.
    pub is_acknowledged: bool,
}

/// The result of checking a stack's registries for newer images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpdateReport {
    pub namespace: String,
    pub stack: String,
    /// All images that were checked, including those that are up to date.
    pub images: Vec<CheckedImage>,
    /// Why no update can be applied now.
    pub obstacle: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CheckedImage {
    /// The name in the Compose file.
    pub service: String,
    /// The name with its tag.
    pub image: String,
    /// Whether the service is built from this image.
    pub is_base: bool,
    /// The digest in use. Empty if the registry was down when the service was deployed.
    pub current: String,
    /// The digest in the registry. Empty after an error.
    pub latest: String,
    pub is_outdated: bool,
    /// Whether the service writes to a volume or host path, or has a pre-deploy command.
    pub has_data: bool,
    /// Whether it's only updated by name, because of `pull_policy: missing`.
    pub is_held: bool,
    /// Whether the stack's schedule updates it.
    pub is_scheduled: bool,
    /// The command that updates it, if `pontoon updates apply` can't.
    pub manual_command: String,
    /// Why the registry could not be checked.
    pub error: String,
}
