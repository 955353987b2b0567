//! What is checked out in a directory of this computer.

use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalCommit {
    pub id: String,
    /// The first line of its message.
    pub subject: String,
    /// Empty if the head is detached.
    pub branch: String,
    /// The URL of the remote `origin`, and the directory's path in the repository.
    pub origin: Option<(String, PathBuf)>,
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
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_subject_follows_the_signature() {
        let commit = b"tree 1\ngpgsig BEGIN\n \n END\n\nAdd a cart\r\n\nWhy.\n";
        assert_eq!(crate::subject(commit), "Add a cart");
    }
}
