//! Group commit, and compaction of the history.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::{leader, long_timeouts, process, run_on, run_simulated, world, write};
use crate::log::{LogRecord, LogTuning, Position, RaftLog, RecordKind};
use crate::simulation::dice::Dice;
use crate::simulation::disk::Disk;
use crate::simulation::host::{Death, DriftingClock, SimulatedHost, kill_current_process};
use crate::{Range, Read, Store, StoreTuning};

#[test]
fn concurrent_puts_share_log_entries() {
    run_simulated(async {
        let world = world(3, long_timeouts()).await;
        let (id, others) = leader(&world).await;
        for member in [id, others[0]] {
            let called = process(&world, member);
            let before = process(&world, id).store.status();
            run_on(&called, |store| async move {
                let put = |number: u64| store.put(format!("{number}"), "x");
                for done in join_all((0..1000).map(put)).await {
                    done.expect("written");
                }
            })
            .await;
            let after = process(&world, id).store.status();
            assert_eq!(after.revision - before.revision, 1000, "each put has its own revision");
            let entries = after.last_index - before.last_index;
            assert!((1..=20).contains(&entries), "{entries} entries for calls to member {member}");
        }
    });
}

/// Appends an entry; the receiver resolves when it is durable.
fn append(log: &RaftLog, index: u64) -> oneshot::Receiver<std::io::Result<()>> {
    let (sender, receiver) = oneshot::channel();
    let payload = Bytes::from(vec![1; 100]);
    let record = LogRecord { index, term: 1, kind: RecordKind::Commands, payload };
    log.append(vec![record], Box::new(move |result| sender.send(result).expect("the test waits")));
    receiver
}

#[test]
fn queued_appends_share_a_sync() {
    run_simulated(async {
        let disk = Disk::new(Dice::new(1));
        let host = SimulatedHost::new(1, Arc::clone(&disk), DriftingClock::new(), Dice::new(2));
        let test = async move {
            let tuning =
                LogTuning { segment_bytes: 1 << 20, recycled_segments: 0, reserve_segments: 0 };
            let (log, _) = RaftLog::open("/store".as_ref(), 1, tuning).expect("an empty log opens");
            // Sequential appends have a sync each.
            let before = disk.syncs();
            for index in 0..10 {
                append(&log, index).await.expect("the log responds").expect("written");
            }
            assert!(disk.syncs() - before >= 10, "each acknowledged append was synced");
            let before = disk.syncs();
            let waiting: Vec<_> = (10..1010).map(|index| append(&log, index)).collect();
            for result in join_all(waiting).await {
                result.expect("the log responds").expect("written");
            }
            let syncs = disk.syncs() - before;
            assert!((1..=3).contains(&syncs), "{syncs} syncs for 1000 appends");
        };
        host.spawn(test).await.expect("the host is alive");
    });
}

/// Opens the log again, and returns the position of its last entry and raft's hard state (the
/// vote). Then the machine loses power.
async fn recover(disk: &Arc<Disk>) -> (Option<Position>, Option<Bytes>) {
    let host = SimulatedHost::new(1, Arc::clone(disk), DriftingClock::new(), Dice::new(3));
    let read = async {
        let tuning = LogTuning { segment_bytes: 4096, recycled_segments: 0, reserve_segments: 0 };
        let (log, _) = RaftLog::open("/store".as_ref(), 1, tuning).expect("the log opens");
        (log.purged_and_last().1, log.vote())
    };
    let recovered = host.spawn(read).await.expect("the host is alive");
    host.die(Death::PowerLoss);
    recovered
}

