//! Reads the newest commit of a branch over HTTP. A repository is untrusted input, so `gix` runs in
//! a process of its own, with limits. No hook, filter or helper is run.

mod checkout;
mod error;
mod process;
mod remote;
mod transport;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use error::GitError;
pub use process::{run, run_if_git};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct GitRequest {
    pub url: String,
    /// Empty for the default branch.
    pub branch: String,
    /// A user and a password or token.
    pub login: Option<(String, String)>,
    /// Certificates to trust besides those of this machine, in PEM.
    pub ca: Vec<u8>,
    /// An empty directory, which gets the repository and [`GitRequest::work_tree`].
    pub directory: PathBuf,
    /// Whether to fetch the files, and not only the commit's ID.
    pub wants_files: bool,
}

impl GitRequest {
    /// Where the files of the commit are put. Its symlinks may lead anywhere.
    #[must_use]
    pub fn work_tree(&self) -> PathBuf {
        self.directory.join("files")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitCommit {
    pub id: String,
    /// The paths of its submodules, which are empty directories.
    pub submodules: Vec<String>,
}

/// The ID of the commit that is checked out in or above a directory of this computer.
#[must_use]
pub fn head(directory: &Path) -> Option<String> {
    Some(gix::discover(directory).ok()?.head_id().ok()?.to_string())
}

type Failure = Box<dyn std::error::Error + Send + Sync>;
