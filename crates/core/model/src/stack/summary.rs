//! The few fields of a Stack that controllers read, so that they don't depend on its whole type.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// Decoded from the JSON of a Stack.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct StackSummary {
    spec: Spec,
    status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Spec {
    version: Version,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Version {
    builds: BTreeMap<String, SummarizedBuild>,
    origin: Option<IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: Option<DeploymentPhase>,
}

/// The image that was built for a service.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct SummarizedBuild {
    pub image: String,
    /// What its Dockerfile was generated for, such as `node 24`.
    pub recipe: String,
}

impl StackSummary {
    /// The builds, by service.
    #[must_use]
    pub fn builds(&self) -> &BTreeMap<String, SummarizedBuild> {
        &self.spec.version.builds
    }

    /// Whether the version records which project it comes from.
    #[must_use]
    pub fn has_origin(&self) -> bool {
        self.spec.version.origin.is_some()
    }

    /// The phase of the newest deployment.
    #[must_use]
    pub fn phase(&self) -> Option<DeploymentPhase> {
        self.status.phase
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentPhase {
    /// The steps before the rollout run.
    #[default]
    Preparing,
    RollingOut,
    /// It has failed, and the last good version is restored.
    RollingBack,
    Succeeded,
    /// It has failed, and the last good version runs.
    RolledBack,
    /// It has failed, and no good version runs in its place.
    Failed,
    /// A newer deployment has ended it.
    Superseded,
}

impl DeploymentPhase {
    #[must_use]
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Preparing | Self::RollingOut | Self::RollingBack)
    }
}

/// The [recipe](SummarizedBuild::recipe) of a generated Dockerfile that the user has kept.
pub const RECIPE_KEPT: &str = "kept";

/// Whether a build with this recipe had no Dockerfile in its project.
#[must_use]
pub fn is_generated_recipe(recipe: &str) -> bool {
    !matches!(recipe, "" | RECIPE_KEPT)
}
