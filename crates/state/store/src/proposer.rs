//! The queue of commands that wait to be proposed, with limits for their number and bytes, and the
//! batches that are formed from it.

// Waiting transactions share one log entry, so that they share its header, encoding and
// replication. Each keeps its own revision. Retries are recognized by session and sequence number,
// so the state machine needs no clock. The first response of a batch waits until the whole entry is
// applied.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::batch_queue::{BatchReceiver, BatchSender, batch_queue};
use crate::command::{CommandOutcome, Proposal, StateCommand};
use crate::error::WriteError;
use crate::raft::PeerError;
use crate::runtime;

/// Most commands per log entry.
const MAX_BATCH: usize = 512;
/// Most bytes per log entry, unless a single command is larger.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Most queued commands.
const MAX_QUEUED: usize = 16_384;
/// Most bytes of queued and in-flight commands.
const MAX_QUEUED_BYTES: usize = 128 << 20;

/// The result of one attempt to have a command applied: its outcome, or why the attempt failed.
pub(crate) type AttemptResult = Result<Arc<CommandOutcome>, PeerError>;

/// Whether a command may be sent to the leader if that is another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderForwarding {
    Allowed,
    /// Another member forwarded the command and will retry, or the command is valid only while this
    /// member leads.
    Refused,
}

/// A queued command.
pub(crate) struct PendingCommand {
    pub(crate) proposal: Proposal,
    /// Reserved until the command is no longer processed, even if its caller gave up.
    reservation: Arc<QueueReservation>,
    pub(crate) forwarding: LeaderForwarding,
    /// Where the caller waits for the result.
    pub(crate) reply: oneshot::Sender<AttemptResult>,
}

/// Queues commands for the log.
pub(crate) struct Proposer {
    queue: BatchSender<PendingCommand>,
    /// The client id of this store; see [`Proposal`].
    client: u64,
    next_seq: AtomicU64,
    /// Sequence numbers that callers still wait for.
    awaited: Mutex<BTreeSet<u64>>,
    /// Bytes of all queued and in-flight commands, including forwarded ones.
    bytes: Arc<AtomicUsize>,
}

/// Counts the bytes of a command against [`MAX_QUEUED_BYTES`] until it is dropped.
pub(crate) struct QueueReservation {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for QueueReservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The queue of a [`Proposer`], processed by `propose::run`.
pub(crate) struct ProposerQueue(pub(crate) BatchReceiver<PendingCommand>);

/// A sequence number whose caller waits for the outcome. It stops waiting when this is dropped.
pub(crate) struct AwaitedSeq<'p> {
    proposer: &'p Proposer,
    seq: u64,
}

impl AwaitedSeq<'_> {
    /// A proposal of the command with this number.
    pub(crate) fn proposal(&self, command: Arc<StateCommand>) -> Proposal {
        Proposal { client: self.proposer.client, seq: self.seq, floor: 0, command }
    }
}

impl Drop for AwaitedSeq<'_> {
    fn drop(&mut self) {
        let mut awaited = self.proposer.awaited.lock();
        awaited.remove(&self.seq);
    }
}

impl Proposer {
    pub(crate) fn new() -> (Proposer, ProposerQueue) {
        let (queue, receiver) = batch_queue(MAX_QUEUED);
        let client = runtime::random_u64();
        (
            Proposer {
                queue,
                client,
                next_seq: AtomicU64::new(1),
                awaited: Mutex::default(),
                bytes: Arc::default(),
            },
            ProposerQueue(receiver),
        )
    }

    /// Reserves the bytes of a command; fails if too many are queued.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Arc<QueueReservation>, WriteError> {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Arc::new(QueueReservation { total: Arc::clone(&self.bytes), bytes });
        let fits = before + bytes <= MAX_QUEUED_BYTES;
        fits.then_some(reservation).ok_or(WriteError::Overloaded { limit: MAX_QUEUED })
    }

    /// The next sequence number.
    pub(crate) fn next_seq(&self) -> AwaitedSeq<'_> {
        let mut awaited = self.awaited.lock();
        let seq = self.next_seq.fetch_add(1, Ordering::Relaxed);
        awaited.insert(seq);
        AwaitedSeq { proposer: self, seq }
    }

    /// The lowest sequence number that a caller still waits for.
    pub(crate) fn floor(&self) -> u64 {
        let awaited = self.awaited.lock();
        awaited.first().copied().unwrap_or_else(|| self.next_seq.load(Ordering::Relaxed))
    }

    /// Queues a command for one attempt.
    pub(crate) fn attempt(
        &self,
        proposal: Proposal,
        reservation: Arc<QueueReservation>,
        forwarding: LeaderForwarding,
    ) -> Result<oneshot::Receiver<AttemptResult>, WriteError> {
        let (reply, receiver) = oneshot::channel();
        match self.queue.try_send(PendingCommand { proposal, reservation, forwarding, reply }) {
            Ok(()) => Ok(receiver),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(WriteError::Overloaded { limit: MAX_QUEUED })
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Err(WriteError::Stopped),
        }
    }
}

/// Forms the next batch: `first` and the queued commands that fit into the same log entry.
pub(crate) fn gather_batch(
    first: PendingCommand,
    queue: &mut BatchReceiver<PendingCommand>,
    floor: u64,
) -> Vec<PendingCommand> {
    let mut bytes = first.reservation.bytes;
    let mut batch = vec![first];
    while batch.len() < MAX_BATCH && bytes < MAX_BATCH_BYTES {
        let Some(next) = queue.try_next() else { break };
        bytes += next.reservation.bytes;
        batch.push(next);
    }
    // A command that another member forwarded has the floor of that member.
    let is_own = |pending: &&mut PendingCommand| pending.forwarding == LeaderForwarding::Allowed;
    for pending in batch.iter_mut().filter(is_own) {
        pending.proposal.floor = floor.min(pending.proposal.seq);
    }
    batch
}

/// Splits a batch into its proposals, the senders for their results, and their reservations.
pub(crate) fn split_batch(
    batch: Vec<PendingCommand>,
) -> (Vec<Proposal>, Vec<oneshot::Sender<AttemptResult>>, Vec<Arc<QueueReservation>>) {
    let mut parts = (Vec::new(), Vec::new(), Vec::new());
    parts.extend(
        batch.into_iter().map(|pending| (pending.proposal, pending.reply, pending.reservation)),
    );
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::{Put, Txn};

    #[tokio::test]
    async fn abandoned_commands_count_against_the_limit_until_they_are_processed() {
        let (proposer, ProposerQueue(mut queue)) = Proposer::new();
        let command = StateCommand::Txn(Txn::new().then(Put::new("key", "value")));
        let proposal = Proposal { client: 1, seq: 1, floor: 0, command: Arc::new(command) };
        let reservation = proposer.reserve(MAX_QUEUED_BYTES).expect("the limit is not reached");
        let receiver = proposer
            .attempt(proposal, reservation, LeaderForwarding::Allowed)
            .expect("the command is queued");
        drop(receiver);
        let refused = |error| matches!(error, Some(WriteError::Overloaded { .. }));
        assert!(refused(proposer.reserve(1).err()), "queued bytes count");
        let batch = gather_batch(queue.try_next().expect("the command is queued"), &mut queue, 1);
        let (_, _, reservations) = split_batch(batch);
        assert!(refused(proposer.reserve(1).err()), "bytes in flight count");
        drop(reservations);
        assert!(proposer.reserve(1).is_ok());
    }
}
