//! This member's copy of the state, and the lock on it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::space::SpaceWaiters;
use crate::hub::Hub;
use crate::lessor::Lessor;
use crate::mvcc::ReplicatedState;
use crate::runtime::{self, watch};

/// Pause of the store's tasks while another thread holds the lock on the state.
pub(crate) const BUSY_PAUSE: Duration = Duration::from_millis(1);

/// This member's copy of the state, shared by the state machine and all readers.
pub(crate) struct Replica {
    pub(super) state: RwLock<ReplicatedState>,
    /// Delivers changes to watchers.
    pub(crate) hub: Arc<Hub>,
    /// Times when leases expire.
    pub(crate) lessor: Lessor,
    /// Snapshots that wait for disk space.
    pub(crate) space: SpaceWaiters,
    /// Entries before this index have been applied.
    applied: watch::Sender<u64>,
}

/// How far a call of [`Replica::remove_compacted`] got.
pub(crate) enum CompactionProgress {
    /// There may be more to remove.
    Unfinished,
    Finished,
    /// Nothing was removed, since another task holds the lock on the state.
    StateLocked,
}

impl Replica {
    pub(super) fn new(state: ReplicatedState, next: u64) -> Replica {
        Replica {
            hub: Arc::new(Hub::new(state.revision())),
            lessor: Lessor::new(state.leases()),
            space: SpaceWaiters::default(),
            state: RwLock::new(state),
            applied: watch::Sender::new(next),
        }
    }

    /// Locks the state for reading.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, ReplicatedState> {
        self.state.read()
    }

    /// Like [`Replica::state`], for the tasks of the store. While a large entry is applied, they
    /// must not block the thread that they share with the engine.
    pub(crate) async fn state_when_free(&self) -> RwLockReadGuard<'_, ReplicatedState> {
        loop {
            if let Some(state) = self.state.try_read() {
                return state;
            }
            runtime::sleep(BUSY_PAUSE).await;
        }
    }

    /// Locks the state for writing, unless another thread holds the lock.
    pub(super) fn try_state_mut(&self) -> Option<RwLockWriteGuard<'_, ReplicatedState>> {
        self.state.try_write()
    }

    pub(super) fn state_mut(&self) -> RwLockWriteGuard<'_, ReplicatedState> {
        self.state.write()
    }

    /// Removes some compacted versions. Does not wait for the lock on the state, since the caller
    /// shares its thread with the engine.
    pub(crate) fn remove_compacted(&self, limit: usize) -> CompactionProgress {
        let Some(mut state) = self.try_state_mut() else { return CompactionProgress::StateLocked };
        let removed = state.remove_compacted(limit);
        drop(state);
        if removed.more { CompactionProgress::Unfinished } else { CompactionProgress::Finished }
    }

    /// The applied index plus one: the index of the next entry to apply.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Publishes that the entries up to this index are applied.
    pub(super) fn set_applied(&self, index: u64) {
        self.applied.send_replace(index + 1);
    }
}
