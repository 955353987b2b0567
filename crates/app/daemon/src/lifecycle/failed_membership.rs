//! Handles a membership whose member cannot start, such as with a damaged log or an occupied port.
//! The daemon keeps running, reports the problem, retries, and lets the node leave.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::{RpcError, error_chain};

use super::{FailedMembership, Lifecycle, not_a_member};
use crate::member::ClusterMember;

/// First and longest backoff before the next attempt to start.
const RETRY_BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(30));

impl Lifecycle {
    /// The membership whose member failed to start, if any.
    #[must_use]
    pub(crate) fn failed_membership(&self) -> Option<FailedMembership> {
        self.failed_membership.lock().clone()
    }

    pub(super) fn set_failed_membership(&self, failed_membership: Option<FailedMembership>) {
        *self.failed_membership.lock() = failed_membership;
        // A member has stopped for good, or started again.
        self.agent_changed.notify_one();
    }

    /// The error when a request needs a node that is in a cluster.
    pub(super) fn not_running_error(&self) -> RpcError {
        match self.failed_membership() {
            None => not_a_member(),
            Some(failed_membership) => RpcError::unavailable(format!(
                "this node belongs to a cluster but cannot rejoin it: {}. The node keeps retrying",
                failed_membership.problem
            )),
        }
    }

    /// Starts the member of a membership that was read from disk. If the node was leaving,
    /// completes that instead.
    pub(super) async fn restore_membership(&self, membership: Membership) -> Result<(), RpcError> {
        let mut slot = self.member.write().await;
        // The node may have left while this waited for the lock.
        let has_left = matches!(self.config.membership_file().try_exists(), Ok(false));
        if slot.is_some() || has_left {
            self.set_failed_membership(None);
            return Ok(());
        }
        if membership.leaving {
            let cleanup = self.remove_member(&membership).await;
            return self.finish_leave(membership, cleanup).map(drop);
        }
        self.restart_member(&mut slot, membership).await
    }

    /// Deletes a membership after the cleanup of the machine. If `cleanup` failed, the membership
    /// stays, and the next `pontoon leave` or start of the daemon repeats the cleanup.
    pub(super) fn finish_leave(
        &self,
        membership: Membership,
        cleanup: Result<(), RpcError>,
    ) -> Result<Option<PathBuf>, RpcError> {
        match cleanup.and_then(|()| self.retire_files(&membership)) {
            Ok(kept) => {
                self.set_failed_membership(None);
                Ok(kept)
            }
            Err(error) => {
                let problem =
                    format!("it has left, but the cleanup is incomplete: {}", error.message);
                self.set_failed_membership(Some(FailedMembership { membership, problem }));
                let advice = "this node has left the cluster; `pontoon leave` repeats the cleanup";
                Err(RpcError::unavailable(format!("{}; {advice}", error.message)))
            }
        }
    }

    /// Starts the member and puts it into `slot`. If that fails, remembers the reason for
    /// `pontoon status`.
    pub(super) async fn restart_member(
        &self,
        slot: &mut Option<ClusterMember>,
        membership: Membership,
    ) -> Result<(), RpcError> {
        let started = match self.with_configured_address(membership.clone()).await {
            Ok(membership) => self.start_member(membership).await,
            Err(error) => Err(error),
        };
        match started {
            Ok(member) => {
                *slot = Some(member);
                self.set_failed_membership(None);
                Ok(())
            }
            Err(error) => {
                let problem = error.message.clone();
                self.set_failed_membership(Some(FailedMembership { membership, problem }));
                Err(error)
            }
        }
    }

    /// Leaves the cluster with a membership whose member cannot start, and cleans up the machine.
    /// With `force`, also if no manager removes the node from the cluster.
    pub(super) async fn abandon_membership(
        &self,
        failed_membership: FailedMembership,
        force: bool,
    ) -> Result<Option<PathBuf>, RpcError> {
        let FailedMembership { membership, problem } = failed_membership;
        let cluster_survives = if membership.leaving {
            membership.cluster_survives
        } else if self.is_clone(&membership).await {
            // Deregistering would remove the original, which has the cluster state.
            true
        } else {
            match membership.deregister_node().await {
                Err(mut refusal) if !force => {
                    refusal.message = format!("{problem}. Leaving failed: {}", refusal.message);
                    return Err(refusal.with_force_advice("leaves anyway, but recovers nothing"));
                }
                result => result.is_ok(),
            }
        };
        let membership = Membership { leaving: true, cluster_survives, ..membership };
        if let Err(error) = membership.save(&self.config.membership_file()) {
            tracing::warn!(error = error_chain(&error), "failed to save that this node is leaving");
        }
        let cleanup = self.remove_member(&membership).await;
        self.finish_leave(membership, cleanup)
    }
}

/// Tries to start the member of the failed membership until that succeeds, the node has left, or
/// the daemon stops. Returns at once if there is no failed membership.
pub(super) async fn retry(lifecycle: Arc<Lifecycle>) {
    let mut backoff = RETRY_BACKOFF.start();
    while let Some(failed_membership) = lifecycle.failed_membership() {
        tokio::select! {
            () = tokio::time::sleep(backoff.next_delay()) => {}
            () = lifecycle.stop.cancelled() => return,
        }
        let attempt = {
            let lifecycle = lifecycle.clone();
            async move { lifecycle.restore_membership(failed_membership.membership).await }
        };
        if let Err(refusal) = lifecycle.run_to_completion(attempt).await {
            tracing::error!(error = refusal.message, "this node still cannot rejoin its cluster");
        }
    }
}
