//! Cleans up after dead sandboxes: processes, cgroups and directories.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use parking_lot::MutexGuard;
use pontoon_files::remove_tree;
use pontoon_metrics::maps::Counted;

use super::{SandboxRuntime, hierarchies};
use crate::error::{ContainerError, Result};
use crate::spec::check_id;

/// Dead sandboxes that could not be cleaned up completely, each with the reason.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// Held while a leftover is removed. Otherwise a concurrent removal could take a new sandbox
    /// with the same id for the dead one.
    removal_lock: tokio::sync::Mutex<()>,
    /// The reasons by sandbox id.
    reasons: Counted<BTreeMap<String, String>>,
}

impl Leftovers {
    fn reasons(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.reasons.lock()
    }

    fn contains(&self, id: &str) -> bool {
        self.reasons().contains_key(id)
    }
}

impl SandboxRuntime {
    /// Dead sandboxes that could not be cleaned up completely, each with the reason.
    pub fn leftovers(&self) -> BTreeMap<String, String> {
        self.inner.leftovers.reasons().clone()
    }

    /// Tries again to clean up all leftovers. Call it periodically.
    pub async fn remove_leftovers(&self) {
        for id in self.leftovers().into_keys() {
            // `clean_up` has logged the error, and the leftover stays recorded.
            drop(self.remove_leftover(&id).await);
        }
    }

    /// Cleans up one sandbox, if it is a leftover.
    pub async fn remove_leftover(&self, id: &str) -> Result<()> {
        let leftovers = &self.inner.leftovers;
        if !leftovers.contains(id) {
            return Ok(());
        }
        let _guard = leftovers.removal_lock.lock().await;
        // Another call may have removed it in the meantime.
        if !leftovers.contains(id) {
            return Ok(());
        }
        self.clean_up(id).await
    }

    /// The ids of all sandboxes that have a directory, running or dead.
    pub(super) fn sandbox_ids(&self) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        let config = &self.inner.config;
        for dir in [config.run_dir.join("sandboxes"), config.state_dir.join("sandboxes")] {
            let names = std::fs::read_dir(&dir).and_then(|entries| {
                entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()
            });
            let names = names.map_err(|source| ContainerError::File {
                action: "list",
                path: dir,
                source,
            })?;
            ids.extend(
                names
                    .into_iter()
                    .filter_map(|name| name.into_string().ok())
                    .filter(|name| check_id(name).is_ok()),
            );
        }
        Ok(ids)
    }

    /// Cleans up after a sandbox whose shim is dead or about to exit, as far as anything is left.
    /// Records a leftover if something cannot be removed.
    pub(crate) async fn clean_up(&self, id: &str) -> Result<()> {
        let result = self.try_clean_up(id).await;
        let mut reasons = self.inner.leftovers.reasons();
        match &result {
            Ok(()) => drop(reasons.remove(id)),
            Err(error) => {
                let reason = error.to_string();
                if reasons.get(id) != Some(&reason) {
                    tracing::warn!(
                        sandbox = id,
                        reason,
                        "cannot clean up a dead sandbox completely"
                    );
                }
                reasons.insert(id.to_owned(), reason);
            }
        }
        result
    }

    async fn try_clean_up(&self, id: &str) -> Result<()> {
        let (cgroup, dirs) = (self.cgroup(id), [self.run_dir(id), self.state_dir(id)]);
        let runtime = self.clone();
        let removal = pontoon_blocking::spawn(move || {
            let all = hierarchies()?.with_optional();
            let all = all.and_then(|all| all.kill_and_remove(&cgroup).map(|()| all)).map_err(
                |source| ContainerError::File {
                    action: "remove cgroup",
                    path: cgroup.into(),
                    source,
                },
            )?;
            runtime.remove_unused_parents(&all)?;
            dirs.iter().try_for_each(|dir| remove_directory(dir))
        });
        match removal.await {
            Ok(result) => result,
            Err(error) => Err(ContainerError::File {
                action: "clean up",
                path: self.run_dir(id),
                source: io::Error::other(error),
            }),
        }
    }
}

/// Removes a directory with its content, if it exists.
fn remove_directory(dir: &Path) -> Result<()> {
    match remove_tree(dir) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(ContainerError::File { action: "remove", path: dir.into(), source })
        }
        _ => Ok(()),
    }
}

/// Removes a directory if it exists and is empty.
pub(super) fn remove_empty(dir: &Path) -> Result<()> {
    match std::fs::remove_dir(dir) {
        Err(source)
            if !matches!(
                source.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty
            ) =>
        {
            Err(ContainerError::File { action: "remove", path: dir.into(), source })
        }
        _ => Ok(()),
    }
}
