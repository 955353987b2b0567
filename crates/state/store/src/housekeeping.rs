//! Background tasks of a store: leadership tracking, lease expiry, automatic compaction, and
//! snapshots.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use crate::command::StateCommand;
use crate::config::StoreTuning;
use crate::core::Core;
use crate::log::LogHealth;
use crate::member::Leadership;
use crate::protocol::OLDEST_PROTOCOL;
use crate::raft::{BUSY_PAUSE, CompactionProgress};
use crate::runtime::{self, Instant};

/// Interval at which expired leases are revoked.
const TICK: Duration = Duration::from_millis(200);
/// Ticks between checks for compaction and snapshots.
const SLOW_TICKS: u64 = 5;
/// Ticks between samples of the current revision.
const SAMPLE_TICKS: u64 = 25;
/// The least ticks for which an applied entry stays in the log's cache, unless that is full. A
/// follower that is further behind gets its entries from the disk.
const CACHE_TICKS: u64 = 75;
/// After this many election timeouts without contact there is no leader for clients: a leader that
/// hears from no quorum stops reporting itself, and a follower stops reporting a silent leader.
const LOST_CONTACT: u32 = 3;
/// Most leases that are revoked per tick.
const MAX_REVOCATIONS: usize = 256;
/// Revisions and versions removed per step after a compaction; the state is locked meanwhile.
const REMOVE_STEP: usize = 64;

/// Tracks and publishes the leader until the store stops.
pub(crate) async fn follow_leadership(core: Arc<Core>) {
    let mut metrics = core.engine.server_metrics();
    let mut ticks = runtime::interval(TICK);
    // The term in which this member leads, and since when.
    let mut leading_since: Option<(u64, Instant)> = None;
    loop {
        let claimed = {
            let metrics = metrics.borrow_and_update();
            let leader = metrics.current_leader;
            let is_me = metrics.state == ServerState::Leader && leader == Some(core.me());
            Leadership { leader, is_me, term: metrics.vote.leader_id.term }
        };
        leading_since = leading_since.filter(|(term, _)| claimed.is_me && *term == claimed.term);
        let has_lost_contact = if claimed.is_me {
            let (_, since) = leading_since.get_or_insert_with(|| (claimed.term, Instant::now()));
            has_lost_quorum(&core, *since)
        } else {
            claimed.leader.is_some() && has_lost_leader(&core).await
        };
        let now = match has_lost_contact {
            true => Leadership { leader: None, is_me: false, ..claimed },
            false => claimed,
        };
        let before = core.leader();
        if now.begins_after(&before) {
            // A new leader does not know the latest keepalives, so every lease gets its full TTL.
            core.replica.lessor.renew_all();
        }
        if now != before {
            crate::metrics::LEADER_CHANGES.add(now.leader.is_some().into());
            let members = core.members();
            let name = |id| members.iter().find(|m| m.id == id).map(|m| m.name.as_str());
            let leader = now.leader.and_then(name).unwrap_or("none");
            tracing::info!(leader, me = now.is_me, term = now.term, "leadership");
            core.leadership.send_replace(now);
        }
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            // A partition causes no event, so check regularly.
            _ = ticks.tick() => {}
            changed = metrics.changed() => if changed.is_err() {
                // The engine stopped, so this member knows no leader.
                core.leadership.send_replace(Leadership::default());
                return;
            },
        }
    }
}

/// True if this follower has not heard from its leader for too long. Commands that it forwards
/// might be applied long after the client has given up.
async fn has_lost_leader(core: &Core) -> bool {
    let limit = core.config.tuning.election_max * LOST_CONTACT;
    let last_contact = core.engine.with_raft_state(|state| state.vote_last_modified()).await;
    last_contact.ok().flatten().is_some_and(|last_contact| last_contact.elapsed() > limit)
}

/// True if this leader has had no response from a quorum for too long: another member may lead
/// already.
fn has_lost_quorum(core: &Core, leading_since: Instant) -> bool {
    let metrics = core.engine.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.membership_config.voter_ids().count() <= 1 {
        return false;
    }
    let acked = metrics.last_quorum_acked.as_ref().map(|acked| **acked);
    is_too_old(acked, leading_since, core.config.tuning.election_max * LOST_CONTACT)
}

