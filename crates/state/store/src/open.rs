//! Opens a store: recovers its files, then starts the engine and the background tasks.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::{Config, RaftMetrics, SnapshotPolicy};
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::config::{StoreConfig, StoreTuning};
use crate::core::Core;
use crate::disk::{self, DirectoryLock};
use crate::error::OpenError;
use crate::log::{LogTuning, RaftLog};
use crate::member::Leadership;
use crate::proposer::Proposer;
use crate::raft::{Dialer, LogStore, PeerConnections, RaftEngine, StateMachine, Types};
use crate::read_queue::ReadQueue;
use crate::runtime::{self, Instant, watch};
use crate::snapshot::SnapshotFiles;
use crate::snapshot_stream::MAX_STREAMS;
use crate::transport::Transport;
use crate::{housekeeping, linearize, log, membership, propose};

/// Opens the store of `config`.
pub(crate) async fn open(
    config: StoreConfig,
    transport: Arc<dyn Transport>,
) -> Result<Arc<Core>, OpenError> {
    let config_copy = config.clone();
    let restored = runtime::spawn_blocking(move || restore(&config_copy)).await;
    let Restored { lock, log, positions, snapshots, machine } =
        restored.map_err(|error| OpenError::Engine { reason: error.to_string() })??;
    // A member that has never had a hard state has promised nothing to any leader.
    let is_new = log.vote().is_none();
    let replica = Arc::clone(machine.replica());
    let connect_timeout = config.tuning.election_max * 2;
    let dialer = Dialer::new(transport, Arc::clone(&replica), connect_timeout);
    let network = PeerConnections::new(dialer);
    let log_store = LogStore::new(Arc::clone(&log), Arc::clone(&snapshots), positions.committed);
    let engine = RaftEngine::build(
        config.member,
        engine_config(&config.tuning)?,
        network.clone(),
        log_store,
        machine,
    )
    .await
    .map_err(|error| OpenError::Engine { reason: error.to_string() })?;
    // Before its restart this member may have promised a leader not to vote for another one, so
    // `allow_elections` enables them later.
    engine.runtime_config().elect(false);
    engine.run();
    wait_until_membership_is_loaded(&engine).await?;
    let (proposer, proposals) = Proposer::new();
    let (reads, waiters) = ReadQueue::new();
    let now = Instant::now();
    let core = Arc::new(Core {
        votes_from: if is_new { now } else { now + config.tuning.election_max },
        has_transferred: AtomicBool::new(false),
        last_refusal: parking_lot::Mutex::new(None),
        engine,
        replica,
        health: log.health(),
        log,
        snapshots,
        network,
        proposer,
        reads,
        leadership: watch::Sender::new(Leadership::default()),
        quota: watch::Sender::new(None),
        membership_lock: Mutex::new(()),
        verify_lock: Mutex::new(()),
        streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        stop: CancellationToken::new(),
        config,
        lock,
    });
    runtime::spawn(propose::run(Arc::clone(&core), proposals));
    for queue in waiters {
        runtime::spawn(linearize::run(Arc::clone(&core), queue));
    }
    runtime::spawn(housekeeping::follow_leadership(Arc::clone(&core)));
    runtime::spawn(housekeeping::run(Arc::clone(&core)));
    runtime::spawn(housekeeping::raise_old_protocol(Arc::clone(&core)));
    runtime::spawn(housekeeping::remove_compacted(Arc::clone(&core)));
    runtime::spawn(membership::disconnect_removed(Arc::clone(&core)));
    runtime::spawn(allow_elections(Arc::clone(&core)));
    Ok(core)
}

/// Waits until the engine has loaded the restored membership.
async fn wait_until_membership_is_loaded(engine: &RaftEngine) -> Result<(), OpenError> {
    let stopped = |reason: String| OpenError::Engine { reason };
    let is_in_cluster = engine
        .with_raft_state(|state| state.membership_state.effective().nodes().next().is_some())
        .await
        .map_err(|error| stopped(error.to_string()))?;
    let has_started = |metrics: &RaftMetrics<Types>| {
        !is_in_cluster || metrics.membership_config.nodes().next().is_some()
    };
    let result = engine.wait(None).metrics(has_started, "the engine has started").await;
    result.map(|_| ()).map_err(|error| stopped(error.to_string()))
}

