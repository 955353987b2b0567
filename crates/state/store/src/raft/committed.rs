//! Applies one committed entry. The engine shares one thread with all tasks of the store, because
//! waking a second one costs more than most entries. What may take long would delay heartbeats
//! there, so it runs on another thread.

use std::io;
use std::sync::Arc;

use openraft::storage::ApplyResponder;
use parking_lot::RwLockWriteGuard;

use super::replica::Replica;
use super::types::{EntryOutcomes, Types};
use crate::command::{Proposal, StateCommand};
use crate::mvcc::{Effects, ReplicatedState};
use crate::runtime::blocking;

/// Entries that cost as much as this many keys are applied within some milliseconds.
const QUICK_KEYS: usize = 8192;
/// Notifying this many watchers costs about as much as applying one key.
const WATCHERS_PER_KEY: usize = 16;
/// So does decoding and copying this many bytes.
const BYTES_PER_KEY: usize = 1024;

/// The cost of the entries that were applied since the other tasks of the thread last ran, in keys.
/// The engine passes all committed entries at once, which may be hundreds.
#[derive(Default)]
pub(super) struct ApplyBudget {
    spent: usize,
}

/// A committed entry, with all that is needed to apply it.
pub(super) struct CommittedEntry {
    pub(super) replica: Arc<Replica>,
    pub(super) index: u64,
    /// Empty unless the entry has commands.
    pub(super) proposals: Arc<[Proposal]>,
    /// Where the leader waits for the outcomes.
    pub(super) responder: Option<ApplyResponder<Types>>,
    /// The newest protocol version that this member understands.
    pub(super) protocol: u32,
}

impl CommittedEntry {
    /// Applies the commands, responds, and publishes the changes.
    pub(super) async fn apply(self, budget: &mut ApplyBudget) -> io::Result<()> {
        if budget.spent >= QUICK_KEYS {
            budget.spent = 0;
            tokio::task::yield_now().await;
        }
        let replica = Arc::clone(&self.replica);
        if let Some((state, cost)) = self.lock_if_quick(&replica) {
            budget.spent += cost;
            return self.apply_to(state);
        }
        blocking(move || self.apply_to(replica.state_mut())).await
    }

    /// Locks the state and returns the cost of the entry, unless that is too high or the entry
    /// would have to wait for another thread.
    fn lock_if_quick<'r>(
        &self,
        replica: &'r Replica,
    ) -> Option<(RwLockWriteGuard<'r, ReplicatedState>, usize)> {
        let per_key = 1 + replica.hub.try_watcher_count()? / WATCHERS_PER_KEY;
        let commands = || self.proposals.iter().map(|proposal| &*proposal.command);
        let bytes: usize = commands().map(StateCommand::approx_size).sum();
        let state = replica.try_state_mut()?;
        let keys = state.keys_visited(commands(), QUICK_KEYS / per_key)?;
        Some((state, 1 + keys * per_key + bytes / BYTES_PER_KEY))
    }

    fn apply_to(self, mut state: RwLockWriteGuard<'_, ReplicatedState>) -> io::Result<()> {
        let Self { replica, index, proposals, responder, protocol } = self;
        let mut effects = Effects::default();
        let outcomes = proposals.iter().map(|one| state.apply(one, &mut effects)).collect();
        if state.protocol() > protocol {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!(
                    "the managers use protocol version {} from now on, and this one understands up to {protocol}: start it with \
                     the version of Pontoon that the others have",
                    state.protocol(),
                ),
            ));
        }
        drop(state);
        // Do this before the response: a client may keep a new lease alive at once.
        replica.lessor.apply(&effects.leases);
        replica.set_applied(index);
        if let Some(responder) = responder {
            responder.send(EntryOutcomes(outcomes));
        }
        replica.hub.publish(&effects.changes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::txn::{Put, Txn};

    /// An entry that writes this number of keys.
    fn entry(replica: &Arc<Replica>, index: u64, keys: usize) -> CommittedEntry {
        let put = |txn: Txn, number| txn.then(Put::new(format!("{index}/{number}"), ""));
        let command = Arc::new(StateCommand::Txn((0..keys).fold(Txn::new(), put)));
        let proposals = Arc::from([Proposal { client: 1, seq: index, floor: 0, command }]);
        let replica = Arc::clone(replica);
        CommittedEntry { replica, index, proposals, responder: None, protocol: crate::PROTOCOL }
    }

    #[tokio::test]
    async fn an_entry_that_is_large_or_has_to_wait_leaves_the_thread_free() {
        let replica = Arc::new(Replica::new(ReplicatedState::default(), 0));
        let mut budget = ApplyBudget::default();
        let large = entry(&replica, 1, QUICK_KEYS + 1);
        assert!(large.lock_if_quick(&replica).is_none());
        large.apply(&mut budget).await.unwrap();
        let mut waiting = entry(&replica, 2, 1).apply(&mut budget).boxed();
        {
            let _reader = replica.state();
            assert!((&mut waiting).now_or_never().is_none());
        }
        waiting.await.unwrap();
        assert_eq!(replica.state().live_keys(), QUICK_KEYS as u64 + 2);
        assert_eq!(*replica.applied().borrow(), 3);
    }

    #[tokio::test]
    async fn other_tasks_run_between_many_quick_entries() {
        let replica = Arc::new(Replica::new(ReplicatedState::default(), 0));
        let mut budget = ApplyBudget::default();
        let mut is_applied_at_once = |index| {
            let entry = entry(&replica, index, QUICK_KEYS / 2);
            entry.apply(&mut budget).now_or_never().is_some()
        };
        assert_eq!([1, 2, 3, 3].map(&mut is_applied_at_once), [true, true, false, true]);
    }
}
