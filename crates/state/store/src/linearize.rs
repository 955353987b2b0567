//! Linearizable reads by ReadIndex or leader lease. The leader confirms its leadership and returns
//! the read index, up to which entries must be applied before the read; concurrent reads share one
//! request. A leader reads its state at once if there are no other voters, or if its lease is valid
//! and no write is under way.
//!
//! Indexes here are one more than raft's, so that 0 means an empty log. `Replica::applied` counts
//! in the same way.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{ReadPolicy, ServerState};

use crate::config::SHORTEST_LEASE;
use crate::core::Core;
use crate::error::ReadError;
use crate::log::LogHealth;
use crate::raft::{CallError, PeerCall, PeerError, PeerResponse, Proof, Vote};
use crate::range::Read;
use crate::read_queue::{MAX_WAITING, ProofQueue};
use crate::retry::Retry;
use crate::runtime;

/// Timeout of a ReadIndex request to the leader.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Waits until a read of the local state is as fresh as `read` demands.
    pub(crate) async fn wait_until_readable(&self, read: Read) -> Result<(), ReadError> {
        let proof = match read {
            Read::Linearizable => Proof::Quorum,
            Read::Leased => Proof::Lease,
            Read::Local => return Ok(()),
        };
        let is_current =
            || self.leads_alone() || (proof == Proof::Lease && self.is_current_by_lease());
        if !self.stop.is_cancelled() && is_current() {
            return Ok(());
        }

        if !self.in_cluster() {
            return Err(ReadError::NotInCluster);
        }
        let timeout = self.config.tuning.request_timeout;
        let mut retry = Retry::new(timeout, self.leadership.subscribe());
        loop {
            if self.is_stopped() {
                return Err(ReadError::Stopped);
            }
            // A follower that cannot append does not reach the read index.
            if *self.health.borrow() == LogHealth::Full && !self.leader().is_me {
                return Err(ReadError::DiskFull { dir: self.log.dir().display().to_string() });
            }
            let no_leader = ReadError::NoLeader { waited_ms: retry.waited_ms() };
            let Ok(index) = runtime::timeout_at(retry.deadline(), self.reads.index(proof)).await
            else {
                return Err(no_leader);
            };
            if let Ok(index) = index {
                let mut applied = self.replica.applied();
                if *applied.borrow() >= index {
                    return Ok(());
                }
                // Boxed, since this is rare and would enlarge the future of every read.
                let caught_up = applied.wait_for(|applied| *applied >= index);
                match Box::pin(retry.until_leader_changes(caught_up)).await {
                    Some(Ok(_)) => return Ok(()),
                    Some(Err(_)) => return Err(ReadError::Stopped),
                    // The next leader may lack the entry at this index, which then would not be
                    // reached without further writes. So get a new index.
                    None => {}
                }
            }
            if !Box::pin(retry.pause()).await {
                return Err(ReadError::NoLeader { waited_ms: retry.waited_ms() });
            }
        }
    }

    /// Whether this member has applied its whole log, and holds the leader lease. Then no member
    /// has committed anything that its state lacks, and a read saves the trip to the engine's
    /// thread. `false` only sends the read on that trip.
    ///
    /// The engine publishes its metrics late, so they may show a lease that this member has given
    /// up. It can do that in two ways: by a vote, which the log has before anybody learns of it,
    /// and by a transfer. The target of a transfer may start its election at any later time, so a
    /// member that has ever begun one always asks the engine. So does a leader that is being
    /// removed: the engine begins that transfer by itself, after it has published the membership.
    fn is_current_by_lease(&self) -> bool {
        let (_, Some(last)) = self.log.purged_and_last() else { return false };
        if *self.replica.applied().borrow() <= last.index {
            return false;
        }

        let metrics = self.engine.metrics();
        let metrics = metrics.borrow_watched();
        let saved_vote = self.log.vote().and_then(|vote| postcard::from_bytes::<Vote>(&vote).ok());
        let future_voters = metrics.membership_config.get_joint_config().last();
        metrics.running_state.is_ok()
            && metrics.state == ServerState::Leader
            && future_voters.is_some_and(|voters| voters.contains(&metrics.id))
            && last.term == metrics.current_term
            && saved_vote.is_some_and(|vote| vote == metrics.vote)
            && metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() < SHORTEST_LEASE)
            && !self.has_transferred.load(Ordering::SeqCst)
    }

    /// The read index from the local engine, after it has confirmed that this member leads. Fails
    /// on a follower.
    pub(crate) async fn read_index(&self, proof: Proof) -> Result<u64, PeerError> {
        if !self.leader().is_me {
            return Err(PeerError::NotLeader);
        }
        let sends_heartbeats = false;
        if proof == Proof::Lease
            && let lease = LinearizerOption::new(Some(SHORTEST_LEASE), sends_heartbeats)
                .with_wait_timeout(Duration::ZERO)
            && let Ok((id, _)) = self.engine.get_read_log_id(lease).await
        {
            return Ok(id.index() + 1);
        }
        // The leader lease has expired or must not be used: ask the other members.
        let confirmed = self.engine.get_read_log_id(ReadPolicy::ReadIndex).await;
        confirmed.map(|(id, _)| id.index() + 1).map_err(|_| PeerError::NotLeader)
    }

    /// The read index for another member. Its request is queued with this member's own reads, so
    /// that the whole cluster shares a round of heartbeats.
    pub(crate) async fn read_index_for_peer(&self, proof: Proof) -> Result<u64, PeerError> {
        match self.leader().is_me {
            true => self.reads.index(proof).await,
            false => Err(PeerError::NotLeader),
        }
    }

    /// Confirms that this member leads, and waits until it has applied everything committed before.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), PeerError> {
        let index = self.read_index(Proof::Quorum).await?;
        let mut applied = self.replica.applied();
        let caught_up = applied.wait_for(|applied| *applied >= index);
        match runtime::timeout(READ_INDEX_TIMEOUT, caught_up).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(PeerError::Stopped),
            Err(_) => Err(PeerError::NotLeader),
        }
    }

    /// Gets the read index from the leader, which may be this member.
    async fn request_read_index(&self, proof: Proof) -> Result<u64, PeerError> {
        if self.leader().is_me {
            return self.read_index(proof).await;
        }
        match self.call_leader(PeerCall::ReadIndex(proof), READ_INDEX_TIMEOUT).await {
            Ok(PeerResponse::ReadIndex(index)) => Ok(index),
            Ok(_) | Err(CallError::Lost(_) | CallError::Unreachable(_)) => {
                Err(PeerError::NotLeader)
            }
            Err(CallError::Refused(refusal)) => Err(refusal),
        }
    }
}

/// Gets read indexes for the queued reads, one for all that wait, until the store stops.
pub(crate) async fn run(core: Arc<Core>, queue: ProofQueue) {
    let ProofQueue(proof, mut waiting_reads) = queue;
    let mut waiters = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            first = waiting_reads.first() => waiters.push(first),
        }
        waiters.extend(std::iter::from_fn(|| waiting_reads.try_next()).take(MAX_WAITING));
        // Reads that arrive from here on need the next index: this one may be too old for them.
        let index = core.request_read_index(proof).await;
        for waiter in waiters.drain(..) {
            // The read may have been cancelled.
            waiter.send(index).ok();
        }
    }
}