/// True if the last response of a quorum is older than `limit`. Without any response, the time
/// since this member became the leader counts.
fn is_too_old(acked: Option<Instant>, leading_since: Instant, limit: Duration) -> bool {
    acked.unwrap_or(leading_since).elapsed() > limit
}

/// Runs the periodic tasks until the store stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut ticks = runtime::interval(TICK);
    let mut history = RevisionSamples::default();
    let mut snapshots = SnapshotSchedule::new(&core);
    let mut applied_earlier = 0;
    for tick in 0_u64.. {
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let is_leader = core.leader().is_me;
        if is_leader {
            revoke_expired(&core);
        }
        if tick % SAMPLE_TICKS == 0 {
            history.sample(&core).await;
        }
        if tick % CACHE_TICKS == 0 {
            core.log.evict_before(applied_earlier);
            applied_earlier = *core.replica.applied().borrow();
        }
        if tick % SLOW_TICKS == 0 {
            snapshots.take_if_due(&core).await;
            if is_leader {
                history.compact_if_due(&core).await;
                core.finish_change().await;
                transfer_if_full(&core).await;
            }
        }
    }
}

/// Raises the protocol version of an older release's state in the log, so that the older release
/// can't open the store again. Returns once that is done, by whichever member leads.
pub(crate) async fn raise_old_protocol(core: Arc<Core>) {
    loop {
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            () = runtime::sleep(TICK) => {}
        }
        let stored = core.replica.state_when_free().await.protocol();
        if stored >= OLDEST_PROTOCOL {
            return;
        }
        if core.leader().is_me
            && core.propose_as_leader(StateCommand::Upgrade(OLDEST_PROTOCOL)).await.is_ok()
        {
            tracing::info!(from = stored, to = OLDEST_PROTOCOL, "raised the protocol version");
        }
    }
}

/// Removes compacted versions in small steps, so that no write waits for it, until the store stops.
pub(crate) async fn remove_compacted(core: Arc<Core>) {
    let mut ticks = runtime::interval(TICK);
    loop {
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        loop {
            match core.replica.remove_compacted(REMOVE_STEP) {
                CompactionProgress::Unfinished => tokio::task::yield_now().await,
                CompactionProgress::Finished => break,
                CompactionProgress::StateLocked => runtime::sleep(BUSY_PAUSE).await,
            }
        }
    }
}

/// Proposes the revocation of expired leases.
fn revoke_expired(core: &Arc<Core>) {
    for id in core.replica.lessor.take_expired(MAX_REVOCATIONS) {
        let core = Arc::clone(core);
        runtime::spawn(async move {
            if let Err(refusal) = core.propose_as_leader(StateCommand::LeaseRevoke(id)).await {
                tracing::debug!(id, %refusal, "cannot revoke an expired lease yet");
                core.replica.lessor.requeue(id);
            }
        });
    }
}

/// Transfers leadership away while this member's disk is full.
async fn transfer_if_full(core: &Core) {
    if *core.health.borrow() == LogHealth::Full
        && let Err(error) = core.transfer(None).await
    {
        tracing::debug!(%error, "the disk is full, but no other member can lead");
    }
}

/// Samples of the revision over time, for compaction by age.
#[derive(Default)]
struct RevisionSamples {
    samples: VecDeque<(Instant, u64)>,
}

impl RevisionSamples {
    async fn sample(&mut self, core: &Core) {
        let max_age = core.config.tuning.history_age;
        let revision = core.replica.state_when_free().await.revision();
        let now = Instant::now();
        self.samples.push_back((now, revision));
        // Keep one sample that is older than the limit: history is compacted up to its revision.
        while self
            .samples
            .get(1)
            .is_some_and(|(at, _)| now.saturating_duration_since(*at) > max_age)
        {
            self.samples.pop_front();
        }
    }

