//! The Rust types of the kinds `Stack` and `StackDeployment`: a Compose project that the cluster
//! keeps, and each attempt to run a version of it.

mod controls;
mod deployment;
mod images;
mod project;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

use crate::grant::{self, Grants};
use crate::names::NAMESPACE_DEFAULT;
use crate::pontoon_object::{ObjectWithStatus, PontoonSpec};
use crate::stack_plan::Harm;
use crate::stack_previews::{Preview, PreviewSettings, PreviewsStatus};
pub use controls::{ANNOTATION_ADJUST, Adjustment, ServiceScale, StackControls};
pub use deployment::{
    DataCopy, DataRestore, DeploymentPhase, DeploymentSpec, DeploymentStatus, ServiceRecord,
};
pub use images::{
    CheckedImage, ImageDetails, ImageRequest, PinnedImage, UPDATES_LIST, UpdateFailure,
    UpdateReport, UpdateSchedule, UpdateStatus,
};
pub use project::{
    ContainerEngine, FileAccess, OriginalContainer, OriginalMount, ProjectVolume, Semantics,
    Takeover,
};

/// The first protocol version in which all managers know stacks, and encrypt them like Secrets.
pub const STACKS_PROTOCOL: u32 = 8;
/// The first one in which stacks can be in any namespace, follow repositories over SSH, and keep
/// their variables in Secrets.
pub const STACK_SECRETS_PROTOCOL: u32 = 9;
/// The first one in which deployments store their app, and stacks can have Compose semantics.
pub const STACK_APPS_PROTOCOL: u32 = 10;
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

/// The registry in the names of builds. It does not exist, so no pull can replace them.
const BUILD_REGISTRY: &str = "stack.local";

/// The size of a version's files and variables.
pub const VERSION_BYTES_MAX: usize = 768 << 10;
pub const TIMEOUT_SECONDS_DEFAULT: u32 = 300;
pub const POLL_SECONDS_DEFAULT: u32 = 60;

pub type Stack = ObjectWithStatus<StackSpec, StackStatus>;
pub type StackDeployment = ObjectWithStatus<DeploymentSpec, DeploymentStatus>;

impl Stack {
    /// `None` for an ordinary stack.
    #[must_use]
    pub fn preview(&self) -> Option<&Preview> {
        self.spec.version.preview.as_ref()
    }

    /// A user without access to the nodes who may have set this stack's variables and options.
    #[must_use]
    pub fn limited_writer(&self) -> Option<&str> {
        let annotations = self.metadata.annotations.as_ref()?;
        // Managers of 0.5.0 set only the second annotation.
        let names = [ANNOTATION_LIMITED_WRITER, ANNOTATION_VARIABLES_SET_BY];
        names.into_iter().find_map(|name| annotations.get(name)).map(String::as_str)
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
    /// Whether it only scales, restarts or switches maintenance mode.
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

/// The namespace and the name of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StackName {
    pub namespace: String,
    pub name: String,
}

impl StackName {
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    #[must_use]
    pub fn of(stack: &Stack) -> Self {
        let namespace = stack.metadata.namespace.as_deref().unwrap_or(NAMESPACE_DEFAULT);
        Self::new(namespace, stack.metadata.name.as_deref().unwrap_or_default())
    }

    /// The stack of an object in this namespace, from Docker's label of stacks.
    #[must_use]
    pub fn of_label(namespace: &str, label: &str) -> Option<Self> {
        let name = match namespace {
            NAMESPACE_DEFAULT => label,
            _ => label.strip_prefix(namespace)?.strip_prefix('_')?,
        };
        Some(Self::new(namespace, name))
    }

    /// The value of Docker's label on its objects. Docker's clients know no namespaces, so it
    /// begins with the namespace, as the names of services do.
    #[must_use]
    pub fn label(&self) -> String {
        match self.namespace.as_str() {
            NAMESPACE_DEFAULT => self.name.clone(),
            namespace => format!("{namespace}_{}", self.name),
        }
    }

    /// The user as whom the stack writes its objects.
    #[must_use]
    pub fn account(&self) -> String {
        format!("system:stack:{}:{}", self.namespace, self.name)
    }

