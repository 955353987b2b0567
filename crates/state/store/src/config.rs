//! Configuration of a store.

use std::path::PathBuf;
use std::time::Duration;

use crate::member::MemberId;
use crate::protocol::PROTOCOL;

/// Directory, identity and tuning of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The data directory with the log, raft's hard state (the file `vote`) and snapshots. Created
    /// if missing; used by one process at a time.
    pub dir: PathBuf,
    /// This member's id.
    pub member: MemberId,
    /// The newest protocol version to use, at most [`PROTOCOL`]. With
    /// [`crate::OLDEST_PROTOCOL`], the cluster stays compatible with the previous release.
    pub protocol: u32,
    /// Timeouts and limits.
    pub tuning: StoreTuning,
}

impl StoreConfig {
    /// A store in `dir` with default tuning.
    pub fn new(dir: impl Into<PathBuf>, member: MemberId) -> StoreConfig {
        StoreConfig { dir: dir.into(), member, protocol: PROTOCOL, tuning: StoreTuning::default() }
    }
}

/// The shortest leader lease that a member may have. Lease reads rely on no more, so they are safe
/// while members differ in [`StoreTuning::slowed`].
pub(crate) const SHORTEST_LEASE: Duration = Duration::from_millis(500);

/// Timeouts and limits of a store; the same on every member of a cluster.
#[derive(Clone, Debug)]
pub struct StoreTuning {
    /// The heartbeat interval. A member gets the next heartbeat only after its response, so this
    /// should be more than a round trip.
    pub heartbeat: Duration,
    /// The election timeout: a member starts an election when it has heard no leader for
    /// `election_max` plus a random time from `election_min` to `election_max`. With the defaults
    /// that is 750 to 1,000 ms, and on average 830 ms until the first of two members does.
    pub election_min: Duration,
    /// See `election_min`. Also the leader lease: how long members refuse to vote for another
    /// candidate after they heard from a leader.
    pub election_max: Duration,
    /// Timeout of writes and linearizable reads that wait for a leader and a quorum.
    pub request_timeout: Duration,
    /// Log entries between snapshots. For a state larger than `snapshot_bytes` the limit grows in
    /// proportion, up to eight times.
    pub snapshot_entries: u64,
    /// Log bytes between snapshots. The limit grows with the size of the state, up to eight times.
    pub snapshot_bytes: u64,
    /// Log entries kept after a snapshot, so that a slow follower can catch up without one.
    pub keep_entries: u64,
    /// A log segment is closed at this size.
    pub segment_bytes: u64,
    /// Number of purged log segments kept for recycling; they use disk space.
    pub recycled_segments: usize,
    /// Number of log segments whose space is allocated in advance, for when the disk is full.
    pub reserve_segments: usize,
    /// The largest encoded transaction that is accepted.
    pub max_txn_bytes: usize,
    /// Automatic compaction keeps at least this many revisions of history.
    pub min_history_revisions: u64,
    /// Automatic compaction drops history beyond this many revisions, however young they are.
    pub max_history_revisions: u64,
    /// Automatic compaction drops history older than this.
    pub history_age: Duration,
    /// Automatic compaction drops history beyond this many bytes, however few revisions are left.
    pub history_bytes: u64,
    /// A watch that is this many batches behind ends with `Lagged`.
    pub watch_queue: usize,
    /// A watch that is this many bytes behind ends with `Lagged`, unless that is a single batch.
    pub watch_queue_bytes: usize,
    /// Limit for the undelivered bytes of all watches on this member. When it is exceeded, the
    /// slowest watches end with `Lagged`. A batch that several watches share counts once.
    pub watch_bytes: usize,
}

impl StoreTuning {
    /// The tuning for members whose round trips take up to `factor` times 150 ms.
    #[must_use]
    pub fn slowed(self, factor: u32) -> StoreTuning {
        let factor = factor.max(1);
        StoreTuning {
            heartbeat: self.heartbeat * factor,
            election_min: self.election_min * factor,
            election_max: self.election_max * factor,
            ..self
        }
    }
}

impl Default for StoreTuning {
    fn default() -> StoreTuning {
        StoreTuning {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(250),
            election_max: SHORTEST_LEASE,
            request_timeout: Duration::from_secs(10),
            snapshot_entries: 50_000,
            snapshot_bytes: 64 << 20,
            keep_entries: 5_000,
            segment_bytes: 16 << 20,
            recycled_segments: 2,
            reserve_segments: 0,
            max_txn_bytes: 4 << 20,
            min_history_revisions: 10_000,
            max_history_revisions: 200_000,
            history_age: Duration::from_secs(300),
            history_bytes: 256 << 20,
            watch_queue: 4096,
            watch_queue_bytes: 16 << 20,
            watch_bytes: 256 << 20,
        }
    }
}
