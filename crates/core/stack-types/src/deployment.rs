//! One attempt to run a version of a stack.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_model::stack::{DeploymentPhase, LogTail};
use serde::{Deserialize, Serialize};

use super::{AlwaysTrue, ImageRequest, PinnedImage, StackVersion, is_default};
use crate::plan::DeploymentPlan;

/// The specification of a [`super::StackDeployment`]. Nothing in it can change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeploymentSpec {
    pub stack: String,
    pub number: u32,
    pub user: String,
    /// The [`super::StackSpec::request`] that this answers.
    #[serde(skip_serializing_if = "is_default")]
    pub request: String,
    #[serde(skip_serializing_if = "is_default")]
    pub rollback_to: Option<u32>,
    pub version: StackVersion,
    /// The app that the version resolved to, in an internal format. Empty if its files are invalid.
    #[serde(skip_serializing_if = "is_default")]
    pub resolved_app: String,
    /// Set in both deployments of a rollback with data.
    #[serde(skip_serializing_if = "is_default")]
    pub restore_data: Option<DataRestore>,
    /// Which tags it resolves. Without it, all of them.
    #[serde(skip_serializing_if = "is_default")]
    pub images: Option<ImageRequest>,
}

impl DeploymentSpec {
    /// Whether the stack's update schedule has asked for it.
    #[must_use]
    pub fn is_scheduled(&self) -> bool {
        self.images.as_ref().is_some_and(|images| images.is_scheduled)
    }
}

/// A rollback that also restores the snapshots from before a migration. It takes two deployments,
/// so that neither version sees the other's data: the first stops the stack, and the second restores
/// the snapshots and starts it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataRestore {
    /// The [`super::StackSpec::request`] of the rollback.
    pub request: String,
    /// The number of the deployment that took the snapshots.
    pub deployment: u32,
}

impl DataRestore {
    /// The request of the deployment that stops the stack.
    #[must_use]
    pub fn stop_request(&self) -> String {
        format!("{}/stop", self.request)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeploymentStatus {
    pub phase: DeploymentPhase,
    /// What it waits for.
    pub progress: String,
    /// Why it has failed.
    pub cause: String,
    pub finished_at: Option<Timestamp>,
    /// The image of each service, with its digest if a registry has it.
    pub images: BTreeMap<String, String>,
    /// The images that it chose before it changed anything, by service. Unlike `images`, this
    /// includes the services that a rollback or a stop leaves out.
    #[serde(skip_serializing_if = "is_default")]
    pub pins: BTreeMap<String, PinnedImage>,
    pub urls: Vec<String>,
    pub log: LogTail,
    /// What it has set out to change.
    #[serde(skip_serializing_if = "is_default")]
    pub plan: Option<DeploymentPlan>,
    /// The services as it has left them.
    #[serde(skip_serializing_if = "is_default")]
    pub services: Option<Vec<ServiceRecord>>,
    #[serde(rename = "hidesVariables")]
    pub previous_release_flag: AlwaysTrue,
    /// The copies of the volumes from before its steps or image updates. `None` if it needed none,
    /// or has failed before it had them.
    #[serde(skip_serializing_if = "is_default")]
    pub copies: Option<Vec<DataCopy>>,
    /// How the sites responded before it changed anything. `None` until it has found that out.
    #[serde(skip_serializing_if = "is_default")]
    pub sites_before: Option<SiteStatuses>,
    /// How the sites responded after its rollout.
    #[serde(skip_serializing_if = "is_default")]
    pub sites_after: SiteStatuses,
    /// How its takeover, or that of an earlier failed deployment, has ended.
    #[serde(skip_serializing_if = "is_default")]
    pub takeover: Option<TakeoverOutcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TakeoverOutcome {
    /// Outside requests may have reached the stack, so the originals never start again.
    Committed,
    /// The originals run again, and the copies of their data are deleted.
    Undone,
    UndoFailed,
}

/// HTTP status codes by site, such as `shop.example.com/api`.
pub type SiteStatuses = BTreeMap<String, u16>;

/// A copy of volumes that were paused together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataCopy {
    pub name: String,
    /// The claim of the first volume. Its restore brings back the others, too.
    pub claim: String,
    /// The names by which users know the volumes.
    pub volumes: Vec<String>,
    pub created: Timestamp,
}

/// What tells whether a service was changed after its deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceRecord {
    /// The name in Docker, without the namespace.
    pub name: String,
    pub image: String,
    #[serde(skip_serializing_if = "is_default")]
    pub replicas: Option<u64>,
    /// Of the rest of its specification.
    pub digest: String,
    /// See [`pontoon_model::docker::ComposeSettings::revision`].
    #[serde(skip_serializing_if = "is_default")]
    pub revision: u32,
}
