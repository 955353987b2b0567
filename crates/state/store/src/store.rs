//! [`Store`], the public API of this crate.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;

use crate::command::{CommandReply, StateCommand};
use crate::config::StoreConfig;
use crate::core::Core;
use crate::disk;
use crate::error::{
    MemberError, OpenError, ReadError, Shortage, SnapshotError, WatchError, WriteError,
};
use crate::hub::{BacklogLimits, Target};
use crate::integrity::{MemberFiles, MemberHash, StateHash};
use crate::lease::{Lease, LeaseStatus};
use crate::log::LogHealth;
use crate::member::{Leadership, MemberChange, MemberId, MemberStatus, StoreMember};
use crate::quota::{Allowance, Quota};
use crate::raft::{CallError, CallHandler, PeerCall, PeerResponse, PeerServer};
use crate::range::{Range, RangeResponse, Read};
use crate::retry::Retry;
use crate::runtime::{self, blocking, watch};
use crate::snapshot_stream::SnapshotStream;
use crate::transport::{BoxedStream, Transport};
use crate::txn::{DeleteRange, OpResponse, Put, Txn, TxnResponse};
use crate::watch::{StoreWatch, WatchRequest};

/// A member's handle on the replicated key-value store. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    pub(crate) core: Arc<Core>,
    /// How far the writes through this handle may fill the store.
    pub(crate) allowance: Allowance,
}

/// The status of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreStatus {
    /// This member's id.
    pub member: MemberId,
    /// The leader.
    pub leadership: Leadership,
    /// The newest revision applied here.
    pub revision: u64,
    /// The oldest readable revision.
    pub compact_revision: u64,
    /// The last log index.
    pub last_index: u64,
    /// The applied index.
    pub applied_index: u64,
    /// The last log index in the newest snapshot.
    pub snapshot_index: u64,
    /// Bytes of the log on disk.
    pub log_bytes: u64,
    /// Number of existing keys.
    pub keys: u64,
    /// The approximate size of the existing keys and values, without history.
    pub keys_bytes: u64,
    /// The quota on `keys_bytes`, if there is one.
    pub quota_bytes: Option<u64>,
    /// True while writes are refused because the disk is full or too many files are open.
    pub writes_refused: bool,
    /// The missing resource, such as disk space, for which a snapshot is waiting.
    pub snapshot_waits: Option<Shortage>,
    /// Why the store stopped, if it did.
    pub failed: Option<String>,
}

impl StoreStatus {
    /// Whether the store has reached its quota, and refuses to grow.
    #[must_use]
    pub fn is_over_quota(&self) -> bool {
        self.quota_bytes.is_some_and(|quota| self.keys_bytes >= quota)
    }
}

