//! What is checked out in a project's directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::output;

/// The longest subject that is kept, in characters.
const SUBJECT_MAX: usize = 200;

/// Reads a repository in place of the user's `git`. The server's binary sets it, because it has
/// Git built in, and servers often lack the program.
pub static BUILT_IN_GIT: OnceLock<fn(&Path) -> Option<GitHead>> = OnceLock::new();

#[derive(Debug, Default)]
pub struct GitHead {
    pub id: String,
    /// The first line of its message.
    pub subject: String,
    /// Empty if the head is detached.
    pub branch: String,
    /// The URL of the remote `origin`, and the directory's path in the repository.
    pub origin: Option<(String, PathBuf)>,
}

/// The commit that is checked out in or above a directory.
pub(super) fn read(directory: &Path) -> Option<GitHead> {
    let place = directory.canonicalize().ok()?;
    if let Some(built_in) = BUILT_IN_GIT.get() {
        return built_in(&place);
    }
    // Without its developer tools, macOS answers `git` with a dialog.
    place.ancestors().find(|parent| parent.join(".git").exists())?;

    let git = |arguments: &[&str]| run_git(directory, arguments);
    let Some(inside) = git(&["rev-parse", "--show-prefix"]) else {
        output::note(
            "warning: `git` is missing or can't read this repository, so no commit is recorded \
             for this deployment",
        );
        return None;
    };
    let id = git(&["rev-parse", "--verify", "HEAD"])?;
    let commit = git(&["cat-file", "commit", &id]).unwrap_or_default();
    let subject = commit.split_once("\n\n").and_then(|(_, text)| text.trim_start().lines().next());
    let reference = git(&["symbolic-ref", "HEAD"]).unwrap_or_default();

    Some(GitHead {
        id,
        subject: subject.unwrap_or_default().chars().take(SUBJECT_MAX).collect(),
        branch: reference.strip_prefix("refs/heads/").unwrap_or(&reference).to_owned(),
        origin: git(&["config", "--get", "remote.origin.url"]).map(|url| (url, inside.into())),
    })
}

fn run_git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.arg("-C").arg(directory).args(arguments).stdin(Stdio::null());
    // In a hook, these name the hook's repository.
    command.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE");

    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim_end_matches(['\r', '\n']).to_owned())
}
