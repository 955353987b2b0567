//! The raft state machine: applies committed entries, and builds and installs snapshots.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};

use super::committed::{ApplyBudget, CommittedEntry};
use super::replica::Replica;
use super::space::{SpaceWaiter, snapshot_bytes};
use super::types::{LogId, RaftMembership, SnapshotMeta, Types, position};
use crate::disk::StoreFile;
use crate::error::OpenError;
use crate::log::{Position, is_full};
use crate::member::MemberId;
use crate::mvcc::{Dump, ReplicatedState, VersionPin};
use crate::protocol::PROTOCOL;
use crate::runtime::{self, blocking};
use crate::snapshot::{self, SnapshotFiles, SnapshotName, UnfinishedSnapshot};

/// Retry interval for snapshots while the disk is full.
const SPACE_RETRY: Duration = Duration::from_secs(1);

/// The consensus engine with our state machine.
pub(crate) type RaftEngine = openraft::Raft<Types, StateMachine>;
pub(crate) type RaftSnapshot = SnapshotOf<Types, SnapshotData>;

/// The content of a snapshot that is passed to or from the engine.
pub(crate) struct SnapshotData {
    pub(crate) file: Arc<StoreFile>,
    /// Set for a received snapshot, which is to be installed: its file, and the state in it.
    pub(crate) received: Option<(UnfinishedSnapshot, Box<ReplicatedState>)>,
}

/// The state machine, owned by the engine.
pub(crate) struct StateMachine {
    replica: Arc<Replica>,
    snapshots: Arc<SnapshotFiles>,
    last_applied: Option<LogId>,
    membership: RaftMembership,
    /// The newest protocol version that this member understands.
    pub(crate) protocol: u32,
    budget: ApplyBudget,
}

impl StateMachine {
    /// Restores the newest valid snapshot and renames damaged ones. `log_start` is the first entry
    /// of the log; a snapshot that ends before it cannot be used.
    pub(crate) fn restore(
        snapshots: Arc<SnapshotFiles>,
        log_start: u64,
    ) -> Result<StateMachine, OpenError> {
        let mut damaged = Vec::new();
        for name in snapshots.list() {
            match load(&snapshots.path(name)) {
                Ok(_) if name.index + 1 < log_start => break,
                Ok((meta, state)) => {
                    snapshots.quarantine(damaged.iter().map(|(name, _)| *name));
                    return Ok(StateMachine::new(snapshots, meta, state));
                }
                // The snapshot is not damaged; another version wrote it.
                Err(error @ OpenError::Foreign { .. }) => return Err(error),
                // A lack of space or file descriptors does not mean that the snapshot is damaged.
                Err(OpenError::Io { source, action, path }) if is_full(&source) => {
                    return Err(OpenError::Io { source, action, path });
                }
                Err(error) => {
                    tracing::error!(%error, "a snapshot cannot be restored");
                    damaged.push((name, error));
                }
            }
        }
        if log_start == 0 {
            // The log is complete from the first entry, so no snapshot is needed.
            snapshots.quarantine(damaged.iter().map(|(name, _)| *name));
            return Ok(StateMachine::new(
                snapshots,
                SnapshotMeta::default(),
                ReplicatedState::default(),
            ));
        }
        let reason = "the snapshot that it continues is missing";
        let dir = snapshots.dir().to_owned();
        let gap = OpenError::Gap { dir, log_start, reason };
        Err(damaged.into_iter().next().map_or(gap, |(_, error)| error))
    }

    fn new(
        snapshots: Arc<SnapshotFiles>,
        meta: SnapshotMeta,
        state: ReplicatedState,
    ) -> StateMachine {
        let next = meta.last_log_id.as_ref().map_or(0, |id| id.index() + 1);
        StateMachine {
            replica: Arc::new(Replica::new(state, next)),
            snapshots,
            last_applied: meta.last_log_id,
            membership: meta.last_membership,
            protocol: PROTOCOL,
            budget: ApplyBudget::default(),
        }
    }

    /// The state that this machine applies entries to.
    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Takes the state and the position of the last applied entry, for use without a cluster. All
    /// members become former members.
    pub(crate) fn into_parts(self) -> (Option<Position>, ReplicatedState) {
        let position = self.last_applied.as_ref().map(position);
        let mut state = std::mem::take(&mut *self.replica.state_mut());
        state.add_former_members(self.membership.nodes().map(|(id, _)| *id));
        (position, state)
    }

    /// Applies a membership change. The ids of removed members are never reused, since a member
    /// with a new disk would not know what it voted and acknowledged before.
    async fn change_members(&mut self, membership: RaftMembership) -> io::Result<()> {
        let remaining: BTreeSet<MemberId> = membership.nodes().map(|(id, _)| *id).collect();
        let removed =
            self.membership.nodes().map(|(id, _)| *id).filter(|id| !remaining.contains(id));
        let (removed, replica) = (removed.collect::<Vec<_>>(), Arc::clone(&self.replica));
        self.membership = membership;
        if removed.is_empty() {
            return Ok(());
        }
        // A reader may hold the lock for long.
        blocking(move || {
            replica.state_mut().add_former_members(removed);
            Ok(())
        })
        .await
    }

