//! The kinds `Stack` and `StackDeployment`: a Compose project that the cluster keeps, and each
//! attempt to run a version of it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_model::grant::{self, Grants};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::pontoon_object::PontoonSpec;
use pontoon_model::stack::{ANNOTATION_LIMITED_WRITER, DeploymentPhase, StackName};
use serde::{Deserialize, Serialize};

use crate::object::ObjectWithStatus;
use crate::previews::{Preview, PreviewSettings, PreviewsStatus};
use crate::{
    DataRestore, DeploymentSpec, DeploymentStatus, GitSource, GitStatus, HostKey, ImageRequest,
    LoginStatus, ServerStatus, StackVersion, UpdateSchedule, UpdateStatus, is_default,
};

/// The build argument and the variable that have the ID of a build's commit.
pub const VARIABLE_COMMIT: &str = "PONTOON_COMMIT";

/// The size of a version's files and variables.
pub const VERSION_BYTES_MAX: usize = 768 << 10;

pub const TIMEOUT_SECONDS_DEFAULT: u32 = 300;

pub const POLL_SECONDS_DEFAULT: u32 = 60;

pub type Stack = ObjectWithStatus<StackSpec, StackStatus>;

pub type StackDeployment = ObjectWithStatus<DeploymentSpec, DeploymentStatus>;

impl Stack {
    /// Its namespace and name.
    #[must_use]
    pub fn full_name(&self) -> StackName {
        let namespace = self.metadata.namespace.as_deref().unwrap_or(NAMESPACE_DEFAULT);
        StackName::new(namespace, self.metadata.name.as_deref().unwrap_or_default())
    }

    /// `None` for an ordinary stack.
    #[must_use]
    pub fn preview(&self) -> Option<&Preview> {
        self.spec.version.preview.as_ref()
    }

    /// A user without access to the nodes who may have set this stack's variables and options.
    #[must_use]
    pub fn limited_writer(&self) -> Option<&str> {
        let annotations = self.metadata.annotations.as_ref()?;
        annotations.get(ANNOTATION_LIMITED_WRITER).map(String::as_str)
    }

    /// When it has last had a commit or a deployment, or else was created.
    #[must_use]
    pub fn changed_at(&self) -> Timestamp {
        let created = self.metadata.creation_timestamp.as_ref().map(|time| time.0);
        let built = self.status.git.as_ref().and_then(|git| git.since);
        created.max(built).max(self.status.since).unwrap_or_default()
    }
}

impl StackDeployment {
    /// Whether a `db` command has asked for it.
    #[must_use]
    pub fn is_database_change(&self) -> bool {
        self.spec.version.is_database_change()
    }

    /// Whether it only scales, restarts, switches maintenance mode or changes databases.
    #[must_use]
    pub fn is_adjustment(&self) -> bool {
        self.spec.version.controls.adjustment.is_some()
    }
}

impl PontoonSpec for StackSpec {
    const KIND: &'static str = "Stack";
    const PLURAL: &'static str = "stacks";
}

impl PontoonSpec for DeploymentSpec {
    const KIND: &'static str = "StackDeployment";
    const PLURAL: &'static str = "stackdeployments";
}

/// The name of a stack's [`StackDeployment`].
#[must_use]
pub fn deployment_name(stack: &str, number: u32) -> String {
    format!("{stack}-{number}")
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StackSpec {
    /// What should run. Each change is a deployment.
    pub version: StackVersion,
    /// Any text. A change deploys the version again.
    #[serde(skip_serializing_if = "is_default")]
    pub request: String,
    /// The deployment whose files and images the version has. It has no effect once those differ.
    #[serde(skip_serializing_if = "is_default")]
    pub rollback_to: Option<u32>,
    /// Makes a rollback restore the data, too. It has no effect once the request is another one.
    #[serde(skip_serializing_if = "is_default")]
    pub restore_data: Option<DataRestore>,
    /// Which tags the deployment resolves. The API server fills it in if the client doesn't.
    #[serde(skip_serializing_if = "is_default")]
    pub images: Option<ImageRequest>,
    #[serde(skip_serializing_if = "is_default")]
    pub updates: Option<UpdateSchedule>,
    #[serde(skip_serializing_if = "is_default")]
    pub timeout_seconds: Option<u32>,
    /// After this time without a request, its tasks stop until the next one.
    #[serde(skip_serializing_if = "is_default")]
    pub sleep_after_seconds: Option<u32>,
    /// The branch whose commits become the version.
    #[serde(skip_serializing_if = "is_default")]
    pub git: Option<GitSource>,
    /// What it may use besides its own objects; see [`grant`]. A stack that is older than grants has
    /// none until the leader has given it what it uses.
    #[serde(skip_serializing_if = "is_default")]
    pub grants: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    pub previews: Option<PreviewSettings>,
}

impl StackSpec {
    #[must_use]
    pub fn granted(&self) -> Grants {
        grant::parse_all(self.grants.iter().flatten())
    }

    /// [`Self::images`], unless that is left over from an earlier request.
    #[must_use]
    pub fn image_request(&self) -> Option<&ImageRequest> {
        self.images.as_ref().filter(|images| images.request == self.request)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StackStatus {
    /// The number of the newest deployment, with its phase and its cause.
    pub latest: u32,
    pub phase: Option<DeploymentPhase>,
    pub cause: String,
    pub since: Option<Timestamp>,
    /// The number of the newest deployment that has succeeded, with its addresses.
    pub current: u32,
    pub urls: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub git: Option<GitStatus>,
    /// Why the next deployment cannot be created, as by a quota.
    #[serde(skip_serializing_if = "is_default")]
    pub refusal: String,
    /// When a webhook has last told of a push.
    #[serde(skip_serializing_if = "is_default")]
    pub notified_at: Option<Timestamp>,
    /// How the services differ from what was deployed, a clause for each.
    #[serde(skip_serializing_if = "is_default")]
    pub drift: Vec<String>,
    /// Set from when it begins to fall asleep until it is awake again.
    #[serde(skip_serializing_if = "is_default")]
    pub asleep_since: Option<Timestamp>,
    /// Why it stays awake even if it is idle.
    #[serde(skip_serializing_if = "is_default")]
    pub sleep_obstacle: String,
    /// The [request to wake](crate::sleep::ANNOTATION_WAKE) that was last answered.
    #[serde(skip_serializing_if = "is_default")]
    pub wake_request: String,
    /// The key that the repository's SSH server has shown at first.
    #[serde(skip_serializing_if = "is_default")]
    pub host_key: Option<HostKey>,
    #[serde(skip_serializing_if = "is_default")]
    pub previews: Option<PreviewsStatus>,
    /// The uids of a preview's claims that have their first data.
    #[serde(skip_serializing_if = "is_default")]
    pub filled_claims: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub updates: Option<UpdateStatus>,
    /// The users of its databases, by [`LoginStatus::key`].
    #[serde(skip_serializing_if = "is_default")]
    pub logins: BTreeMap<String, LoginStatus>,
    /// Its database servers, by service.
    #[serde(skip_serializing_if = "is_default")]
    pub servers: BTreeMap<String, ServerStatus>,
    /// Why Pontoon can't end the read-only mode that an upgrade has left, by service.
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: BTreeMap<String, String>,
}
