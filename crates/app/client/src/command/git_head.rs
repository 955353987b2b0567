//! What is checked out in a project's directory.

mod log;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

pub use self::log::LOG_COMMITS_MAX;
pub(super) use self::log::{CommitLog, LoggedCommit};
use crate::output;

/// The longest subject that is kept, in characters.
const SUBJECT_MAX: usize = 200;

/// Reads a repository in place of the user's `git`. The server's binary sets it, because it has
/// Git built in, and servers often lack the program.
pub static BUILT_IN_GIT: OnceLock<BuiltInGit> = OnceLock::new();

pub struct BuiltInGit {
    pub head: fn(&Path) -> Option<GitHead>,
    /// Up to [`LOG_COMMITS_MAX`] commits from the given one back. Each is its ID, a line break and
    /// the commit object.
    pub log: fn(&Path, &str) -> Vec<String>,
    /// Whether the commit that is checked out has this file.
    pub is_committed: fn(&Path) -> bool,
}

#[derive(Debug, Default)]
pub struct GitHead {
    pub id: String,
    /// The first line of its message.
    pub subject: String,
    /// Empty if the head is detached.
    pub branch: String,
    /// The URL of the remote `origin`, and the directory's path in the repository.
    pub origin: Option<(String, PathBuf)>,
    pub is_tagged: bool,
    pub is_shallow: bool,
    /// Only the directory counts, and not the rest of its repository.
    pub has_uncommitted_changes: bool,
}

/// The commit that is checked out in or above a directory.
pub(super) fn read(directory: &Path) -> Option<GitHead> {
    let place = directory.canonicalize().ok()?;
    if let Some(built_in) = BUILT_IN_GIT.get() {
        return (built_in.head)(&place);
    }
    if !is_in_repository(&place) {
        return None;
    }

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
    let status = git(&["status", "--porcelain", "-z", "--untracked-files=normal", "--", "."]);

    Some(GitHead {
        id,
        subject: subject.unwrap_or_default().chars().take(SUBJECT_MAX).collect(),
        branch: reference.strip_prefix("refs/heads/").unwrap_or(&reference).to_owned(),
        origin: git(&["config", "--get", "remote.origin.url"]).map(|url| (url, inside.into())),
        is_tagged: git(&["tag", "--points-at", "HEAD"]).is_some_and(|tags| !tags.is_empty()),
        is_shallow: git(&["rev-parse", "--is-shallow-repository"]).as_deref() == Some("true"),
        has_uncommitted_changes: status.is_some_and(|status| has_changes(&status)),
    })
}

/// Reads the output of `git status`. Untracked env files aren't meant to be committed.
fn has_changes(status: &str) -> bool {
    let is_env_file = |path: &str| path.split('/').any(|name| name.starts_with(".env"));
    status.split_terminator('\0').any(|entry| !entry.strip_prefix("?? ").is_some_and(is_env_file))
}

/// The history of a commit, in a directory that has a [head](read).
pub(super) fn log(directory: &Path, id: &str) -> CommitLog {
    // The ID may come from a stack, so it must not be taken for an option or a branch.
    let is_id = matches!(id.len(), 40 | 64) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let Some(place) = directory.canonicalize().ok().filter(|_| is_id) else {
        return CommitLog::default();
    };
    if let Some(built_in) = BUILT_IN_GIT.get() {
        let commits = (built_in.log)(&place, id);
        return CommitLog(commits.iter().map(|text| LoggedCommit::parse(text)).collect());
    }

    let limit = format!("--max-count={LOG_COMMITS_MAX}");
    let text = run_git(directory, &["rev-list", "--header", &limit, id, "--"]).unwrap_or_default();
    CommitLog(text.split_terminator('\0').map(LoggedCommit::parse).collect())
}

/// Whether the commit that is checked out has this file. For a symlink, the target counts.
pub(super) fn is_committed(file: &Path) -> bool {
    let Ok(file) = file.canonicalize() else { return false };
    if let Some(built_in) = BUILT_IN_GIT.get() {
        return (built_in.is_committed)(&file);
    }
    let Some((directory, name)) = file.parent().zip(file.file_name()) else { return false };

    let object = format!("HEAD:./{}", name.display());
    is_in_repository(directory) && run_git(directory, &["cat-file", "-e", &object]).is_some()
}

/// Check this before running `git`: without its developer tools, macOS answers with a dialog.
fn is_in_repository(directory: &Path) -> bool {
    directory.ancestors().any(|parent| parent.join(".git").exists())
}

fn run_git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.arg("-C").arg(directory).args(arguments).stdin(Stdio::null());
    // In a hook, these name the hook's repository.
    command.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    // Don't write the index, and don't let a partial clone download a missing commit.
    command.env("GIT_OPTIONAL_LOCKS", "0").env("GIT_ALLOW_PROTOCOL", "");

    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_untracked_env_files_are_no_change() {
        assert!(!has_changes(""));
        assert!(!has_changes("?? .env\0?? api/.env.production\0"));
        assert!(has_changes("?? .env\0?? cart.py\0"));
        assert!(has_changes(" M .env\0"));
    }
}
