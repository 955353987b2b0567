//! What is checked out in a directory of this computer.

use std::path::{Component, Path};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalCommit {
    pub id: String,
    /// The first line of its message.
    pub subject: String,
    /// Empty if the head is detached.
    pub branch: String,
    /// The directory's [`project_name`], if the repository has a remote `origin`.
    pub project: Option<String>,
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
        project: url.zip(inside).map(|(url, inside)| project_name(&url, inside)),
    })
}

/// Names a directory of a repository. The name is the same over HTTPS and SSH, and has no
/// credentials.
#[must_use]
pub fn project_name(url: &str, directory: &Path) -> String {
    let url = url.split('?').next().unwrap_or_default();
    let address = url.rsplit('@').next().unwrap_or_default();
    let address = address.rsplit("://").next().unwrap_or_default();
    let separator = if url.contains("://") { '/' } else { ':' };
    let (authority, path) = address.split_once(separator).unwrap_or(("", address));
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);

    let mut name = format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git"));
    for part in directory.components().filter(|part| matches!(part, Component::Normal(_))) {
        name.push('/');
        name.push_str(&part.as_os_str().to_string_lossy());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_url_of_a_repository_gives_the_same_name() {
        for url in [
            "https://git.test/me/shop",
            "https://ci:to/ken@git.test:3000/me/shop.git/",
            "ssh://git@git.test:2222/me/shop.git",
            "git@git.test:me/shop.git",
        ] {
            assert_eq!(project_name(url, Path::new("./apps/api/")), "git.test/me/shop/apps/api");
        }
    }

    #[test]
    fn a_subject_follows_the_signature() {
        let commit = b"tree 1\ngpgsig BEGIN\n \n END\n\nAdd a cart\r\n\nWhy.\n";
        assert_eq!(crate::subject(commit), "Add a cart");
    }
}
