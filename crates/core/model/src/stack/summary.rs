//! The few fields of a Stack that controllers read, so that they don't depend on its whole type.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::DeploymentPhase;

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
