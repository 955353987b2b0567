//! Checksums of the state, which show whether the copies of two members differ.

use std::sync::Arc;
use std::time::Duration;

use crate::core::Core;
use crate::error::ReadError;
use crate::integrity::{MemberHash, StateHash};
use crate::member::StoreMember;
use crate::raft::{PeerCall, PeerResponse, Replica};
use crate::range::Read;
use crate::retry::Retry;
use crate::runtime::blocking;

/// Keys read each time the state is locked; few, so that no write waits long.
const KEYS_PER_LOCK: usize = 512;

/// Timeout for a member to hash its state.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);

/// How long to wait for a member that has not applied the revision yet.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

impl Core {
    /// The state checksums of all members at one revision.
    pub(crate) async fn hashes(&self) -> Result<Vec<MemberHash>, ReadError> {
        self.wait_until_readable(Read::Linearizable).await?;
        let revision = self.replica.state().revision();
        let requests = self.members().into_iter().map(|member| async move {
            let hash = self.hash_of(&member, revision).await;
            MemberHash { member, hash }
        });
        Ok(futures::future::join_all(requests).await)
    }

    /// Requests the checksum of a member, and retries while it lags.
    async fn hash_of(&self, member: &StoreMember, revision: u64) -> Result<StateHash, String> {
        let mut retry = Retry::new(CATCH_UP_TIMEOUT, self.leadership.subscribe());
        loop {
            let result = if member.id == self.me() {
                self.hash(revision).await
            } else {
                let peer = self.network.peer(member);
                match peer.query(|| PeerCall::Hash(revision), HASH_TIMEOUT).await {
                    Ok(PeerResponse::Hash(result)) => result,
                    Ok(_) => return Err("it sent an unexpected response".to_owned()),
                    Err(error) => return Err(error.to_string()),
                }
            };
            match result {
                Ok(hash) => return Ok(hash),
                Err(ReadError::Future { .. }) if retry.pause().await => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// This member's checksum; writes continue meanwhile.
    pub(crate) async fn hash(&self, revision: u64) -> Result<StateHash, ReadError> {
        let _one_at_a_time = self.verify_lock.lock().await;
        loop {
            if self.is_stopped() {
                return Err(ReadError::Stopped);
            }
            let replica = Arc::clone(&self.replica);
            let finished = blocking(move || Ok(hash_state(&replica, revision))).await;
            if let Some(result) = finished.map_err(|_| ReadError::Stopped)? {
                return result;
            }
            // A snapshot from the leader replaced the state: start again.
        }
    }
}

/// Hashes the state at a revision. `None` if a snapshot replaced the state meanwhile.
fn hash_state(replica: &Replica, revision: u64) -> Option<Result<StateHash, ReadError>> {
    // The pin keeps the versions that the cursor has not read yet. `covered` has no checksum yet.
    let (_version_pin, mut cursor, covered) = {
        let state = replica.state();
        let (newest, compact_revision) = (state.revision(), state.compact_revision());
        if revision > newest {
            return Some(Err(ReadError::Future { asked: revision, revision: newest }));
        }
        if revision != 0 && revision < compact_revision {
            return Some(Err(ReadError::Compacted { compact_revision }));
        }
        let revision = if revision == 0 { newest } else { revision };
        (state.pin(), state.cursor(revision), StateHash { hash: 0, revision, compact_revision })
    };
    let mut hasher = crc32fast::Hasher::new();
    loop {
        let keys = cursor.next(&replica.state(), KEYS_PER_LOCK)?;
        if keys.is_empty() {
            return Some(Ok(StateHash { hash: hasher.finalize(), ..covered }));
        }
        keys.iter().for_each(|key| key.hash_into(&mut hasher));
    }
}
