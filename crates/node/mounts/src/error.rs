//! Why a volume could not be set up.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// A failed set-up. Its text is the message of a `FailedMount` event.
#[derive(Debug, Error)]
#[error("MountVolume.SetUp failed for volume \"{volume}\" : {cause}")]
pub struct VolumeError {
    /// The volume's name in the pod.
    pub volume: String,
    pub cause: Cause,
}

/// What is wrong with a volume.
#[derive(Debug, Error)]
pub enum Cause {
    /// No further attempt can succeed, unless the user changes the pod.
    #[error("{0}")]
    Rejected(String),
    /// Something that the volume needs is missing, such as a bound claim, a Secret or a token.
    #[error("{0}")]
    Unavailable(String),
    /// The driver is at work. The pod's worker is woken when there is news.
    #[error("its driver has not published it yet")]
    Pending,
    #[error("cannot {action} {path}: {source}", path = path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("hostPath type check failed: {path} is not {expected}", path = path.display())]
    HostPath { path: PathBuf, expected: &'static str },
    #[error("{path} does not respond; if it is on a network disk, check the disk's server", path = path.display())]
    Unresponsive { path: PathBuf },
    /// The thread that worked on the volume has panicked.
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

impl Cause {
    /// Describes a failed operation on a file, for `map_err`.
    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File { action, path: path.to_owned(), source }
    }
}