#[test]
fn entries_recovered_after_a_kill_survive_a_power_loss() {
    for seed in 0..200 {
        run_simulated(async move {
            let mut dice = Dice::new(seed);
            let disk = Disk::new(dice.fork());
            let host = SimulatedHost::new(1, Arc::clone(&disk), DriftingClock::new(), dice.fork());
            let disk_of_log = Arc::clone(&disk);
            host.spawn(async move {
                let tuning =
                    LogTuning { segment_bytes: 4096, recycled_segments: 0, reserve_segments: 0 };
                let (log, _) =
                    RaftLog::open("/store".as_ref(), 1, tuning).expect("an empty log opens");
                disk_of_log.crash_after(dice.between(1..60), kill_current_process);
                for index in 0..=u64::MAX {
                    log.save_vote(Bytes::from(vec![7; index as usize % 50])).await.ok();
                    append(&log, index).await.ok();
                }
            });
            host.death().await;
            disk.unfreeze();
            let before = recover(&disk).await;
            disk.lose_power();
            assert_eq!(recover(&disk).await, before, "seed {seed}: recovered entries are durable");
        });
    }
}

/// Waits until the history before `revision` is compacted.
async fn wait_until_compacted(store: &Store, revision: u64) {
    let mut applied = store.core_for_tests().replica.applied();
    while store.compact_revision() < revision {
        applied.changed().await.expect("the history is compacted");
    }
}

#[test]
fn history_is_compacted_by_age() {
    run_simulated(async {
        let tuning = StoreTuning {
            min_history_revisions: 10,
            history_age: Duration::from_secs(20),
            ..long_timeouts()
        };
        let world = world(1, tuning).await;
        let only_member = process(&world, 1);
        write(&only_member, 0..40, 1).await;
        let newest = only_member.store.revision();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(only_member.store.compact_revision(), 0, "the history is young and small");
        // There are no further writes.
        wait_until_compacted(&only_member.store, 1).await;
        assert_eq!(
            only_member.store.compact_revision(),
            newest - 10,
            "the minimum is kept regardless of age"
        );
        assert_eq!(only_member.store.revision(), newest);
    });
}

#[test]
fn history_is_compacted_by_size() {
    run_simulated(async {
        let tuning = StoreTuning {
            min_history_revisions: 20,
            max_history_revisions: 100,
            history_age: Duration::from_secs(1_000_000),
            ..long_timeouts()
        };
        let world = world(3, tuning).await;
        let (id, _) = leader(&world).await;
        let leader_process = process(&world, id);
        write(&leader_process, 0..90, 1).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(leader_process.store.compact_revision(), 0, "the history is within its limit");
        write(&leader_process, 90..140, 1).await;
        let newest = leader_process.store.revision();
        for (_, process) in world.processes() {
            wait_until_compacted(&process.store, newest - 102).await;
            assert!(process.store.compact_revision() <= newest - 20);
        }
    });
}

#[test]
fn disk_usage_and_history_stay_bounded() {
    const WRITES: u64 = 2000;
    const VALUE_BYTES: usize = 4096;
    run_simulated(async {
        let tuning = StoreTuning {
            segment_bytes: 64 << 10,
            snapshot_bytes: 256 << 10,
            snapshot_entries: 200,
            keep_entries: 50,
            min_history_revisions: 100,
            max_history_revisions: 500,
            history_bytes: 64 << 10,
            ..long_timeouts()
        };
        let StoreTuning { history_bytes, max_history_revisions, .. } = tuning;
        let world = world(1, tuning).await;
        run_on(&process(&world, 1), move |store| async move {
            let (mut disk, mut history) = (0, 0);
            for number in 0..WRITES {
                let value = vec![1; VALUE_BYTES];
                store.put(format!("{}", number % 50), value).await.expect("written");
                // Snapshots and compaction are due once a second.
                tokio::time::sleep(Duration::from_millis(20)).await;
                let status = store.status();
                history = history.max(status.revision - status.compact_revision);
                if number % 20 == 0 {
                    disk = disk.max(store.disk_bytes().await.expect("the files can be listed"));
                }
            }
            let written = WRITES * VALUE_BYTES as u64;
            assert!(disk < written * 2 / 3, "{disk} bytes on disk of {written} written");
            assert!(history < max_history_revisions, "{history} revisions");
            let read = store.range(Range::prefix(""), Read::Local).await.expect("read");
            assert_eq!(read.count, 50, "no key is lost");
            // An idle store returns to its limits.
            while store.core_for_tests().replica.state().history_bytes() > history_bytes {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    });
}
