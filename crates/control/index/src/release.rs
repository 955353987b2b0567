//! What the dashboard shows of a stack's deployment: who deployed which commit, and when.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_cache::{Cache, Key};
use pontoon_diagnosis::words::created;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::stack::{DeploymentPhase, build_namespace};
use pontoon_model::text::cut_at;
use pontoon_stack_types::{
    ProjectOrigin, ServiceImage, Stack, StackControls, StackVersion, deployment_name,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// The most characters of a user's name, a commit ID or a commit message.
pub(crate) const TEXT_MAX: usize = 200;

/// Only users who may list deployments see this.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Release {
    pub number: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<i64>,
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    /// The images that were built for it.
    #[serde(skip)]
    builds: Vec<String>,
    /// When it succeeded, unless it only scaled, restarted or switched maintenance mode.
    #[serde(skip)]
    pub(crate) shipped_at: Option<i64>,
    /// When it succeeded, whatever it did.
    #[serde(skip)]
    pub(crate) succeeded_at: Option<i64>,
    /// Whether the stack was stopped or in maintenance mode.
    #[serde(skip)]
    pub(crate) closes_sites: bool,
    /// Whether it ran the app: it wasn't stopped, and had more than databases.
    #[serde(skip)]
    pub(crate) runs_app: bool,
    /// The deployment that it rolled back to.
    #[serde(skip)]
    pub(crate) rollback_to: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Commit {
    pub id: String,
    /// The first line, without control characters.
    pub message: String,
    pub has_uncommitted_changes: bool,
}

/// The few fields that are decoded. The object also has all files of its version.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stored {
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: DeploymentPhase,
    finished_at: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    user: String,
    rollback_to: Option<u32>,
    version: Version,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Version {
    commit: String,
    message: String,
    origin: Option<ProjectOrigin>,
    builds: BTreeMap<String, ServiceImage>,
    controls: StackControls,
    stopped: bool,
    files: Option<IgnoredAny>,
    app: Option<IgnoredAny>,
}

impl Release {
    /// `None` for the number 0, which a stack has before its first deployment. If the deployment
    /// isn't in the cache, only the number is set.
    pub(crate) fn of(cache: &Cache, stack: &Key, number: u32) -> Option<Self> {
        if number == 0 {
            return None;
        }
        let name = deployment_name(&stack.name, number);
        let entry = cache.entry(&Key::new(STACK_DEPLOYMENTS, stack.namespace.as_deref(), &name));
        let stored: Option<Stored> =
            entry.and_then(|entry| serde_json::from_slice(&entry.object.stored()).ok());
        let Stored { spec: Spec { user, rollback_to, version }, status } =
            stored.unwrap_or_default();
        let Version { commit, message, origin, builds, controls, stopped, files, app } = version;
        let has_succeeded = status.phase == DeploymentPhase::Succeeded;
        let succeeded_at = status.finished_at.filter(|_| has_succeeded).map(Timestamp::as_second);
        let version = StackVersion { commit, message, origin, ..StackVersion::default() };

        Some(Self {
            number,
            at: entry.and_then(|entry| created(entry.meta())),
            user: cut_at(&user, TEXT_MAX),
            commit: Commit::of(&version),
            builds: builds.into_values().map(|build| build.image).collect(),
            shipped_at: succeeded_at.filter(|_| controls.adjustment.is_none()),
            succeeded_at,
            closes_sites: stopped || controls.maintenance,
            runs_app: !stopped && (files.is_some() || app.is_some()),
            rollback_to,
        })
    }
}

impl Commit {
    pub fn of(version: &StackVersion) -> Option<Self> {
        (!version.commit.is_empty()).then(|| Self {
            id: cut_at(&version.commit, TEXT_MAX),
            message: cut_at(&version.message, TEXT_MAX).replace(char::is_control, " "),
            has_uncommitted_changes: version.has_uncommitted_changes(),
        })
    }

    /// The commit that a service runs, if its stack has built one of its images. That of the last
    /// successful deployment comes first, because a failed one can have the same image.
    pub(crate) fn of_build(cache: &Cache, stack: &Key, images: &[String]) -> Option<Self> {
        let image = images.iter().find(|image| build_namespace(image).is_some())?;
        let status = &cache.get::<Stack>(stack.namespace.as_deref(), &stack.name)?.status;
        [status.current, status.latest]
            .into_iter()
            .filter_map(|number| Release::of(cache, stack, number))
            .find(|release| release.builds.contains(image))?
            .commit
    }

    /// The message, or the short ID if there is none.
    pub fn summary(&self) -> String {
        let suffix = if self.has_uncommitted_changes { " (uncommitted changes)" } else { "" };
        match self.message.as_str() {
            "" => format!("commit {:.7}{suffix}", self.id),
            message => format!("{message}{suffix}"),
        }
    }
}