impl Store {
    /// Opens the store in `config.dir` and restores its state.
    ///
    /// A store in an empty directory waits to be bootstrapped or added by another member. Its tasks
    /// run in the caller's runtime until [`Store::shutdown`]; a separate runtime keeps heartbeats
    /// from waiting behind other work.
    pub fn open(
        config: StoreConfig,
        transport: Arc<dyn Transport>,
    ) -> BoxFuture<'static, Result<Store, OpenError>> {
        Box::pin(async move {
            let core = crate::open::open(config, transport).await?;
            Ok(Store { core, allowance: Allowance::default() })
        })
    }

    /// Bootstraps a cluster with this member only. Durable when it returns; this member leads.
    pub async fn bootstrap(&self, me: StoreMember) -> Result<(), MemberError> {
        self.core.bootstrap(me).await
    }

    /// Serves a connection that another member opened, until it ends or the store stops.
    pub async fn serve(&self, stream: BoxedStream) {
        let server = PeerServer {
            me: self.core.me(),
            protocol: self.core.config.protocol,
            engine: self.core.engine.clone(),
            snapshots: Arc::clone(&self.core.snapshots),
            votes_from: self.core.votes_from,
            calls: Arc::clone(&self.core) as Arc<dyn CallHandler>,
        };
        tokio::select! {
            biased;
            () = self.core.stop.cancelled() => {}
            ended = server.serve(stream) => if let Err(error) = ended {
                self.core.log_connection_error(&error);
            },
        }
    }

    /// Adds a member as a learner, and promotes it to voter when it has caught up. Can be called on
    /// any member, and again after an error. The id must be new ([`MemberError::Former`]).
    pub async fn add_member(&self, member: StoreMember) -> Result<(), MemberError> {
        self.core.change(MemberChange::Add(member)).await
    }

    /// Adds a member as a learner, which does not vote. Does nothing if it is a member already.
    pub async fn add_learner(&self, member: StoreMember) -> Result<(), MemberError> {
        self.core.change(MemberChange::AddLearner(member)).await
    }

    /// Promotes a learner to voter; refused with [`MemberError::Behind`] while it lags. Does
    /// nothing if it is a voter already.
    pub async fn promote_member(&self, id: MemberId) -> Result<(), MemberError> {
        self.core.change(MemberChange::Promote(id)).await
    }

    /// Changes the name or address of a member.
    pub async fn update_member(&self, member: StoreMember) -> Result<(), MemberError> {
        self.core.change(MemberChange::Update(member)).await
    }

    /// Removes a member; refused if the reachable members among the remaining ones would be no
    /// quorum.
    pub async fn remove_member(&self, id: MemberId) -> Result<(), MemberError> {
        self.core.change(MemberChange::Remove(id)).await
    }

    /// The members known to this store, ordered by id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberStatus> {
        self.core.member_statuses()
    }

    /// Whether this id is a member's, or may be again. [`Store::members`] omits a member as soon as
    /// its removal is in the log, but the next leader may discard a removal that is not committed.
    #[must_use]
    pub fn has_member(&self, id: MemberId) -> bool {
        self.core.has_member(id)
    }

    /// Watches which member leads.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.core.leadership.subscribe()
    }

    /// The protocol version that the members have agreed on, at least [`crate::OLDEST_PROTOCOL`].
    #[must_use]
    pub fn protocol(&self) -> u32 {
        crate::protocol::in_use(self.core.replica.state().protocol())
    }

    /// Raises the protocol version, on the leader. The caller must know that all members support
    /// it; it cannot be lowered again. Returns false if it was not raised, for example because
    /// another member leads.
    pub async fn upgrade(&self, protocol: u32) -> bool {
        let protocol = protocol.min(self.core.config.protocol);
        protocol <= self.protocol()
            || self.core.propose_as_leader(StateCommand::Upgrade(protocol)).await.is_ok()
    }

    /// Transfers leadership to `to`, or to the most up-to-date member. Does nothing on a follower.
    pub async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<(), MemberError> {
        self.core.transfer(to).await
    }

    /// Runs a transaction, on any member. On success, the transaction is durable on a quorum. A
    /// read-only transaction is a linearizable read.
    pub fn txn(&self, txn: Txn) -> BoxFuture<'_, Result<TxnResponse, WriteError>> {
        self.txn_with(txn, Read::Linearizable)
    }

    /// Like [`Store::txn`]; `read` sets the consistency of a read-only transaction.
    pub fn txn_with(&self, txn: Txn, read: Read) -> BoxFuture<'_, Result<TxnResponse, WriteError>> {
        Box::pin(async move {
            crate::mvcc::validate(&txn)?;
            if txn.is_read_only() {
                self.core.wait_until_readable(read).await.map_err(WriteError::from)?;
                // Unlock the state before the response is built.
                let selected = self.core.replica.state().select_txn(&txn)?;
                return Ok(selected.into_response());
            }
            let quota = *self.core.quota.borrow();
            if let Some(quota) = quota {
                quota.check(&self.core.replica.state(), &txn, self.allowance)?;
            }
            match self.core.propose(StateCommand::Txn(txn)).await? {
                CommandReply::Txn(response) => Ok(response),
                _ => Err(WriteError::Stopped),
            }
        })
    }

    /// Sets the quota for the writes that this member takes, in bytes. `None` removes it.
    pub fn set_quota(&self, bytes: Option<u64>) {
        let current = self.core.quota.borrow().map(|quota| quota.bytes);
        if current != bytes {
            let used = self.core.replica.state().live_bytes();
            self.core.quota.send_replace(bytes.map(|bytes| Quota::new(bytes, used)));
        }
    }

    /// The same store, for a writer with this allowance.
    #[must_use]
    pub fn with_allowance(&self, allowance: Allowance) -> Store {
        Store { allowance, ..self.clone() }
    }

    /// Writes a key and returns the revision.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<u64, WriteError> {
        Ok(self.txn(Txn::new().then(Put::new(key, value))).await?.revision)
    }

    /// Deletes a key and returns the number of deleted keys, 0 or 1.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<u64, WriteError> {
        let response = self.txn(Txn::new().then(DeleteRange::key(key))).await?;
        Ok(match response.responses.first() {
            Some(OpResponse::DeleteRange { deleted, .. }) => *deleted,
            _ => 0,
        })
    }

    /// Reads keys.
    pub fn range(
        &self,
        range: Range,
        read: Read,
    ) -> BoxFuture<'_, Result<RangeResponse, ReadError>> {
        self.range_within(range, read, usize::MAX)
    }

    /// Like [`Store::range`]; fails with [`ReadError::TooLarge`], before anything is copied, if the
    /// response would exceed `limit` bytes.
    pub fn range_within(
        &self,
        range: Range,
        read: Read,
        limit: usize,
    ) -> BoxFuture<'_, Result<RangeResponse, ReadError>> {
        Box::pin(async move {
            self.core.wait_until_readable(read).await?;
            // Unlock the state before the response is built.
            let selected = self.core.replica.state().select(&range)?;
            let bytes = selected.bytes();
            if bytes > limit {
                return Err(ReadError::TooLarge { bytes, limit });
            }
            Ok(selected.into_response())
        })
    }

    /// Watches changes of keys, as this member applies them.
    pub fn watch(&self, request: WatchRequest) -> Result<StoreWatch, WatchError> {
        let replica = &self.core.replica;
        let tuning = &self.core.config.tuning;
        let (batches, bytes) = (tuning.watch_queue, tuning.watch_queue_bytes);
        let limits = BacklogLimits { batches, bytes, total_bytes: tuning.watch_bytes };
        let WatchRequest { key, end, start_revision, prev_kv } = request;
        let target = Target { key, end, prev_kv };
        let state = || replica.state();
        let subscription = replica.hub.subscribe(target, start_revision, limits, state)?;
        let revision = replica.state().revision();
        Ok(StoreWatch::new(subscription, Arc::clone(&replica.hub), revision))
    }

    /// Compacts history before `revision`; also done automatically.
    pub async fn compact(&self, revision: u64) -> Result<(), WriteError> {
        self.core.propose(StateCommand::Compact(revision)).await.map(|_| ())
    }

    /// The newest revision this member has applied; 1 before the first write.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.core.replica.state().revision()
    }

    /// The oldest readable revision; 0 if nothing was compacted.
    #[must_use]
    pub fn compact_revision(&self) -> u64 {
        self.core.replica.state().compact_revision()
    }

    /// Grants a lease of `ttl` seconds, with the given id or a new one.
    pub async fn lease_grant(&self, ttl: i64, id: Option<i64>) -> Result<Lease, WriteError> {
        let quota = *self.core.quota.borrow();
        if let Some(quota) = quota {
            quota.check_lease(&self.core.replica.state(), self.allowance)?;
        }

        let id = id.unwrap_or_else(random_lease_id);
        match self.core.propose(StateCommand::LeaseGrant(Lease { id, ttl })).await? {
            CommandReply::Granted(lease) => Ok(lease),
            _ => Err(WriteError::Stopped),
        }
    }

    /// Renews a lease and returns its TTL in seconds.
    pub async fn lease_keepalive(&self, id: i64) -> Result<i64, WriteError> {
        match self.call_leader(PeerCall::KeepAlive(id)).await? {
            PeerResponse::KeptAlive(result) => result,
            _ => Err(WriteError::Stopped),
        }
    }

    /// Revokes a lease and deletes its keys at one revision.
    pub async fn lease_revoke(&self, id: i64) -> Result<(), WriteError> {
        self.core.propose(StateCommand::LeaseRevoke(id)).await.map(|_| ())
    }

    /// The remaining time of a lease, and its keys, as the leader knows them.
    pub async fn lease_status(&self, id: i64) -> Result<LeaseStatus, WriteError> {
        match self.call_leader(PeerCall::LeaseStatus(id)).await? {
            PeerResponse::LeaseStatus(result) => result,
            _ => Err(WriteError::Stopped),
        }
    }

    /// The leases known to this member.
    #[must_use]
    pub fn leases(&self) -> Vec<Lease> {
        self.core.replica.state().leases()
    }

    /// Writes a snapshot to disk, unless the newest one contains all entries applied so far.
    pub async fn snapshot(&self) -> Result<(), SnapshotError> {
        self.core.snapshot().await
    }

    /// Streams a consistent snapshot of the state; writes continue meanwhile.
    pub async fn snapshot_stream(&self) -> Result<SnapshotStream, SnapshotError> {
        self.core.snapshot_stream().await
    }

    /// The checksum of this member's state at `revision` (0 is the newest); see [`StateHash`].
    pub async fn hash(&self, revision: u64) -> Result<StateHash, ReadError> {
        self.core.hash(revision).await
    }

    /// The checksums of all members' states at one revision; comparable if their `compact_revision`
    /// is the same.
    pub async fn hashes(&self) -> Result<Vec<MemberHash>, ReadError> {
        self.core.hashes().await
    }

    /// Makes all members verify every byte of their files, and returns the results.
    pub async fn verify_files(&self) -> Vec<MemberFiles> {
        self.core.verify_all_files().await
    }

    /// The status of this store.
    #[must_use]
    pub fn status(&self) -> StoreStatus {
        let core = &self.core;
        let (last_index, snapshot_index) = {
            let metrics = core.engine.metrics();
            let metrics = metrics.borrow_watched();
            let snapshot = metrics.snapshot.as_ref().map_or(0, |id| id.index());
            (metrics.last_log_index.unwrap_or(0), snapshot)
        };
        let health = core.health.borrow().clone();
        let failed = match health {
            LogHealth::Failed(ref reason) => Some(reason.clone()),
            LogHealth::Good | LogHealth::Full => core.failure(),
        };
        let quota_bytes = core.quota.borrow().map(|quota| quota.bytes);
        let state = core.replica.state();
        StoreStatus {
            member: core.me(),
            leadership: core.leader(),
            revision: state.revision(),
            compact_revision: state.compact_revision(),
            last_index,
            // `applied` is the index of the next entry to apply.
            applied_index: core.replica.applied().borrow().saturating_sub(1),
            snapshot_index,
            log_bytes: core.log.size().bytes,
            keys: state.live_keys(),
            keys_bytes: state.live_bytes(),
            quota_bytes,
            writes_refused: health == LogHealth::Full,
            snapshot_waits: core.replica.space.shortage(),
            failed,
        }
    }

    /// Disk usage of this store: log, recycled segments and snapshots.
    pub async fn disk_bytes(&self) -> io::Result<u64> {
        let dirs = [self.core.log.dir().to_owned(), self.core.snapshots.dir().to_owned()];
        blocking(move || {
            dirs.iter().map(|dir| disk::bytes_in(dir, crate::log::RESERVE_EXTENSION)).sum()
        })
        .await
    }

    /// Transfers leadership away if this member leads, stops, closes the files, and releases the
    /// directory, even if unfinished requests hold clones of this store.
    pub async fn shutdown(&self) {
        let core = &self.core;
        if let Err(error) = core.transfer(None).await {
            tracing::debug!(%error, "leadership was not transferred before shutdown");
        }
        core.stop.cancel();
        // The engine may wait for a write or a snapshot that waits for space.
        core.log.stop_waiting_for_space();
        core.replica.space.give_up();
        if let Err(error) = core.engine.shutdown().await {
            tracing::warn!(%error, "the consensus engine did not stop cleanly");
        }
        core.replica.hub.close();
        core.leadership.send_replace(Leadership::default());
        let log = Arc::clone(&core.log);
        if runtime::spawn_blocking(move || log.close()).await.is_err() {
            tracing::error!("the log was not closed cleanly");
        }
        core.lock.release();
    }

    #[cfg(test)]
    pub(crate) fn core_for_tests(&self) -> &Core {
        &self.core
    }

    /// Calls the leader, which may be this member. Retries until there is a response or the request
    /// times out.
    async fn call_leader(&self, call: PeerCall) -> Result<PeerResponse, WriteError> {
        let core = &self.core;
        if !core.in_cluster() {
            return Err(WriteError::NotInCluster);
        }
        let timeout = core.config.tuning.request_timeout;
        let mut retry = Retry::new(timeout, core.leadership.subscribe());
        loop {
            if core.is_stopped() {
                return Err(WriteError::Stopped);
            }
            // `PeerCall` is not `Clone`. Only these two calls are made here.
            let call = match &call {
                PeerCall::KeepAlive(id) => PeerCall::KeepAlive(*id),
                PeerCall::LeaseStatus(id) => PeerCall::LeaseStatus(*id),
                _ => return Err(WriteError::Stopped),
            };
            let response = if core.leader().is_me {
                core.handle(call).await.map_err(CallError::Refused)
            } else {
                core.call_leader(call, retry.remaining()).await
            };
            match response {
                Ok(response) => return Ok(response),
                Err(error) => tracing::debug!(%error, "the call to the leader failed"),
            }
            if !retry.pause().await {
                return Err(WriteError::NoLeader { waited_ms: retry.waited_ms() });
            }
        }
    }
}

/// A random lease id; a collision is practically impossible.
fn random_lease_id() -> i64 {
    i64::try_from(runtime::random_u64() >> 1).unwrap_or(1).max(1)
}
