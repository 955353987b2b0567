//! The Rust types of the kinds `Stack` and `StackDeployment`: a Compose project that the cluster
//! keeps, and each attempt to run a version of it.

mod app;
mod checkout;
mod commit;
mod controls;
mod database;
mod deployment;
mod git;
mod images;
mod log_tail;
mod logins;
mod name;
mod previous_release;
mod procfile;
mod project;
mod replica;
mod servers;
mod summary;
mod version;

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::grant::{self, Grants};
use crate::names::NAMESPACE_DEFAULT;
use crate::pontoon_object::{ObjectWithStatus, PontoonSpec};
use crate::stack_previews::{Preview, PreviewSettings, PreviewsStatus};
pub use app::AppSettings;
pub use checkout::Checkout;
pub use commit::CommitDetails;
pub use controls::{ANNOTATION_ADJUST, Adjustment, ServiceScale, StackControls};
pub use database::{
    AddedDatabase, AttachedDatabase, COPY_SUFFIX, CopyOrigin, DatabaseCopy, DatabaseData,
    DatabaseEngine, DatabaseLogin, LABEL_ADDED_DATABASE, LABEL_ARCHIVED, LABEL_PITR, Password,
    PreviousData, StackDatabase, archived_service,
};
pub use deployment::{
    DataCopy, DataRestore, DeploymentPhase, DeploymentSpec, DeploymentStatus, ServiceRecord,
    SiteStatuses,
};
pub use git::{GitSource, GitStatus, HostKey};
pub use images::{
    CheckedImage, ImageDetails, ImageRequest, PinnedImage, UPDATES_LIST, UpdateFailure,
    UpdateReport, UpdateSchedule, UpdateStatus,
};
pub use log_tail::LogTail;
pub use logins::{LoginState, LoginStatus};
pub use name::{StackName, build_namespace, build_prefix};
pub use previous_release::{AlwaysTrue, COMPOSE_ONLY_PROTOCOL, VersionFormat};
pub use procfile::{AppProcess, AppProcesses};
pub use project::{
    ContainerEngine, FileAccess, OriginalContainer, OriginalMount, ProjectVolume, Takeover,
};
pub use replica::{ANNOTATION_STACK_REPLICA, StackReplica};
pub use servers::{PostgresInstance, ServerRestart, ServerStatus};
pub use summary::{StackSummary, SummarizedBuild};
pub use version::{
    DomainTarget, ProjectOrigin, RECIPE_KEPT, ServiceImage, StackVersion, is_generated_recipe,
};

/// The user who has written the files of a stack's version. The API server sets it.
pub const ANNOTATION_AUTHOR: &str = "pontoon.io/author";
/// The kinds of grants that the first commit of a newly followed repository gets without approval:
/// those that the person holds who has named the repository. The API server sets it.
pub const ANNOTATION_FIRST_COMMIT: &str = "pontoon.io/first-commit-grants";
/// Who has set variables of a stack without holding all grants. Those can name what the files of
/// others then use. The API server sets it.
pub const ANNOTATION_VARIABLES_SET_BY: &str = "pontoon.io/variables-set-by";
/// The last user who changed a stack without holding all grants. The API server sets it and never
/// removes it, because a rollback or a preview can bring back what that user stored.
pub const ANNOTATION_LIMITED_WRITER: &str = "pontoon.io/limited-writer";
/// The user who has last changed a stack's specification. The API server sets it.
pub const ANNOTATION_CHANGED_BY: &str = "pontoon.io/changed-by";
/// The label of a deployment with the name of its stack.
pub const LABEL_STACK: &str = "pontoon.io/stack";
/// The label of a preview's stack, services and Ingresses, with the name of its parent.
pub const LABEL_PREVIEW_OF: &str = "pontoon.io/preview-of";
/// The label of a ConfigMap whose keys are templates of stacks.
pub const LABEL_TEMPLATES: &str = "pontoon.io/templates";
/// Keeps a deleted stack until its services are removed.
pub const FINALIZER_SERVICES: &str = "pontoon.io/stack-services";
/// The resource on which the verb `create` allows builds. A stack's name limits that to the stack.
pub const RESOURCE_BUILDS: &str = "builds";
/// The resource on which `get`, `update` and `delete` allow pulls, pushes and deletions of images.
pub const RESOURCE_IMAGES: &str = "images";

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
        matches!(self.spec.version.controls.adjustment, Some(Adjustment::Database(_)))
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

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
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
}
