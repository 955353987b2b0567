//! Leaves the cluster, or only its raft group.

use http::Method;
use pontoon_cluster::rpc::RpcError;

use super::ClusterMember;

impl ClusterMember {
    /// Fails if this node cannot leave the cluster, as far as it knows itself.
    pub(crate) fn check_leave(&self) -> Result<(), RpcError> {
        let Some(manager) = &self.inner.manager else { return Ok(()) };
        let raft_members = manager.store.members();
        let raft_members: Vec<u64> = raft_members.iter().map(|m| m.member.id).collect();
        // A manager that was never in the raft group sees no members, and needs no quorum to leave.
        if !raft_members.is_empty() {
            manager.with_quorum()?;
        }
        if is_last_manager(self.membership().raft_id, &raft_members) {
            return Err(RpcError::conflict(
                "this is the last manager: if it leaves, the cluster ends",
            ));
        }
        Ok(())
    }

    /// Removes this node from the cluster, which reschedules its pods.
    ///
    /// # Errors
    /// When the cluster would lose its quorum, or no manager is reachable.
    pub(crate) async fn leave_cluster(&self) -> Result<(), RpcError> {
        self.check_leave()?;
        match self.inner.client.call::<_, ()>(Method::DELETE, "/v1/node", &()).await {
            // A removed node has nothing left to do.
            Err(error) if !error.is_removed() => return Err(error),
            _ => {}
        }
        if let Err(error) = self.inner.gossip.leave().await {
            tracing::debug!(%error, "failed to announce the leave by gossip");
        }
        Ok(())
    }

    /// Leaves the raft group. Used when a manager becomes a worker.
    ///
    /// # Errors
    /// When the remaining managers would have no quorum.
    pub(crate) async fn leave_store(&self) -> Result<(), RpcError> {
        self.inner.client.call(Method::DELETE, "/v1/member", &()).await
    }
}

/// Whether this manager is the only raft member. Both arguments are raft ids. A manager that is
/// being demoted may have left the raft group already, and then is not among its members. A manager
/// that was never in the group knows no members.
fn is_last_manager(this_manager: u64, raft_members: &[u64]) -> bool {
    raft_members == [this_manager]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_that_has_left_the_raft_group_is_not_the_last() {
        assert!(is_last_manager(1, &[1]));
        assert!(!is_last_manager(1, &[]), "it was never in the group");
        assert!(!is_last_manager(1, &[1, 2]) && !is_last_manager(1, &[2]));
    }
}