/// What was restored from disk, and the lock on the directory.
pub(crate) struct Restored {
    lock: DirectoryLock,
    pub(crate) log: Arc<RaftLog>,
    positions: log::RecoveredPositions,
    snapshots: Arc<SnapshotFiles>,
    pub(crate) machine: StateMachine,
}

/// Recovers the state from disk; this can take seconds.
pub(crate) fn restore(config: &StoreConfig) -> Result<Restored, OpenError> {
    let dir = &config.dir;
    let failed = |action| move |source| OpenError::Io { action, path: dir.clone(), source };
    // These files contain all secrets of the cluster.
    disk::create_private_dir(dir).map_err(failed("create"))?;
    let lock = lock(dir)?;
    let snapshots = SnapshotFiles::open(dir.join("snapshots")).map_err(failed("read"))?;
    let snapshots = Arc::new(snapshots);
    let StoreTuning { segment_bytes, recycled_segments, reserve_segments, .. } = config.tuning;
    let tuning = LogTuning { segment_bytes, recycled_segments, reserve_segments };
    let (log, positions) = RaftLog::open(dir, config.member, tuning)?;
    let log_start = positions.purged.map_or(0, |purged| purged.index + 1);
    let mut machine = StateMachine::restore(Arc::clone(&snapshots), log_start)?;
    let in_use = machine.replica().state().protocol();
    machine.protocol = config.protocol;
    if in_use > machine.protocol {
        let (dir, known) = (dir.clone(), machine.protocol);
        return Err(OpenError::Protocol { dir, found: in_use, known });
    }
    Ok(Restored { lock, log: Arc::new(log), positions, snapshots, machine })
}

/// Locks the store in `dir`.
pub(crate) fn lock(dir: &Path) -> Result<DirectoryLock, OpenError> {
    let path = dir.join("lock");
    disk::lock(&path).map_err(|source| match source.kind() {
        std::io::ErrorKind::WouldBlock => OpenError::InUse { dir: dir.to_owned() },
        _ => OpenError::Io { action: "open", path, source },
    })
}

/// The configuration of `openraft`.
fn engine_config(tuning: &StoreTuning) -> Result<Arc<Config>, OpenError> {
    let ms = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: "pontoon".to_owned(),
        heartbeat_interval: ms(tuning.heartbeat),
        election_timeout_min: ms(tuning.election_min),
        election_timeout_max: ms(tuning.election_max),
        enable_pre_vote: Some(true),
        // A restarted leader does not resume its term; a new leader is elected.
        enable_leader_restore: Some(false),
        // A follower that lost the end of its log must not stop the leader. The loss is logged and
        // shown in `MemberStatus::reverted`.
        allow_log_reversion: Some(true),
        // `housekeeping` triggers snapshots, by entries and bytes.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: tuning.keep_entries,
        purge_batch_size: 64,
        replication_lag_threshold: tuning.snapshot_entries.saturating_mul(2),
        max_payload_entries: 512,
        ..Config::default()
    };
    let config = config.validate();
    Ok(Arc::new(config.map_err(|error| OpenError::Engine { reason: error.to_string() })?))
}

/// Lets this member start elections: at once if it is the only voter, otherwise when its promise to
/// a leader from before the restart has expired.
async fn allow_elections(core: Arc<Core>) {
    let is_only_voter = core
        .engine
        .with_raft_state(|state| state.membership_state.effective().voter_ids().count() <= 1);
    if !is_only_voter.await.unwrap_or(false) {
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            () = runtime::sleep_until(core.votes_from) => {}
        }
    }
    core.engine.runtime_config().elect(true);
}
