//! `init --force-new-cluster`: disaster recovery for a manager whose cluster has lost its quorum
//! for good.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::records::CLUSTER_KEY;
use pontoon_cluster::rpc::RpcError;
use pontoon_store::{Range, Read, ReadError};

use super::failed_membership::retry;
use super::{Lifecycle, not_a_member};
use crate::dialects;
use crate::member::ClusterMember;

/// A quorum that does not respond within this time counts as lost. Longer than any election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

impl Lifecycle {
    /// Makes this manager the only one of a new cluster with the same state. Pods keep running.
    /// Durable when this returns.
    ///
    /// # Errors
    /// When this node is not a manager, or its cluster has a quorum.
    pub(crate) async fn force_new_cluster(self: &Arc<Self>) -> Result<ClusterMember, RpcError> {
        let mut slot = self.member.write().await;
        let membership = self.check_new_cluster(slot.as_ref()).await?;
        if let Some(member) = slot.take() {
            member.stop().await;
        }
        let (config, old_membership) = (self.config.clone(), membership.clone());
        let force = move || {
            pontoon_backup::force_new_cluster(&config, &old_membership, dialects::keys_of_node)
        };
        let forced = pontoon_blocking::spawn(force).await.map_err(|e| RpcError::internal(&e))?;
        let new_membership = match forced {
            Ok(new_membership) => new_membership,
            Err(refusal) => {
                // Continue in the old cluster.
                if let Err(error) = self.restart_or_retry(&mut slot, membership).await {
                    tracing::error!(error = error.message, "failed to restart the member");
                }
                return Err(refusal);
            }
        };
        let node = &new_membership.node;
        tracing::warn!(node, "forced a new cluster: this is the only manager");
        self.restart_or_retry(&mut slot, new_membership).await?;
        slot.as_ref().cloned().ok_or_else(not_a_member)
    }

    /// Returns this node's membership if it may force a new cluster. Changes nothing.
    ///
    /// # Errors
    /// Unless this is a manager whose cluster has lost its quorum.
    pub(crate) async fn check_new_cluster(
        &self,
        member: Option<&ClusterMember>,
    ) -> Result<Membership, RpcError> {
        let membership = Membership::load(&self.config.membership_file());
        let membership =
            membership.map_err(|e| RpcError::internal(&e))?.ok_or_else(not_a_member)?;
        if membership.role != NodeRole::Manager {
            return Err(RpcError::conflict(
                "this node is a worker and holds no state: force a new cluster on a manager that is left, \
                 or restore a backup with `pontoon store snapshot restore`",
            ));
        }
        if membership.leaving {
            return Err(RpcError::conflict(
                "this node is leaving its cluster; `pontoon leave` completes that",
            ));
        }
        match member {
            Some(member) => check_quorum_is_lost(member).await?,
            // The quorum was checked before the interruption.
            None if pontoon_backup::was_force_interrupted(&self.config, &membership) => {}
            // Without a running store the quorum cannot be checked.
            None => return Err(self.not_running_error()),
        }
        Ok(membership)
    }

    /// Restarts the member, and retries in the background if that fails.
    pub(super) async fn restart_or_retry(
        self: &Arc<Self>,
        slot: &mut Option<ClusterMember>,
        membership: Membership,
    ) -> Result<(), RpcError> {
        let started = self.restart_member(slot, membership).await;
        if started.is_err() {
            tokio::spawn(retry(self.clone()).boxed());
        }
        started
    }
}

/// Fails if the cluster has a quorum: forcing would split it in two.
async fn check_quorum_is_lost(member: &ClusterMember) -> Result<(), RpcError> {
    let manager = member.manager()?;
    let store = &manager.store;
    if store.members().is_empty() {
        // There is no state with which this manager could go on.
        member.check_ca_of_managers().await;
        if let Some(problem) = manager.quorum.problem_without_start_grace() {
            return Err(RpcError::conflict(problem));
        }
    }
    if store.members().len() <= 1 {
        return Err(RpcError::conflict(
            "this is the only manager already: there is nothing to force",
        ));
    }
    // Any linearizable read needs a quorum, whatever the key.
    let key = Range { count_only: true, ..Range::key(CLUSTER_KEY) };
    let read = store.range(key, Read::Linearizable);
    match tokio::time::timeout(QUORUM_TIMEOUT, read).await {
        Ok(Ok(_)) => Err(RpcError::conflict(
            "the managers of this cluster have a quorum: remove those that are gone with `pontoon node rm NAME --force`",
        )),
        // The local store has failed, which says nothing about the other managers.
        Ok(Err(ReadError::Stopped)) => Err(RpcError::conflict(
            "the store of this manager has stopped, so it cannot tell whether the others have a quorum; \
             `pontoon status` says why: fix that and start the daemon again, then force if it is still needed",
        )),
        // This manager has no leader or cannot write. The others may still have a quorum without
        // it.
        Ok(Err(_)) | Err(_) => match member.leader_elsewhere().await {
            Some(manager) => Err(RpcError::conflict(format!(
                "{manager} reports that the other managers have a quorum without this one: a new cluster would exist beside \
                 theirs; `pontoon status` says what is wrong here"
            ))),
            None => check_not_locked_out(member).await,
        },
    }
}

/// Fails if the other managers have replaced the certificate authority while this one was off. They
/// do not accept its requests, so it cannot ask them whether they have a quorum.
async fn check_not_locked_out(member: &ClusterMember) -> Result<(), RpcError> {
    member.check_ca_of_managers().await;
    match member.manager()?.quorum.lockout() {
        Some(problem) => Err(RpcError::conflict(format!(
            "{problem}; to go on with the state of this one instead, stop the daemons of the others first"
        ))),
        None => Ok(()),
    }
}
