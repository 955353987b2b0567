//! The plan of a deployment: what it changes, and which destructive changes stop it.

use serde::{Deserialize, Serialize};

/// The plan as JSON, in the answer to a dry run of a stack's write. It is never stored.
pub const ANNOTATION_PLAN: &str = "pontoon.io/plan";
/// The destructive changes that the writer of a stack accepts: their IDs with commas, or
/// [`ACCEPT_ALL`]. It counts for that write, or for the commit that the write asks for.
pub const ANNOTATION_ACCEPT: &str = "pontoon.io/accept";
pub const ACCEPT_ALL: &str = "*";
/// Lets the write of a rollback take back variables and domains, too. It is never stored.
pub const ANNOTATION_EXACT: &str = "pontoon.io/exact-rollback";

/// It has the names of variables, and never their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeploymentPlan {
    /// Those that were read, relative to the project's directory.
    pub files: Vec<String>,
    pub changes: Vec<PlannedChange>,
    #[serde(rename = "harms")]
    pub destructive_changes: Vec<DestructiveChange>,
    /// Changes that may be mistakes, but may as well be intended. On a terminal, the CLI asks
    /// before it goes on. They stop nobody else, and are repeated as warnings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub questions: Vec<String>,
    /// Only in a dry run. A deployment has them in its log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Only in a dry run: the grants that the stack would get.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PlannedChange {
    pub action: PlannedAction,
    pub kind: PlannedKind,
    pub name: String,
    pub detail: String,
    /// Whether the service has no task for a while.
    pub gap: bool,
}

impl PlannedChange {
    #[must_use]
    pub fn new(action: PlannedAction, kind: PlannedKind, name: &str, detail: &str) -> Self {
        Self { action, kind, name: name.to_owned(), detail: detail.to_owned(), gap: false }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PlannedAction {
    Add,
    Change,
    Remove,
    Run,
    /// A copy that cannot be made.
    Skip,
    #[default]
    Keep,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PlannedKind {
    Source,
    /// Of volumes, before the steps.
    Copy,
    Step,
    #[default]
    Service,
    Variable,
    Domain,
    Port,
    Volume,
}

/// A result that nobody is likely to have meant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DestructiveChange {
    /// Such as `volume=shop_data`. It has no comma.
    pub id: String,
    /// What would happen, and how to avoid it.
    pub message: String,
    /// Whether it is done to another application. Nobody can accept that.
    pub is_conflict: bool,
}

impl DestructiveChange {
    #[must_use]
    pub fn new(id: String, message: String) -> Self {
        Self { id, message, is_conflict: false }
    }

    #[must_use]
    pub fn conflict(id: String, message: String) -> Self {
        Self { id, message, is_conflict: true }
    }
}

/// The most destructive changes in a refusal.
const NAMED_MAX: usize = 10;

/// Says why a deployment is refused, with this advice if the destructive changes can be accepted.
#[must_use]
pub fn refusal(destructive_changes: &[DestructiveChange], advice: &str) -> String {
    let mut lines =
        Vec::from_iter(destructive_changes.iter().take(NAMED_MAX).map(|change| &*change.message));
    if !destructive_changes.iter().any(|change| change.is_conflict) {
        lines.push(advice);
    }
    lines.join("\n")
}
