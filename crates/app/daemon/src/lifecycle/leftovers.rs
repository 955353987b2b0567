//! Decides what happens to a node's files when its membership ends.
//!
//! A manager's store and snapshots contain the cluster's keys, so they are erased if the cluster
//! continues without the node. Without that evidence they may be the last copy, and are kept.
//! Earlier `former-state-*` directories always stay: they may hold another cluster, or changes that
//! this cluster lost in a restore.

use std::fs;
use std::path::{Path, PathBuf};

use pontoon_backup::former_state;
use pontoon_backup::schedule::SnapshotSchedule;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{membership_in, secrets_keys_in};
use pontoon_files::{spare, sync_dir};

use super::{Lifecycle, remove_dir, remove_if_exists};

impl Lifecycle {
    /// Clears the data directory of a node that has left. Returns where the cluster state was kept.
    pub(super) fn retire_files(
        &self,
        membership: &Membership,
    ) -> Result<Option<PathBuf>, RpcError> {
        if membership.role == NodeRole::Worker || membership.cluster_survives {
            return self.delete_files().map(|()| None);
        }
        // First, because setting the state aside ends the membership.
        self.delete_node_files()?;
        let kept = former_state::set_aside(&self.config.data_dir)?;
        if let Some(kept) = &kept {
            tracing::warn!(dir = %kept.display(), "kept the cluster state, which may be the last copy");
        }
        self.delete_identity()?;
        if let Some(kept) = &kept {
            mark_complete(kept, membership.clone());
        }
        Ok(kept)
    }

    /// Deletes the membership's files, including the cluster state and its snapshots. Images stay.
    pub(super) fn delete_files(&self) -> Result<(), RpcError> {
        let config = &self.config;
        if let Ok(Some(membership)) = Membership::load(&config.membership_file()) {
            SnapshotSchedule::new(config, &membership.cluster).delete_all()?;
        }
        remove_if_exists(&config.store_dir(), |p| remove_dir(p))?;
        self.delete_node_files()?;
        self.delete_identity()?;
        for dir in former_states(&config.data_dir) {
            tracing::warn!(dir = %dir.display(), "an earlier cluster state and its keys are still on this server");
        }
        Ok(())
    }

    /// Durable when this returns.
    fn delete_identity(&self) -> Result<(), RpcError> {
        let config = &self.config;
        // The membership goes last: while it exists, an interrupted cleanup is repeated.
        for path in [config.secrets_keys_file(), self.clone_marker(), config.membership_file()] {
            remove_if_exists(&path, |p| {
                spare::remove(p).and_then(|()| sync_dir(&config.data_dir))
            })?;
        }
        Ok(())
    }

    fn delete_node_files(&self) -> Result<(), RpcError> {
        let config = &self.config;
        for path in [
            config.join_attempt_file(),
            config.names_file(),
            config.bootstrap_file(),
            config.kubeconfig(),
            config.definitions_file(),
            pontoon_rewind::counter_file(&config.data_dir),
            crate::instances::file(config),
        ] {
            remove_if_exists(&path, |p| spare::remove(p))?;
        }
        Ok(())
    }
}

/// Finishes a leave that crashed after it had moved the membership to `former-state-*`.
pub(crate) fn finish_interrupted_leave(data_dir: &Path) -> Result<(), RpcError> {
    if membership_in(data_dir).exists() {
        return Ok(());
    }
    for kept in former_states(data_dir) {
        if let Ok(Some(membership)) = Membership::load(&membership_in(&kept))
            && membership.leaving
        {
            clear_kept_state(data_dir, &kept)?;
            mark_complete(&kept, membership);
        }
    }
    Ok(())
}

/// If `kept` has a copy of the keys, deletes them and sets the rest of their store aside.
fn clear_kept_state(data_dir: &Path, kept: &Path) -> Result<(), RpcError> {
    let Ok(keys) = fs::read(secrets_keys_in(data_dir)) else { return Ok(()) };
    if fs::read(secrets_keys_in(kept)).ok() != Some(keys) {
        return Ok(());
    }
    if let Some(rest) = former_state::set_aside(data_dir)? {
        tracing::warn!(first = %kept.display(), rest = %rest.display(), "the kept cluster state is in two directories");
    }
    remove_if_exists(&secrets_keys_in(data_dir), |p| {
        spare::remove(p).and_then(|()| sync_dir(data_dir))
    })
}

/// If the user moves the files back, the node should resume instead of leaving again.
fn mark_complete(kept: &Path, membership: Membership) {
    let former = Membership { leaving: false, ..membership };
    if let Err(error) = former.save(&membership_in(kept)) {
        tracing::warn!(%error, "failed to update the kept membership");
    }
}

fn former_states(data_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("former-state-"))
        .map(|entry| entry.path())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftover_keys_go_only_if_a_copy_was_kept() {
        let data_dir = tempfile::tempdir().unwrap();
        let kept = tempfile::tempdir().unwrap();
        let keys = secrets_keys_in(data_dir.path());
        fs::write(secrets_keys_in(kept.path()), "same").unwrap();
        for (content, stays) in [("other", true), ("same", false)] {
            fs::write(&keys, content).unwrap();
            clear_kept_state(data_dir.path(), kept.path()).unwrap();
            assert_eq!(keys.exists(), stays);
        }
    }
}