    /// The raft metadata of a snapshot of the current state.
    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() }
    }
}

/// Reads a snapshot and its raft metadata.
pub(crate) fn load(path: &std::path::Path) -> Result<(SnapshotMeta, ReplicatedState), OpenError> {
    let (meta, state) = snapshot::read(path)?;
    Ok((decode_meta(path, &meta)?, state))
}

fn decode_meta(path: &std::path::Path, meta: &[u8]) -> Result<SnapshotMeta, OpenError> {
    postcard::from_bytes(meta).map_err(|_| OpenError::Damaged {
        path: path.to_owned(),
        offset: 8,
        reason: "its raft metadata cannot be decoded",
    })
}

/// Reads the state in a backup and the position of its last entry, for use without a cluster. All
/// members become former members.
pub(crate) fn load_backup(
    path: &std::path::Path,
) -> Result<(Option<Position>, ReplicatedState), OpenError> {
    let (meta, mut state) = snapshot::read_backup(path)?;
    let meta = decode_meta(path, &meta)?;
    state.add_former_members(meta.last_membership.nodes().map(|(id, _)| *id));
    Ok((meta.last_log_id.as_ref().map(position), state))
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, RaftMembership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let id = entry.log_id();
            let proposals = match entry.payload {
                EntryPayload::Blank => Arc::default(),
                EntryPayload::Normal(entry) => entry.proposals().map_err(|error| {
                    let message = format!("an entry cannot be decoded: {error}");
                    io::Error::new(io::ErrorKind::InvalidData, message)
                })?,
                EntryPayload::Membership(membership) => {
                    self.change_members(RaftMembership::new(Some(id), membership)).await?;
                    Arc::default()
                }
            };
            let (replica, protocol) = (Arc::clone(&self.replica), self.protocol);
            let entry =
                CommittedEntry { replica, index: id.index(), proposals, responder, protocol };
            entry.apply(&mut self.budget).await?;
            self.last_applied = Some(id);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let (replica, snapshots) = (Arc::clone(&self.replica), Arc::clone(&self.snapshots));
        let meta = self.meta();
        let state = self.replica.state_when_free().await;
        SnapshotBuilder { replica, _pin: state.pin(), dump: Some(state.dump()), meta, snapshots }
    }

    /// Replaces the state with a received snapshot, once that is durable and has its final name.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let Some((unfinished, state)) = snapshot.received else {
            // At start the engine installs the snapshot that `restore` has loaded already.
            return Ok(());
        };
        let Some(name) = name_of(meta) else {
            return Err(io::Error::other("an empty snapshot was received"));
        };
        let snapshots = Arc::clone(&self.snapshots);
        retry_while_full(&self.replica, &self.snapshots, move || {
            snapshots.publish(&unfinished, name)
        })
        .await?;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        let replica = Arc::clone(&self.replica);
        // Freeing the old state is slow.
        blocking(move || {
            replica.lessor.reset(state.leases());
            // If the old state is being dumped, the dump notices this and is abandoned.
            let _old = std::mem::replace(&mut *replica.state_mut(), *state);
            replica.hub.catch_up(|| replica.state());
            replica.set_applied(name.index);
            Ok(())
        })
        .await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let snapshots = Arc::clone(&self.snapshots);
        retry_while_full(&self.replica, &self.snapshots, move || open_newest(&snapshots)).await
    }
}

/// Opens the newest snapshot for sending, with its checked metadata.
fn open_newest(snapshots: &SnapshotFiles) -> io::Result<Option<RaftSnapshot>> {
    let Some(name) = snapshots.list().first().copied() else { return Ok(None) };
    match snapshot::open(&snapshots.path(name)) {
        Ok(opened) => {
            let meta = postcard::from_bytes(&opened.meta).map_err(io::Error::other)?;
            let file = Arc::new(opened.file);
            Ok(Some(RaftSnapshot { meta, snapshot: SnapshotData { file, received: None } }))
        }
        Err(OpenError::Io { source, .. }) if is_full(&source) => Err(source),
        Err(error) => {
            tracing::error!(%error, "the newest snapshot cannot be used; writing a new one");
            Ok(None)
        }
    }
}

/// The name of a snapshot with this metadata; `None` if it contains no entry.
fn name_of(meta: &SnapshotMeta) -> Option<SnapshotName> {
    let id = meta.last_log_id.as_ref()?;
    let position = position(id);
    Some(SnapshotName { index: position.index, term: position.term })
}

