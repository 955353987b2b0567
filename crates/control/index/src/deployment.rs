//! Who has deployed which commit, as messages name it.

use std::fmt;

use pontoon_cache::{Cache, Key};
use pontoon_diagnosis::words::cut_at;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::stack::{GitStatus, deployment_name};
use serde::{Deserialize, Serialize};

/// The most characters of a user's name, and of a commit.
const TEXT_MAX: usize = 200;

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

/// The few fields that are decoded. The object also has all files of its version.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stored {
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    user: String,
    version: Version,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Version {
    commit: String,
}

impl Deployment {
    pub(crate) fn of_failed_build(stack: &Key, git: &GitStatus) -> Option<Self> {
        (git.fetch_error.is_empty() && !git.build_error.is_empty()).then(|| Self {
            stack: stack.name.clone(),
            commit: cut_at(&git.commit, TEXT_MAX),
            ..Self::default()
        })
    }

    /// `None` for the number 0, which a stack has before its first deployment.
    pub fn of(cache: &Cache, stack: &Key, number: u32) -> Option<Self> {
        let name = deployment_name(&stack.name, number);
        let entry = cache.entry(&Key::new(STACK_DEPLOYMENTS, stack.namespace.as_deref(), &name));
        let stored: Option<Stored> =
            entry.and_then(|entry| serde_json::from_slice(&entry.object.stored()).ok());
        let Spec { user, version } = stored.unwrap_or_default().spec;

        (number > 0).then(|| Self {
            stack: stack.name.clone(),
            number,
            user: cut_at(&user, TEXT_MAX),
            commit: cut_at(&version.commit, TEXT_MAX),
        })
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
