//! The components of a store, which its handles and background tasks share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::config::StoreConfig;
use crate::disk::DirectoryLock;
use crate::log::{LogHealth, RaftLog};
use crate::member::{Leadership, MemberId, StoreMember};
use crate::proposer::Proposer;
use crate::quota::Quota;
use crate::raft::{
    CallError, PeerCall, PeerConnections, PeerError, PeerResponse, RaftEngine, Replica, position,
};
use crate::read_queue::ReadQueue;
use crate::runtime::{Instant, watch};
use crate::snapshot::SnapshotFiles;

/// A refused member connects again with each heartbeat, so its refusal is only logged this often.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(60);

/// The components of a store.
pub(crate) struct Core {
    pub(crate) config: StoreConfig,
    /// The raft implementation, `openraft`.
    pub(crate) engine: RaftEngine,
    /// This member's copy of the state.
    pub(crate) replica: Arc<Replica>,
    /// The write-ahead log.
    pub(crate) log: Arc<RaftLog>,
    /// Whether the log can be written.
    pub(crate) health: watch::Receiver<LogHealth>,
    pub(crate) snapshots: Arc<SnapshotFiles>,
    /// The connections to the other members.
    pub(crate) network: PeerConnections,
    /// Writes that wait for the leader.
    pub(crate) proposer: Proposer,
    /// Linearizable reads that wait for the leader.
    pub(crate) reads: ReadQueue,
    /// The current leader; published by `housekeeping::follow_leadership`.
    pub(crate) leadership: watch::Sender<Leadership>,
    /// The quota for the writes that this member takes.
    pub(crate) quota: watch::Sender<Option<Quota>>,
    /// Held during a membership change on the leader.
    pub(crate) membership_lock: Mutex<()>,
    /// Held while the state is hashed or the files are verified, which takes a while.
    pub(crate) verify_lock: Mutex<()>,
    /// Limits the number of concurrent snapshot streams.
    pub(crate) streams: Arc<Semaphore>,
    /// Cancelled when the store shuts down.
    pub(crate) stop: CancellationToken,
    /// This member neither votes nor starts an election before this time. Before its restart it may
    /// have promised a leader not to.
    pub(crate) votes_from: Instant,
    /// Set before this member first transfers its leadership, which voids a leader lease.
    pub(crate) has_transferred: AtomicBool,
    /// When this member last logged that it refused a member's protocol version.
    pub(crate) last_refusal: parking_lot::Mutex<Option<Instant>>,
    /// The lock on the data directory.
    pub(crate) lock: DirectoryLock,
}

impl Core {
    /// This member's id.
    pub(crate) fn me(&self) -> MemberId {
        self.config.member
    }

    /// Logs why a connection from a member ended. Only a wrong version needs the operator.
    pub(crate) fn log_connection_error(&self, error: &std::io::Error) {
        let mut last_refusal = self.last_refusal.lock();
        let is_due = last_refusal.is_none_or(|at| at.elapsed() >= REFUSAL_INTERVAL);
        if error.kind() == std::io::ErrorKind::Unsupported && is_due {
            *last_refusal = Some(Instant::now());
            tracing::warn!(%error, "refused a connection from a manager");
        } else {
            tracing::debug!(%error, "a connection from a member ended");
        }
    }

    /// The leader, as far as this member knows.
    pub(crate) fn leader(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// The members in the latest configuration.
    pub(crate) fn members(&self) -> Vec<StoreMember> {
        let metrics = self.engine.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(_, member)| member.clone()).collect()
    }

    /// Whether the latest or the last committed configuration has this member.
    pub(crate) fn has_member(&self, id: MemberId) -> bool {
        let metrics = self.engine.server_metrics();
        let metrics = metrics.borrow_watched();
        [&metrics.membership_config, &metrics.committed_membership_config]
            .iter()
            .any(|config| config.nodes().any(|(member, _)| *member == id))
    }

    /// The voters; during joint consensus those of both configurations.
    pub(crate) fn voters(&self) -> BTreeSet<MemberId> {
        let metrics = self.engine.server_metrics();
        metrics.borrow_watched().membership_config.voter_ids().collect()
    }

    /// True if this member is the leader and the only voter, and has applied an entry of its term:
    /// then its state has every acknowledged write. Another leader would need this member's vote,
    /// and then have to append each write to this member's log. In between, the engine publishes
    /// that this member no longer leads.
    pub(crate) fn leads_alone(&self) -> bool {
        let metrics = self.engine.metrics();
        let metrics = metrics.borrow_watched();
        let configs = metrics.membership_config.get_joint_config();
        let applied = metrics.last_applied.as_ref();
        metrics.running_state.is_ok()
            && metrics.state == ServerState::Leader
            && applied.is_some_and(|last| position(last).term == metrics.current_term)
            // Avoids `voter_ids`, which allocates: this is called for every read.
            && matches!(&configs[..], [voters] if voters.iter().eq([&self.me()]))
    }

    /// True once the store was bootstrapped or joined a cluster.
    pub(crate) fn in_cluster(&self) -> bool {
        let metrics = self.engine.server_metrics();
        metrics.borrow_watched().membership_config.nodes().next().is_some()
    }

    /// The fatal error of the engine, if it has stopped.
    pub(crate) fn failure(&self) -> Option<String> {
        let metrics = self.engine.metrics();
        metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    /// True if the store was shut down or its engine has stopped.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled() || self.failure().is_some()
    }

    /// Calls the leader, which must be another member. Fails if leadership changes meanwhile.
    pub(crate) async fn call_leader(
        &self,
        call: PeerCall,
        timeout: Duration,
    ) -> Result<PeerResponse, CallError> {
        let mut leadership = self.leadership.subscribe();
        let leader = leadership.borrow_and_update().leader.filter(|leader| *leader != self.me());
        let member = leader.and_then(|id| self.members().into_iter().find(|m| m.id == id));
        let Some(member) = member else { return Err(CallError::Refused(PeerError::NotLeader)) };
        let peer = self.network.peer(&member);
        tokio::select! {
            biased;
            response = peer.call(call, timeout) => response,
            _ = leadership.wait_for(|now| now.leader != leader) => {
                Err(CallError::Lost("it lost its leadership"))
            }
        }
    }
}