    /// Compacts history beyond the limits for age, number of revisions and bytes.
    async fn compact_if_due(&self, core: &Core) {
        let tuning = &core.config.tuning;
        // `by_bytes`, `by_age` and `by_count` are the revisions to compact to by each of the
        // limits.
        let (revision, compact_revision, by_bytes) = {
            let state = core.replica.state_when_free().await;
            let by_bytes = state.history_within(tuning.history_bytes);
            (state.revision(), state.compact_revision(), by_bytes)
        };
        let min_kept = tuning.min_history_revisions;
        let by_age = self
            .samples
            .iter()
            .take_while(|(at, _)| at.elapsed() >= tuning.history_age)
            .last()
            .map_or(0, |(_, revision)| *revision);
        let by_count = revision.saturating_sub(tuning.max_history_revisions);
        // At least `min_kept` revisions stay, unless they have too many bytes.
        let target = by_age.max(by_count).min(revision.saturating_sub(min_kept)).max(by_bytes);
        // Unless the size demands it, wait until there are some revisions to remove.
        if target <= compact_revision + min_kept / 10 && by_bytes <= compact_revision {
            return;
        }
        if let Err(error) = core.propose(StateCommand::Compact(target)).await {
            tracing::debug!(target, %error, "automatic compaction failed");
        }
    }
}

/// The greatest factor by which a large state extends the configured interval between snapshots.
/// With the defaults a start replays at most 512 MiB of log.
const MAX_FACTOR: u64 = 8;

/// Whether a snapshot of a state of `state_bytes` is due, given the bytes and entries logged since
/// the last one. A snapshot writes the whole state, so a large state waits until the log is about
/// as large. Then snapshots cost no more than the log did, and a start reads at most twice the
/// state.
fn is_due(tuning: &StoreTuning, state_bytes: u64, (bytes, entries): (u64, u64)) -> bool {
    let factor = (state_bytes / tuning.snapshot_bytes.max(1)).clamp(1, MAX_FACTOR);
    bytes >= tuning.snapshot_bytes.saturating_mul(factor)
        || entries >= tuning.snapshot_entries.saturating_mul(factor)
}

/// Decides when a snapshot is due, from the growth of the log since the last one.
struct SnapshotSchedule {
    /// Bytes that had been appended to the log at the last snapshot.
    appended: u64,
    /// The applied index at the last snapshot.
    applied: u64,
}

impl SnapshotSchedule {
    fn new(core: &Core) -> SnapshotSchedule {
        let metrics = core.engine.metrics();
        let snapshot = metrics.borrow_watched().snapshot.as_ref().map_or(0, |id| id.index());
        SnapshotSchedule { appended: 0, applied: snapshot }
    }

    async fn take_if_due(&mut self, core: &Core) {
        let appended = core.log.size().appended;
        let applied = *core.replica.applied().borrow();
        let growth = (appended.saturating_sub(self.appended), applied.saturating_sub(self.applied));
        let state_bytes = {
            let state = core.replica.state_when_free().await;
            state.live_bytes() + state.history_bytes()
        };
        if !is_due(&core.config.tuning, state_bytes, growth) {
            return;
        }
        (self.appended, self.applied) = (appended, applied);
        if core.engine.trigger().snapshot().await.is_err() {
            tracing::debug!("the engine has stopped; no snapshot is written");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_thresholds_grow_with_the_state() {
        let tuning =
            StoreTuning { snapshot_bytes: 100, snapshot_entries: 10, ..StoreTuning::default() };
        for (state_bytes, bytes, entries) in
            [(0, 100, 10), (199, 100, 10), (350, 300, 30), (800, 800, 80), (1 << 40, 800, 80)]
        {
            let due = |growth| is_due(&tuning, state_bytes, growth);
            assert!(!due((bytes - 1, entries - 1)), "{state_bytes}");
            assert!(due((bytes, 0)) && due((0, entries)), "{state_bytes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_without_quorum_responses_loses_contact_after_a_timeout() {
        let limit = Duration::from_secs(1);
        let began = Instant::now();
        assert!(!is_too_old(None, began, limit), "the timeout has not passed");
        tokio::time::advance(limit * 2).await;
        assert!(is_too_old(None, began, limit));
        assert!(!is_too_old(Some(Instant::now()), began, limit));
        assert!(is_too_old(Some(began), Instant::now(), limit), "the last response is too old");
    }
}
