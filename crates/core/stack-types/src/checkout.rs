//! The working copy that a version was deployed from.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{StackVersion, is_default};

/// A project's directory on one computer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Checkout {
    /// A hash of the computer's ID and the directory.
    pub id: String,
    /// The absolute path of the directory. It shows which stacks mount the same files.
    #[serde(skip_serializing_if = "is_default")]
    pub directory: String,
    /// Where the mounted paths with a symlink in them really are, by their absolute paths.
    #[serde(skip_serializing_if = "is_default")]
    pub symlinks: BTreeMap<String, String>,
    /// Whether a CI job has deployed it. The next job usually has another ID.
    #[serde(skip_serializing_if = "is_default")]
    pub is_ci: bool,
    /// Who has deployed it. Clients leave it empty, and the API server fills it in.
    #[serde(skip_serializing_if = "is_default")]
    pub user: String,
    /// The version's env files that are committed to Git, relative to its working directory.
    #[serde(skip_serializing_if = "is_default")]
    pub tracked_env_files: Vec<String>,
}

impl StackVersion {
    /// `None` for an image, a template, a followed branch, and a deploy by an older client.
    #[must_use]
    pub fn checkout(&self) -> Option<&Checkout> {
        self.origin.as_ref()?.checkout.as_ref()
    }

    /// Removes the record of where it was deployed from, which has no effect on what runs.
    pub fn forget_checkout(&mut self) {
        if let Some(origin) = &mut self.origin {
            origin.checkout = None;
            origin.commit = None;
            origin.is_followed = false;
        }
    }
}