/// Writes one snapshot in the background.
pub(crate) struct SnapshotBuilder {
    replica: Arc<Replica>,
    /// Keeps the versions that the dump has not read yet.
    _pin: VersionPin,
    /// `None` while the snapshot is being written.
    dump: Option<Dump>,
    meta: SnapshotMeta,
    snapshots: Arc<SnapshotFiles>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Durable when it returns. Waits while the disk is full, since the engine stops at any error.
    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let Some(name) = name_of(&self.meta) else {
            return Err(io::Error::other(
                "no entry was applied yet, so there is nothing to take a snapshot of",
            ));
        };
        let replica = Arc::clone(&self.replica);
        let space_waiter = replica.space.register();
        let result = loop {
            match self.write(name).await {
                Err(error) if replica.space.waits_after(&error) => {
                    wait_for_space(&replica, &self.snapshots, (&space_waiter, &error)).await;
                }
                result => break result,
            }
        };
        drop(space_waiter);
        match result {
            Ok(file) => {
                let snapshot = SnapshotData { file: Arc::new(file), received: None };
                Ok(RaftSnapshot { meta: self.meta.clone(), snapshot })
            }
            Err(error) => self.received_meanwhile().await.ok_or(error),
        }
    }
}

impl SnapshotBuilder {
    async fn write(&mut self, name: SnapshotName) -> io::Result<StoreFile> {
        let Some(mut dump) = self.dump.take() else {
            return Err(io::Error::other("the previous snapshot was abandoned"));
        };
        let replica = Arc::clone(&self.replica);
        let snapshots = Arc::clone(&self.snapshots);
        let meta = postcard::to_vec(&self.meta).map_err(io::Error::other)?;
        let work = move || {
            let unfinished = snapshots.begin();
            let result = snapshot::write(unfinished.path(), meta, &mut dump, &replica.state)
                .and_then(|bytes| snapshots.publish(&unfinished, name).map(|()| bytes))
                .and_then(|bytes| StoreFile::open(&snapshots.path(name)).map(|file| (file, bytes)));
            Ok((dump, result))
        };
        let (dump, result) = blocking(work).await?;
        self.dump = Some(dump);
        let (file, bytes) = result?;
        tracing::info!(index = name.index, bytes, "wrote a snapshot");
        Ok(file)
    }

    /// The received snapshot, if one has replaced the state while this snapshot was being written.
    async fn received_meanwhile(&self) -> Option<RaftSnapshot> {
        let dump = self.dump.as_ref()?;
        if dump.belongs_to(&*self.replica.state_when_free().await) {
            return None;
        }
        let snapshots = Arc::clone(&self.snapshots);
        let replica = &self.replica;
        retry_while_full(replica, &self.snapshots, move || open_newest(&snapshots)).await.ok()?
    }
}

/// Like [`blocking`], but retries while the disk is full or too many files are open: at any error
/// the engine would stop.
async fn retry_while_full<T: Send + 'static>(
    replica: &Replica,
    snapshots: &SnapshotFiles,
    work: impl Fn() -> io::Result<T> + Send + Sync + 'static,
) -> io::Result<T> {
    let (work, waiter) = (Arc::new(work), replica.space.register());
    loop {
        let attempt = Arc::clone(&work);
        match blocking(move || attempt()).await {
            Err(error) if replica.space.waits_after(&error) => {
                wait_for_space(replica, snapshots, (&waiter, &error)).await;
            }
            result => return result,
        }
    }
}

/// Reports that a snapshot lacks space, and pauses until the next attempt.
async fn wait_for_space(
    replica: &Replica,
    snapshots: &SnapshotFiles,
    (waiter, error): (&SpaceWaiter<'_>, &io::Error),
) {
    let needed = snapshot_bytes(&*replica.state_when_free().await);
    waiter.report_shortage(snapshots.dir(), needed, error);
    runtime::sleep(SPACE_RETRY).await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use parking_lot::RwLock;

    use super::super::types::log_id;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn publishing_a_snapshot_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let files = Arc::new(SnapshotFiles::open(dir.path().to_owned()).unwrap());
        let mut machine = StateMachine::restore(Arc::clone(&files), 0).unwrap();
        let last = Position { term: 1, index: 7 };
        let meta = SnapshotMeta { last_log_id: Some(log_id(last)), ..SnapshotMeta::default() };
        let (unfinished, state) = (files.begin(), RwLock::new(ReplicatedState::default()));
        let mut dump = state.read().dump();
        let encoded = postcard::to_vec(&meta).unwrap();
        snapshot::write(unfinished.path(), encoded, &mut dump, &state).unwrap();
        let file = Arc::new(StoreFile::open(unfinished.path()).unwrap());
        let received = Some((unfinished, Box::new(ReplicatedState::default())));
        files.failing.store(3, Ordering::SeqCst);
        let installed = machine.install_snapshot(&meta, SnapshotData { file, received }).await;
        installed.expect("installing succeeds after retries");
        assert_eq!(machine.applied_state().await.unwrap().0, Some(log_id(last)));
        let current = machine.get_current_snapshot().await.unwrap().expect("a snapshot");
        assert_eq!(current.meta, meta);
        assert_eq!(files.failing.load(Ordering::SeqCst), 0);
    }
}
