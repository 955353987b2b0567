//! Directories in which the small files of a snapshot are gathered. They can hold the cluster's
//! keys, so only root can read them, and none outlasts its job or the next start of the daemon.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use pontoon_cluster::records::new_id;
use pontoon_files::remove_tree;

/// The parent of these directories. It is the spool of changed files, too.
#[must_use]
pub fn scratch_in(data_dir: &Path) -> PathBuf {
    data_dir.join("backup-scratch")
}

/// Encrypted copies of the repository's index and snapshots, so that not every job downloads all.
#[must_use]
pub fn cache_in(data_dir: &Path) -> PathBuf {
    data_dir.join("backup-cache")
}

/// Deletes what a node keeps between its backups. Jobs may be running. Blocking.
pub fn remove_cache(data_dir: &Path) {
    remove(&cache_in(data_dir));
}

/// A directory that is deleted when this is dropped.
pub struct Staging(PathBuf);

impl Staging {
    pub fn create(data_dir: &Path) -> io::Result<Self> {
        let path = scratch_in(data_dir).join(new_id().to_string());
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

/// Deletes what a crash has left, and the cache: backups may have been turned off meanwhile. No job
/// may be running.
pub fn remove_leftovers(data_dir: &Path) {
    remove_cache(data_dir);
    remove(&scratch_in(data_dir));
}

fn remove(path: &Path) {
    if let Err(error) = remove_tree(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove a backup's temporary files");
    }
}
