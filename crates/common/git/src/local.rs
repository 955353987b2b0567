//! What is checked out in a directory of this computer.

mod changes;

use std::path::{Path, PathBuf};

use gix::revision::walk::Sorting;
use gix::traverse::commit::simple::CommitTimeOrder;
use gix::{ObjectId, Repository};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalCommit {
    pub id: String,
    /// The first line of its message.
    pub subject: String,
    /// Empty if the head is detached.
    pub branch: String,
    /// The URL of the remote `origin`, and the directory's path in the repository.
    pub origin: Option<(String, PathBuf)>,
    pub is_tagged: bool,
    pub is_shallow: bool,
    /// Whether the directory's files differ from the commit, apart from untracked env files.
    pub has_uncommitted_changes: bool,
}

/// The commit that is checked out in or above a directory, whose path has no symlink.
#[must_use]
pub fn head(directory: &Path) -> Option<LocalCommit> {
    let repository = gix::discover(directory).ok()?;
    let id = repository.head_id().ok()?;
    let branch = repository.head_name().ok().flatten();

    let url = repository.config_snapshot().string("remote.origin.url").map(|url| url.to_string());
    let inside = repository.workdir().and_then(|root| directory.strip_prefix(root).ok());
    Some(LocalCommit {
        id: id.to_string(),
        subject: id.object().map(|commit| crate::subject(&commit.data)).unwrap_or_default(),
        branch: branch.map(|name| name.shorten().to_string()).unwrap_or_default(),
        origin: url.zip(inside.map(Path::to_owned)),
        is_tagged: is_tagged(&repository, id.detach()).unwrap_or(false),
        is_shallow: repository.is_shallow().unwrap_or(false),
        has_uncommitted_changes: changes::find(&repository, directory).unwrap_or(false),
    })
}

fn is_tagged(repository: &Repository, commit: ObjectId) -> Option<bool> {
    let references = repository.references().ok()?;
    let tags = references.tags().ok()?.peeled().ok()?;
    let mut ids = tags.flatten().filter_map(|tag| tag.try_id());
    Some(ids.any(|id| id.detach() == commit))
}

/// A commit and its ancestors, the newest first. Each is its ID, a line break and the commit
/// object. `None` if the repository doesn't have the commit.
#[must_use]
pub fn log(directory: &Path, id: &str, limit: usize) -> Option<Vec<String>> {
    let repository = gix::discover(directory).ok()?;
    let walk = repository.rev_walk([ObjectId::from_hex(id.as_bytes()).ok()?]);
    let walk = walk.sorting(Sorting::ByCommitTime(CommitTimeOrder::NewestFirst)).all().ok()?;

    let commits = walk.take(limit).map_while(|info| info.ok()?.object().ok());
    let texts =
        commits.map(|commit| format!("{}\n{}", commit.id, String::from_utf8_lossy(&commit.data)));
    Some(texts.collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_subject_follows_the_signature() {
        let commit = b"tree 1\ngpgsig BEGIN\n \n END\n\nAdd a cart\r\n\nWhy.\n";
        assert_eq!(crate::subject(commit), "Add a cart");
    }
}