    /// How a command names it.
    #[must_use]
    pub fn argument(&self) -> String {
        match self.namespace.as_str() {
            NAMESPACE_DEFAULT => self.name.clone(),
            namespace => format!("{} -n {namespace}", self.name),
        }
    }
}

/// What the names of a stack's builds begin with. Those of two stacks never do with the same.
#[must_use]
pub fn build_prefix(namespace: &str, stack: &str) -> String {
    let is_plain = !["_-", "-_", "___"].iter().any(|signs| stack.contains(signs));
    // No name of a stack has a dot.
    let stack = if is_plain { stack.to_owned() } else { stack.replace('_', "0.0") };
    match namespace {
        NAMESPACE_DEFAULT => format!("{BUILD_REGISTRY}/{stack}/"),
        _ => format!("{namespace}.{BUILD_REGISTRY}/{stack}/"),
    }
}

/// The namespace of a stack's build; `None` for other images.
#[must_use]
pub fn build_namespace(image: &str) -> Option<&str> {
    match image.split_once('/')?.0.strip_suffix(BUILD_REGISTRY)? {
        "" => Some(NAMESPACE_DEFAULT),
        prefix => prefix.strip_suffix('.'),
    }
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
    /// The permissions of those that are in directories which services bind.
    #[serde(skip_serializing_if = "is_default")]
    pub file_modes: BTreeMap<String, u32>,
    /// Later versions inherit it.
    #[serde(skip_serializing_if = "is_default")]
    pub semantics: Semantics,
    /// With Compose semantics, the files that services get read-only copies of.
    #[serde(skip_serializing_if = "is_default")]
    pub copied_files: BTreeMap<String, FileAccess>,
    /// With Compose semantics, the paths that are volumes, from the first Compose file.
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
}

impl StackVersion {
    /// Whether there is something to run. A stack that follows a branch begins without.
    #[must_use]
    pub fn has_source(&self) -> bool {
        !(self.files.is_empty() && self.binary_files.is_empty() && self.builds.is_empty())
            || self.app.as_ref().is_some_and(|app| !app.image.is_empty())
    }

    /// Whether a manager before [`STACK_SECRETS_PROTOCOL`] would deploy something else.
    #[must_use]
    pub fn has_new_features(&self) -> bool {
        self.stopped
            || self.preview.is_some()
            || !self.build_args.is_empty()
            || !self.file_modes.is_empty()
            || self.builds.values().any(|built| !built.recipe.is_empty())
            || self.app.as_ref().is_some_and(AppSettings::has_new_features)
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

    /// Removes the records that managers before [`STACK_APPS_PROTOCOL`] would drop.
    pub fn forget_embedded_values(&mut self) {
        self.builds.values_mut().for_each(|build| build.embedded = None);
    }

    /// Removes the records of base images, which managers of 0.6.0 drop.
    pub fn forget_base_images(&mut self) {
        self.builds.values_mut().for_each(|build| build.base_images.clear());
    }

    /// Whether two versions are equal, even if an older manager has stored one of them.
    #[must_use]
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let stripped = |version: &Self| {
            let mut version = version.clone();
            version.forget_base_images();
            version
        };
        self == other || (self.builds != other.builds && stripped(self) == stripped(other))
    }

    /// See [`VERSION_BYTES_MAX`].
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
    /// A command for the shell, which runs before the rollout.
    #[serde(skip_serializing_if = "is_default")]
    pub pre_deploy: String,
    /// The image to run in place of a build.
    #[serde(skip_serializing_if = "is_default")]
    pub image: String,
    /// Its path in the project's directory. With it, a Compose file there is not read.
    #[serde(skip_serializing_if = "is_default")]
    pub dockerfile: String,
    /// The stage to build.
    #[serde(skip_serializing_if = "is_default")]
    pub target: String,
    /// The names of the stack's volumes, by their paths in the containers.
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: BTreeMap<String, String>,
}

impl AppSettings {
    /// Whether they say what to run, whichever files the project has.
    #[must_use]
    pub fn names_source(&self) -> bool {
        !(self.image.is_empty() && self.dockerfile.is_empty())
    }

