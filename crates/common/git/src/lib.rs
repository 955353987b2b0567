//! Reads the newest commit of a branch over HTTP or SSH, with its submodules and its files in Git
//! LFS. A repository is untrusted input, so this runs in a process of its own, with limits. No
//! hook, filter or helper is run; the only other program is OpenSSH's client.

mod access;
mod budget;
mod checkout;
mod error;
mod fetch;
#[cfg(test)]
mod fuzz;
mod lfs;
mod local;
mod location;
mod objects;
mod pack;
mod process;
mod protocol;
mod remote;
mod settings;
mod ssh;
#[cfg(test)]
mod tests;
mod tracked;
mod transport;
mod web;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use error::GitError;
pub use local::{LocalCommit, head, log};
pub use process::{run, run_if_git};
pub use tracked::is_committed;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct GitRequest {
    pub url: String,
    /// Empty for the default branch.
    pub branch: String,
    /// A user and a password or token.
    pub login: Option<(String, String)>,
    /// A private key for an SSH URL, as `ssh-keygen` writes it. Empty for none.
    pub ssh_key: String,
    /// The keys that an SSH server may have, as in OpenSSH's file. If empty, it may have any.
    pub known_hosts: String,
    /// Certificates to trust besides those of this machine, in PEM.
    pub ca: Vec<u8>,
    /// An empty directory, which gets temporary files and [`GitRequest::work_tree`].
    pub directory: PathBuf,
    /// Whether to fetch the files, and not only the commit's ID.
    pub wants_files: bool,
    /// Whether to list the other branches.
    pub wants_branches: bool,
    /// Whether to fetch submodules without the login and the key. A commit can name any repository
    /// that those open.
    pub has_anonymous_submodules: bool,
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
    /// The first line of its message, if the files were fetched.
    pub subject: String,
    /// The paths of the submodules that have no URL, or `update = none`. As in a clone, they are
    /// empty directories.
    pub submodules: Vec<String>,
    /// What to pass as [`GitRequest::known_hosts`] from now on, if that was empty and SSH was used.
    pub host_key: String,
    /// The newest commit of each other branch, if those were wanted.
    pub branches: BTreeMap<String, String>,
}

/// The longest subject that is kept, in characters.
const SUBJECT_MAX: usize = 200;

/// The first line of the message in a commit object.
fn subject(commit: &[u8]) -> String {
    let text = String::from_utf8_lossy(commit);
    let line = text.split_once("\n\n").and_then(|(_, message)| message.trim_start().lines().next());
    line.unwrap_or_default().chars().take(SUBJECT_MAX).collect()
}

type Failure = Box<dyn std::error::Error + Send + Sync>;
