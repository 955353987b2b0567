//! Why work on a repository fails.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A failure. The message gives the cause and what to do, and holds no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub reason: Reason,
    pub message: String,
    /// The target's `Retry-After`, for the retries within a job.
    #[serde(skip)]
    pub(crate) wait: Duration,
}

/// What kind of failure an [`Error`] is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The request makes no sense, such as a target that cannot be parsed.
    Invalid,
    /// The target does not answer, answers with errors of its own, or has a bad certificate.
    Unreachable,
    /// The target accepts connections, but data has stopped moving.
    Stalled,
    /// The target refuses the credentials, or they lack a permission.
    Denied,
    NoSuchBucket,
    /// The target has no space left, or a quota is used up.
    Full,
    WrongPassword,
    /// The target holds no repository. For a directory, its disk may not be mounted.
    NoRepository,
    /// The target holds another repository than [`crate::Repository::id`], or other files.
    Foreign,
    /// Another program holds a lock that excludes this work, or has removed ours. Try later.
    Locked,
    /// Files of the repository are missing or corrupt.
    Damaged,
    /// The repository has no such snapshot, or the snapshot has no such path.
    NotFound,
    /// A directory of this computer cannot be read or written: a source, the spool, or the
    /// destination of a restore.
    Local,
    /// The files of a restore need so many bytes, which their disk lacks. Nothing was written.
    NoRoom {
        needed: u64,
    },
    /// The application could not be paused, or no pause lasted long enough.
    NotPaused,
    /// The child process did not start, or died.
    Crashed,
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into(), wait: Duration::ZERO }
    }

    /// Whether the target is down, so that its other repositories are not worth a try.
    pub fn is_outage(&self) -> bool {
        matches!(self.reason, Reason::Unreachable | Reason::Stalled)
    }

    pub(crate) fn damaged(what: impl Display) -> Self {
        let advice = "`pontoon backup check --read-data` shows the extent, and repairs what it can";
        Self::new(Reason::Damaged, format!("the repository is damaged: {what}; {advice}"))
    }

    /// A failure to `action` a file of this computer.
    pub(crate) fn local(action: &str, path: &Path, cause: impl Display) -> Self {
        Self::new(
            Reason::Local,
            format!("{action} {}: {cause}", shortened(&path.to_string_lossy())),
        )
    }

    pub(crate) fn crashed(cause: impl Display) -> Self {
        Self::new(Reason::Crashed, format!("the work on the repository broke off: {cause}"))
    }
}

/// The beginning of a text that others wrote, on one line.
pub(crate) fn shortened(text: &str) -> String {
    text.chars().take(300).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

/// Turns damage into `None`, for work that can do without the damaged file.
pub(crate) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.reason == Reason::Damaged => Ok(None),
        result => result.map(Some),
    }
}
