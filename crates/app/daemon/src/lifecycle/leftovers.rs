//! Decides what happens to a node's files when its membership ends.
//!
//! A manager's store and snapshots contain the cluster's keys, so they are erased if the cluster
//! continues without the node. Without that evidence they may be the last copy, and are kept.

use std::path::PathBuf;

use pontoon_backup::former_state;
use pontoon_backup::schedule::SnapshotSchedule;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::membership_in;
use pontoon_files::spare;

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
        let kept = former_state::set_aside(&self.config.data_dir)?;
        if let Some(kept) = &kept {
            tracing::warn!(dir = %kept.display(), "kept the cluster state, which may be the last copy");
            // If the user moves the files back, the node should resume instead of leaving again.
            let former = Membership { leaving: false, ..membership.clone() };
            if let Err(error) = former.save(&membership_in(kept)) {
                tracing::warn!(%error, "failed to update the kept membership");
            }
        }
        self.delete_node_files()?;
        Ok(kept)
    }

    /// Deletes the membership's files, including the cluster state and its snapshots. Images stay.
    pub(super) fn delete_files(&self) -> Result<(), RpcError> {
        let config = &self.config;
        if let Ok(Some(membership)) = Membership::load(&config.membership_file()) {
            SnapshotSchedule::new(config, &membership.cluster).delete_all()?;
        }
        remove_if_exists(&config.store_dir(), |p| remove_dir(p))?;
        self.delete_node_files()
    }

    fn delete_node_files(&self) -> Result<(), RpcError> {
        let config = &self.config;
        for path in [
            config.join_attempt_file(),
            config.names_file(),
            config.bootstrap_file(),
            config.kubeconfig(),
            config.secrets_keys_file(),
            config.definitions_file(),
            self.clone_marker(),
            pontoon_rewind::counter_file(&config.data_dir),
            crate::instances::file(config),
            // Last: while this file exists, an interrupted cleanup is repeated.
            config.membership_file(),
        ] {
            remove_if_exists(&path, |p| spare::remove(p))?;
        }
        Ok(())
    }
}
