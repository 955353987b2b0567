//! Cleans up after the node was removed from its cluster, which it may learn only later from a
//! manager: stops the pods, removes what the member created, and saves the reason.

// A removed node may be off, and keeps its keys and certificate, so a manager must tell it. A
// manager answers "removed" only if a linearizable read finds `/pontoon/removed/NUMBER`, so a
// manager that is cut off, behind or restored can't dismiss a node. That key outlives all of the
// node's certificates. One manager can split off by mistake, so a manager believes its own removal
// only if no majority of the managers disagrees, and silence counts as disagreeing.
//
// A removal also rotates the gossip key, but rotating a join token doesn't, because a token never
// revealed that key. An expired worker certificate can only be renewed for a limited time, because
// an old disk shouldn't be a way in forever. Overlay packets aren't authenticated, so whoever can
// send from a node's address still reaches the overlay.

use std::fs;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_backoff::Schedule;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::DaemonConfig;
use pontoon_files::write_private;
use serde::{Deserialize, Serialize};

use super::{FailedMembership, Lifecycle};

/// First and longest backoff before a failed cleanup is retried.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(30));

/// The content of the file about the removal, for `pontoon status`.
#[derive(Serialize, Deserialize)]
struct RemovalNotice {
    /// The id of the cluster.
    cluster: String,
    /// When this node learned of the removal.
    at: Timestamp,
}

impl Lifecycle {
    /// Why this node is not in a cluster, if it was removed from one.
    #[must_use]
    pub(crate) fn removal_reason(&self) -> Option<String> {
        let bytes = fs::read(self.config.removal_file()).ok()?;
        let RemovalNotice { cluster, at } = serde_json::from_slice(&bytes).ok()?;
        Some(format!(
            "this node was removed from cluster {cluster} (`pontoon node rm`), as a manager reported at {at:.0}; \
             its pods were stopped and what it had created was removed; \
             to join again, get a token with `pontoon join-token` on a manager"
        ))
    }

    /// Cleans up the membership if it still has this node id: the node may have left and joined
    /// again meanwhile. Idempotent.
    async fn apply_removal(&self, node_id: u64) -> Result<(), RpcError> {
        let mut slot = self.member.write().await;
        let Some(membership) = self.membership_of(slot.as_ref()) else { return Ok(()) };
        if membership.node_id != node_id {
            return Ok(());
        }
        tracing::warn!(cluster = membership.cluster, "this node was removed from its cluster");
        if let Some(member) = slot.take() {
            member.stop().await;
        }
        let problem =
            "this node was removed from its cluster; its pods are being stopped".to_owned();
        self.set_failed_membership(Some(FailedMembership {
            membership: membership.clone(),
            problem,
        }));
        self.remove_member(&membership).await?;
        let removal = RemovalNotice { cluster: membership.cluster.clone(), at: Timestamp::now() };
        let bytes = serde_json::to_vec(&removal).expect("plain data becomes JSON");
        write_private(&self.config.removal_file(), &bytes).map_err(|e| RpcError::internal(&e))?;
        // After a crash, a manager without its store couldn't start and learn of its removal again.
        let membership = Membership { leaving: true, cluster_survives: true, ..membership };
        if let Err(error) = membership.save(&self.config.membership_file()) {
            tracing::warn!(%error, "failed to save that this node is leaving");
        }
        self.delete_files()?;
        self.set_failed_membership(None);
        Ok(())
    }
}

/// Cleans up the membership, and retries until that succeeds. Each attempt runs to completion.
pub(super) async fn handle_removal(lifecycle: &Arc<Lifecycle>, node_id: u64) {
    if let Some(member) = lifecycle.member().await
        && !member.confirm_removal().await
    {
        // This manager keeps running. While it has no contact with a leader, `member/partition.rs`
        // asks the others again, and repeats this command.
        return;
    }
    let mut backoff = BACKOFF.start();
    loop {
        let attempt = {
            let lifecycle = lifecycle.clone();
            async move { lifecycle.apply_removal(node_id).await }
        };
        let Err(refusal) = lifecycle.run_to_completion(attempt).await else { return };
        tracing::error!(error = refusal.message, "failed to clean up after this node's removal");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Deletes the file about an earlier removal, because the node is in a cluster again.
pub(super) fn delete_removal_file(config: &DaemonConfig) {
    match fs::remove_file(config.removal_file()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "failed to delete the record of an earlier removal");
        }
        _ => {}
    }
}
