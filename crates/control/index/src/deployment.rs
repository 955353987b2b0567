//! Who has deployed which commit, as messages name it.

use std::fmt;

use pontoon_cache::{Cache, Key};
use pontoon_model::text::cut_at;
use pontoon_stack_types::GitStatus;
use serde::{Deserialize, Serialize};

use crate::release::{Release, TEXT_MAX};

/// One deployment of a stack. Only those who may list deployments see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deployment {
    pub stack: String,
    /// 0 for a commit whose build has failed.
    pub number: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub commit: String,
}

impl Deployment {
    pub(crate) fn of_failed_build(stack: &Key, git: &GitStatus) -> Option<Self> {
        (git.fetch_error.is_empty() && !git.build_error.is_empty()).then(|| Self {
            stack: stack.name.clone(),
            commit: cut_at(&git.commit, TEXT_MAX),
            ..Self::default()
        })
    }

    pub(crate) fn of_release(stack: &Key, release: &Release) -> Self {
        Self {
            stack: stack.name.clone(),
            number: release.number,
            user: release.user.clone(),
            commit: release.commit.as_ref().map(|commit| commit.id.clone()).unwrap_or_default(),
        }
    }

    /// `None` for the number 0, which a stack has before its first deployment.
    pub fn of(cache: &Cache, stack: &Key, number: u32) -> Option<Self> {
        Release::of(cache, stack, number).map(|release| Self::of_release(stack, &release))
    }
}

/// As in `Deployment 7 of stack shop, by kim, from commit 0123456789ab`.
impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            0 => write!(f, "A build of stack {}", self.stack)?,
            number => write!(f, "Deployment {number} of stack {}", self.stack)?,
        }
        if !self.user.is_empty() {
            write!(f, ", by {}", self.user)?;
        }
        if !self.commit.is_empty() {
            write!(f, ", from commit {:.12}", self.commit)?;
        }
        Ok(())
    }
}
