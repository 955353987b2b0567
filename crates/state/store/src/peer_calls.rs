//! Serves the calls of other members that are not part of raft, such as forwarded writes.

use futures::future::BoxFuture;

use crate::core::Core;
use crate::error::WriteError;
use crate::lease::LeaseStatus;
use crate::raft::{CallHandler, PeerCall, PeerError, PeerResponse};

impl CallHandler for Core {
    fn handle(&self, call: PeerCall) -> BoxFuture<'_, Result<PeerResponse, PeerError>> {
        Box::pin(async move {
            match call {
                PeerCall::ReadIndex(proof) => {
                    Ok(PeerResponse::ReadIndex(self.read_index_for_peer(proof).await?))
                }
                PeerCall::Propose(proposals) => {
                    Ok(PeerResponse::Proposed(self.propose_forwarded(proposals).await))
                }
                PeerCall::Members(change) => {
                    if !self.leader().is_me {
                        return Err(PeerError::NotLeader);
                    }
                    Ok(PeerResponse::Members(self.change_as_leader(&change).await?))
                }
                PeerCall::KeepAlive(id) => {
                    // Confirm leadership first. A lease must not be kept alive by a deposed leader,
                    // nor by one that has not applied its predecessor's revocations yet.
                    self.confirm_leadership().await?;
                    let ttl = self.replica.lessor.keep_alive(id);
                    Ok(PeerResponse::KeptAlive(ttl.ok_or(WriteError::LeaseNotFound { id })))
                }
                PeerCall::Hash(revision) => Ok(PeerResponse::Hash(self.hash(revision).await)),
                PeerCall::Files => Ok(PeerResponse::Files(self.verify_own_files().await)),
                PeerCall::LeaseStatus(id) => {
                    self.confirm_leadership().await?;
                    Ok(PeerResponse::LeaseStatus(self.lease_status(id).await))
                }
                // `raft::PeerServer` has handled these.
                PeerCall::Vote(_) | PeerCall::PreVote(_) | PeerCall::Transfer(_) => {
                    Err(PeerError::NotLeader)
                }
            }
        })
    }
}

impl Core {
    async fn lease_status(&self, id: i64) -> Result<LeaseStatus, WriteError> {
        let not_found = WriteError::LeaseNotFound { id };
        let lease = self.replica.state_when_free().await.lease(id);
        let Some((lease, keys)) = lease else { return Err(not_found) };
        let remaining = self.replica.lessor.remaining(id).ok_or(not_found)?;
        Ok(LeaseStatus { lease, remaining, keys })
    }
}