    /// See [`StackVersion::has_new_features`].
    #[must_use]
    pub fn has_new_features(&self) -> bool {
        self.names_source() || !self.target.is_empty() || !self.volumes.is_empty()
    }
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
    /// The build arguments and other values that are fixed in the image. Older builds have `None`.
    #[serde(skip_serializing_if = "is_default")]
    pub embedded: Option<BTreeMap<String, String>>,
    /// The digest of each registry image that the build used, by its name with the tag.
    #[serde(skip_serializing_if = "is_default")]
    pub base_images: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GitSource {
    pub url: String,
    /// Whether the next commit gets Compose semantics. Otherwise it keeps those of the stack.
    #[serde(skip_serializing_if = "is_default")]
    pub compose_semantics: bool,
    /// Empty for the repository's default branch.
    #[serde(skip_serializing_if = "is_default")]
    pub branch: String,
    /// The project's directory in the repository.
    #[serde(skip_serializing_if = "is_default")]
    pub directory: String,
    /// Compose's options `--file`, `--env-file` and `--profile`.
    #[serde(skip_serializing_if = "is_default")]
    pub compose_files: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub env_files: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub profiles: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub build_args: BTreeMap<String, String>,
    /// The settings for commits without a Compose file.
    #[serde(skip_serializing_if = "is_default")]
    pub app: Option<AppSettings>,
    /// A Secret with any of the keys `username`, `password`, `ca.crt`, `ssh-privatekey`,
    /// `known_hosts` and `webhook`.
    #[serde(skip_serializing_if = "is_default")]
    pub secret_name: String,
    /// 0 leaves it to the webhook.
    #[serde(skip_serializing_if = "is_default")]
    pub poll_seconds: Option<u32>,
    /// Any text. A change builds the newest commit again.
    #[serde(skip_serializing_if = "is_default")]
    pub request: String,
    /// Limits that request to some services, which are built on their newest base images.
    #[serde(skip_serializing_if = "is_default")]
    pub images: Option<ImageRequest>,
}

impl GitSource {
    /// [`Self::images`], unless that is left over from an earlier request.
    #[must_use]
    pub fn image_request(&self) -> Option<&ImageRequest> {
        self.images.as_ref().filter(|images| images.request == self.request)
    }

    /// The user, host and port of a URL for SSH; `None` for other URLs.
    #[must_use]
    pub fn ssh_authority(&self) -> Option<&str> {
        let authority = match self.url.strip_prefix("ssh://") {
            Some(rest) => rest.split('/').next()?,
            None if self.url.contains("://") => return None,
            None => self.url.split_once(':').filter(|(front, _)| front.contains('@'))?.0,
        };
        Some(authority).filter(|authority| !authority.is_empty() && !authority.contains('/'))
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
    /// Whether its workloads have the values of variables, as those of an older version do.
    #[serde(skip_serializing_if = "is_default")]
    pub has_plain_variables: bool,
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
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostKey {
    pub url: String,
    /// In the format of `known_hosts`.
    pub key: String,
}

/// The state of the newest commit. All fields are written, so that a merge patch replaces them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GitStatus {
    /// The [`GitSource::request`] that this answers.
    pub request: String,
    pub commit: String,
    /// A digest of the commit and the settings with which it was built. It is not built twice.
    pub attempt: String,
    pub is_building: bool,
    /// Whether the request still waits for its deployment. Only that one updates images.
    pub is_requested: bool,
    /// Why the commit was not deployed.
    pub build_error: String,
    /// The grants that the commit waits for.
    pub needs: Vec<String>,
    /// What has stopped the commit.
    pub harms: Vec<Harm>,
    /// Why the repository cannot be read.
    pub fetch_error: String,
    pub since: Option<Timestamp>,
    pub log: LogTail,
}

/// The end of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogTail {
    pub text: String,
    /// The length of what was before the text, in bytes.
    pub offset: usize,
}

impl LogTail {
    const BYTES_MAX: usize = 16 << 10;

    pub fn push(&mut self, text: &str) {
        self.text.push_str(text);
        let excess = self.text.ceil_char_boundary(self.text.len().saturating_sub(Self::BYTES_MAX));
        self.text.drain(..excess);
        self.offset += excess;
    }

    /// What a reader has not seen yet, whose `position` then moves to the end.
    pub fn read(&self, position: &mut usize) -> &str {
        let start = position.saturating_sub(self.offset);
        *position = self.offset.saturating_add(self.text.len());
        self.text.get(start..).unwrap_or(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn stacks_of_two_namespaces_share_no_name() {
        for namespace in ["default", "team"] {
            let stack = StackName::new(namespace, "a_-b");
            let image = build_prefix(namespace, &stack.name) + "web:1";

            assert_eq!(build_namespace(&image), Some(namespace));
            assert_eq!(StackName::of_label(namespace, &stack.label()), Some(stack));
        }
        assert_eq!(build_prefix("default", "shop"), "stack.local/shop/");
        assert_eq!(StackName::of_label("team", "shop"), None);
        assert_eq!(build_namespace("haystack.local/shop/web"), None);
    }

    proptest! {
        #[test]
        fn a_reader_that_keeps_up_sees_each_byte_once(
            parts in prop::collection::vec(("[aü😀\n]{0,4}", 0..1000_usize), 0..12),
        ) {
            let (mut log, mut position) = (LogTail::default(), 0);
            for (text, times) in parts {
                let part = text.repeat(times);
                log.push(&part);

                prop_assert_eq!(log.read(&mut position), part);
                prop_assert!(log.text.len() <= LogTail::BYTES_MAX);
            }
        }
    }
}
