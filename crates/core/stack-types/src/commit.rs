//! What a client records about the commit that it deploys.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{StackVersion, is_default};

/// Lets a later deploy tell whether it would drop this commit, even from a clone that doesn't have
/// the commit. Older clients and stacks that follow a branch record none of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CommitDetails {
    /// Whether the project's directory had uncommitted changes.
    #[serde(skip_serializing_if = "is_default")]
    pub has_uncommitted_changes: bool,
    /// Whether the commit came from another stack, and not from the version's checkout.
    #[serde(skip_serializing_if = "is_default")]
    pub is_promoted: bool,
    /// The ID of its tree.
    #[serde(skip_serializing_if = "is_default")]
    pub tree: String,
    /// The ID of the repository's first commit. Empty if the client didn't get that far back.
    #[serde(skip_serializing_if = "is_default")]
    pub root: String,
    /// A rebase keeps this time.
    #[serde(skip_serializing_if = "is_default")]
    pub authored_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "is_default")]
    pub committed_at: Option<Timestamp>,
}

impl StackVersion {
    #[must_use]
    pub fn commit_details(&self) -> Option<&CommitDetails> {
        self.origin.as_ref()?.commit.as_ref()
    }

    /// Whether it was made from files that differ from its commit.
    #[must_use]
    pub fn has_uncommitted_changes(&self) -> bool {
        self.commit_details().is_some_and(|details| details.has_uncommitted_changes)
    }
}
