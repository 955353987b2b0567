//! The directories of verification containers and their data. None outlasts its work or the next
//! start of the agent.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use pontoon_files::remove_tree;
use tracing::warn;

use crate::agent::{Agent, AgentError};

/// Below the node's data directory.
const DIRECTORY: &str = "aside";
/// For how long the processes of cancelled work may still write.
const LAST_WRITES: Duration = Duration::from_secs(6);

/// A directory that only root can read. If it is dropped, it is removed in the background.
pub struct AsideDirectory(PathBuf);

impl AsideDirectory {
    /// # Errors
    /// When the agent is starting, or the disk fails.
    pub fn create(agent: &Agent) -> io::Result<Self> {
        if !agent.has_adopted() {
            return Err(io::Error::other(AgentError::NotRunning));
        }

        let path = agent.config().data_dir.join(DIRECTORY).join(new_name());
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        Ok(Self(path))
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    pub async fn remove(self) {
        remove(self.0.clone()).await;
    }
}

impl Drop for AsideDirectory {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        if path.exists() {
            tokio::spawn(async move {
                tokio::time::sleep(LAST_WRITES).await;
                remove(path).await;
            });
        }
    }
}

/// A name that no other directory or sandbox has.
pub(super) fn new_name() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("aside-{}-{count}", Timestamp::now().as_microsecond())
}

/// Removes the present directories in the background. Their sandboxes must be gone.
pub(crate) fn remove_leftovers(data_dir: &Path) {
    for entry in fs::read_dir(data_dir.join(DIRECTORY)).into_iter().flatten().flatten() {
        tokio::spawn(remove(entry.path()));
    }
}

async fn remove(path: PathBuf) {
    if let Err(error) = blocking(move || remove_tree(&path)).await
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(%error, "cannot remove the files of a verification container");
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    pontoon_blocking::spawn(work).await.map_err(io::Error::other)?
}
