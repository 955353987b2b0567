//! The symbolic links from a pod's directory to the volumes on the node that it uses. With such a
//! link, a restarted daemon finds the volume before a manager has sent the claim, and a volume that
//! has one is not deleted.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

pub(crate) fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|current| current == target) {
        return Ok(());
    }
    if let Some(parent) = link.parent() {
        fs::create_dir_all(parent)?;
    }
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => symlink(target, link),
    }
}

/// The uids of the pods on this node that use the directory, including those that are being
/// stopped.
///
/// # Errors
/// If the directory of a pod cannot be read.
pub fn users(run_dir: &Path, directory: &Path) -> io::Result<Vec<String>> {
    let is_link = |path: &PathBuf| fs::read_link(path).is_ok_and(|target| target == directory);
    let mut users = Vec::new();
    for pod in paths_in(&run_dir.join("pods"))? {
        if paths_in(&pod.join("volumes"))?.iter().any(is_link) {
            users.extend(pod.file_name().and_then(|uid| uid.to_str()).map(str::to_owned));
        }
    }
    Ok(users)
}

/// The paths in a directory; none if it does not exist.
pub(crate) fn paths_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(Vec::new())
        }
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// The last part of a path; empty if that is not UTF-8.
pub(crate) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_whose_users_cannot_be_read_is_not_unused() {
        let dir = tempfile::tempdir().unwrap();
        let pods = dir.path().join("pods");
        symlink(&pods, &pods).unwrap();
        assert!(users(dir.path(), dir.path()).is_err());
    }
}
