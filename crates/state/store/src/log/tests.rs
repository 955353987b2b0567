//! Tests of the log: crashes, damage and a full disk. The "vote" is raft's hard state, in a file of
//! that name beside the log's segments.

use std::path::{Path, PathBuf};
use std::sync::mpsc;

use bytes::Bytes;
use tempfile::TempDir;

use super::segment::SEGMENT_HEADER;
use super::{
    LogHealth, LogRecord, LogTuning, Position, RaftLog, RecordKind, RecoveredPositions, used_len,
};
use crate::error::OpenError;
use crate::testing::used_bytes;

mod damaged;
mod recycled;

const MEMBER: u64 = 7;

/// A record with a payload of `len` bytes. Every other index has a payload of zeros.
fn record(index: u64, term: u64, len: usize) -> LogRecord {
    let byte = |at: usize| (at as u64 * 7 + index) as u8 * (index % 2) as u8;
    let payload = (0..len).map(byte).collect::<Vec<_>>();
    LogRecord { index, term, kind: RecordKind::Commands, payload: Bytes::from(payload) }
}

fn tuning_with(segment_bytes: u64) -> LogTuning {
    LogTuning { segment_bytes, recycled_segments: 2, reserve_segments: 0 }
}

fn open(dir: &Path) -> (RaftLog, RecoveredPositions) {
    RaftLog::open(dir, MEMBER, tuning_with(1 << 20)).expect("the log opens")
}

/// Appends as one group and waits until it is durable.
fn append(log: &RaftLog, records: Vec<LogRecord>) {
    let (sender, receiver) = mpsc::channel();
    log.append(records, Box::new(move |result| sender.send(result).unwrap()));
    receiver.recv().unwrap().expect("the append succeeds");
}

/// All entries in the log.
fn read_all(log: &RaftLog) -> Vec<LogRecord> {
    log.read(0, u64::MAX, usize::MAX).expect("the log can be read")
}

fn wait_for(receiver: tokio::sync::oneshot::Receiver<std::io::Result<()>>) {
    receiver.blocking_recv().unwrap().expect("it succeeds");
}

/// A temporary directory, in memory if possible, since thousands of cases would wait for the disk.
fn temp_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Copies a store's directory, to damage the copy.
fn copy_store(from: &Path) -> TempDir {
    let to = temp_dir();
    std::fs::create_dir(to.path().join("log")).unwrap();
    std::fs::copy(from.join("vote"), to.path().join("vote")).unwrap();
    for file in segments(from) {
        std::fs::copy(&file, to.path().join("log").join(file.file_name().unwrap())).unwrap();
    }
    to
}

/// The segment files of a store, oldest first.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("log")).unwrap();
    let mut segments: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    segments.sort();
    segments
}

/// A log with three groups of records in one segment, without zeros at its end. Also returns the
/// records, and for each group the offset of its end and the number of records up to there.
fn three_groups() -> (TempDir, Vec<LogRecord>, Vec<(u64, usize)>) {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    let groups =
        [vec![record(0, 1, 40)], vec![record(1, 1, 9), record(2, 2, 700)], vec![record(3, 2, 0)]];
    let mut ends = vec![(log.size().bytes, 0)];
    for group in &groups {
        append(&log, group.clone());
        ends.push((log.size().bytes, read_all(&log).len()));
    }
    drop(log);
    let file = segments(dir.path())[0].clone();
    std::fs::write(&file, used_bytes(&file)).unwrap();
    (dir, groups.concat(), ends)
}

#[test]
fn only_zeros_at_the_end_are_unused() {
    for len in [0, 1, 4095, 4096, 4097, 10_000] {
        for used in [0, 1, 100, 1808, 4096, 5904, 10_000].into_iter().filter(|used| *used <= len) {
            let mut bytes = vec![0; len];
            if let Some(last) = bytes[..used].last_mut() {
                *last = 1;
            }
            assert_eq!(used_len(&bytes), used, "of {len}");
        }
    }
}

#[test]
fn evicted_entries_are_read_from_disk() {
    let dir = temp_dir();
    let (log, _) = open(dir.path());
    let records: Vec<_> = (0..4).map(|index| record(index, 1, 100)).collect();
    append(&log, records.clone());
    for (before, cached) in [(0, 400), (3, 100), (1, 100), (9, 0)] {
        log.evict_before(before);
        assert_eq!(log.payloads_in_memory(), cached, "before {before}");
        assert_eq!(read_all(&log), records);
    }

    append(&log, vec![record(4, 1, 100)]);
    assert_eq!(log.payloads_in_memory(), 100);
}

#[test]
fn entries_survive_reopening() {
    let (dir, records, _) = three_groups();
    let (log, found) = open(dir.path());
    assert_eq!(read_all(&log), records);
    assert_eq!(found.purged, None);
    assert_eq!(log.purged_and_last().1, Some(Position { term: 2, index: 3 }));
    append(&log, vec![record(4, 3, 5)]);
    assert_eq!(read_all(&log).len(), 5);
}

#[test]
fn a_torn_segment_is_recovered_to_its_last_complete_group() {
    let (dir, records, ends) = three_groups();
    let len = std::fs::metadata(&segments(dir.path())[0]).unwrap().len();
    for cut in ends[0].0..=len {
        let torn = copy_store(dir.path());
        let file = std::fs::File::options().write(true).open(&segments(torn.path())[0]).unwrap();
        file.set_len(cut).unwrap();
        let (log, _) = open(torn.path());
        let durable = ends.iter().rfind(|(end, _)| *end <= cut).unwrap().1;
        let found = read_all(&log);
        assert!(found.len() >= durable, "cut at {cut}: {} of {durable} entries", found.len());
        assert_eq!(found, records[..found.len()], "cut at {cut}");
        // The recovered log accepts new entries.
        append(&log, vec![record(found.len() as u64, 9, 3)]);
        drop(log);
        assert_eq!(read_all(&open(torn.path()).0).len(), found.len() + 1, "cut at {cut}");
    }
}

#[test]
fn a_flipped_bit_is_reported_with_file_and_offset() {
    let (dir, _, _) = three_groups();
    for name in ["log", "vote"] {
        let source =
            if name == "log" { segments(dir.path())[0].clone() } else { dir.path().join(name) };
        let undamaged = std::fs::read(&source).unwrap();
        for at in 0..undamaged.len() {
            let damaged = copy_store(dir.path());
            let target = damaged.path().join(source.strip_prefix(dir.path()).unwrap());
            let mut bytes = undamaged.clone();
            bytes[at] ^= 1 << (at % 8);
            std::fs::write(&target, bytes).unwrap();
            match RaftLog::open(damaged.path(), MEMBER, tuning_with(1 << 20)) {
                Err(OpenError::Damaged { path, offset, .. }) => {
                    assert_eq!(path, target);
                    assert!(offset <= at as u64, "byte {at} of {name}: found at {offset}");
                }
                Err(other) => panic!("byte {at} of {name}: {other}"),
                Ok(_) => panic!("byte {at} of {name}: the flip was not seen"),
            }
        }
    }
}

#[test]
fn damage_in_the_last_record_is_not_taken_for_a_torn_write() {
    // The first record has a payload of each length, so that the last one begins at each offset
    // within a sector.
    for len in 0..512 {
        let dir = temp_dir();
        let (log, _) = open(dir.path());
        append(&log, vec![record(0, 1, len)]);
        let last_record = usize::try_from(log.size().bytes).unwrap();
        // A blank record has the fewest bytes that are not zero.
        append(&log, vec![LogRecord { kind: RecordKind::Blank, ..record(1, 1, 0) }]);
        drop(log);
        let file = segments(dir.path())[0].clone();
        let undamaged = used_bytes(&file);
        let end = undamaged.len();
        for at in
            [SEGMENT_HEADER, SEGMENT_HEADER + 9, last_record, last_record + 9, end - 2, end - 1]
        {
            let mut bytes = undamaged.clone();
            bytes[at] ^= 1 << (at % 8);
            std::fs::write(&file, bytes).unwrap();
            let opened = RaftLog::open(dir.path(), MEMBER, tuning_with(1 << 20));
            assert!(matches!(opened, Err(OpenError::Damaged { .. })), "{len} bytes, byte {at}");
        }
    }
}

#[test]
fn a_group_with_an_unwritten_sector_is_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    append(&log, vec![record(0, 1, 10)]);
    let start = usize::try_from(log.size().bytes).unwrap();
    append(&log, vec![record(1, 1, 2000), record(2, 1, 2000)]);
    drop(log);
    // The second record is valid, but a sector of the first one in the same group is zero.
    let file = segments(dir.path())[0].clone();
    let mut bytes = std::fs::read(&file).unwrap();
    let sector = (start / 512 + 2) * 512;
    bytes[sector..sector + 512].fill(0);
    std::fs::write(&file, &bytes).unwrap();
    let (log, _) = open(dir.path());
    assert_eq!(read_all(&log), [record(0, 1, 10)]);
}

#[test]
fn zeros_before_a_later_group_are_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    append(&log, vec![record(0, 1, 2000)]);
    append(&log, vec![record(1, 1, 10)]);
    drop(log);
    let file = segments(dir.path())[0].clone();
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[512..1024].fill(0);
    std::fs::write(&file, &bytes).unwrap();
    assert!(matches!(
        RaftLog::open(dir.path(), MEMBER, tuning_with(1 << 20)),
        Err(OpenError::Damaged { .. })
    ));
}

#[test]
fn appends_wait_while_the_disk_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    append(&log, vec![record(0, 1, 100)]);
    log.shared().faults.leave_space(50);
    let (sender, receiver) = mpsc::channel();
    log.append(vec![record(1, 1, 100)], Box::new(move |result| sender.send(result).unwrap()));
    let mut health = log.health();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(health.wait_for(|health| *health == LogHealth::Full)).unwrap();
    assert!(receiver.try_recv().is_err(), "only durable entries are acknowledged");
    // This is what a crash would leave at this moment.
    let crashed = copy_store(dir.path());
    assert_eq!(read_all(&open(crashed.path()).0), [record(0, 1, 100)]);
    log.shared().faults.free();
    receiver.recv().unwrap().expect("the append succeeds when there is space");
    runtime.block_on(health.wait_for(|health| *health == LogHealth::Good)).unwrap();
    drop(log);
    assert_eq!(read_all(&open(dir.path()).0), [record(0, 1, 100), record(1, 1, 100)]);
}

#[test]
fn truncation_spans_segments() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = RaftLog::open(dir.path(), MEMBER, tuning_with(4096)).unwrap();
    for index in 0..20 {
        append(&log, vec![record(index, 1, 1000)]);
    }
    assert!(segments(dir.path()).len() > 3, "the log has several segments");
    wait_for(log.truncate(6));
    append(&log, vec![record(6, 2, 30)]);
    let expected: Vec<LogRecord> =
        (0..6).map(|index| record(index, 1, 1000)).chain([record(6, 2, 30)]).collect();
    assert_eq!(read_all(&log), expected);
    drop(log);
    assert_eq!(
        read_all(&RaftLog::open(dir.path(), MEMBER, tuning_with(4096)).unwrap().0),
        expected
    );
    let (log, _) = RaftLog::open(dir.path(), MEMBER, tuning_with(4096)).unwrap();
    wait_for(log.truncate(0));
    assert_eq!(log.purged_and_last(), (None, None));
    append(&log, vec![record(0, 3, 1)]);
    drop(log);
    assert_eq!(read_all(&open(dir.path()).0), [record(0, 3, 1)]);
}

#[test]
fn purging_removes_whole_segments() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = RaftLog::open(dir.path(), MEMBER, tuning_with(4096)).unwrap();
    for index in 0..20 {
        append(&log, vec![record(index, 1, 1000)]);
    }
    let before = segments(dir.path()).len();
    wait_for(log.purge(Position { term: 1, index: 15 }, 8));
    assert_eq!(read_all(&log)[0].index, 16);
    let after = segments(dir.path()).len();
    assert!(after < before);
    drop(log);
    let (log, found) = RaftLog::open(dir.path(), MEMBER, tuning_with(4096)).unwrap();
    let first = found.purged.unwrap().index + 1;
    assert!(first <= 9, "entries after 8 are still on disk: {first}");
    assert_eq!(read_all(&log).last(), Some(&record(19, 1, 1000)));
}

#[test]
fn a_snapshot_beyond_the_log_resets_it() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(dir.path());
    append(&log, vec![record(0, 1, 10), record(1, 1, 10)]);
    wait_for(log.purge(Position { term: 4, index: 100 }, 0));
    assert_eq!(
        log.purged_and_last(),
        (Some(Position { term: 4, index: 100 }), Some(Position { term: 4, index: 100 }))
    );
    append(&log, vec![record(101, 5, 10)]);
    drop(log);
    let (log, found) = open(dir.path());
    assert_eq!(found.purged, Some(Position { term: 4, index: 100 }));
    assert_eq!(read_all(&log), [record(101, 5, 10)]);
}

#[test]
fn vote_and_commit_index_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let (log, found) = open(dir.path());
    assert_eq!((log.vote(), found.committed), (None, None));
    for round in 0..5_u8 {
        wait_for(log.save_vote(Bytes::from(vec![round; 20])));
    }
    append(&log, vec![record(0, 1, 10), record(1, 1, 10)]);
    log.note_committed(Position { term: 1, index: 1 });
    drop(log);
    let (log, found) = open(dir.path());
    assert_eq!(log.vote(), Some(Bytes::from(vec![4; 20])));
    assert_eq!(found.committed, Some(Position { term: 1, index: 1 }));
}

#[test]
fn a_truncated_vote_file_is_refused() {
    let (dir, _, _) = three_groups();
    let undamaged = std::fs::read(dir.path().join("vote")).unwrap();
    for cut in 0..undamaged.len() {
        let torn = copy_store(dir.path());
        std::fs::write(torn.path().join("vote"), &undamaged[..cut]).unwrap();
        let opened = RaftLog::open(torn.path(), MEMBER, tuning_with(1 << 20));
        assert!(matches!(opened, Err(OpenError::Damaged { .. })), "cut at {cut}");
    }
}

#[test]
fn a_missing_segment_and_a_foreign_member_are_refused() {
    let (dir, _, _) = three_groups();
    assert!(matches!(
        RaftLog::open(dir.path(), MEMBER + 1, tuning_with(1 << 20)),
        Err(OpenError::WrongMember { found: MEMBER, .. })
    ));
    let without_vote = copy_store(dir.path());
    std::fs::remove_file(without_vote.path().join("vote")).unwrap();
    assert!(matches!(
        RaftLog::open(without_vote.path(), MEMBER, tuning_with(1 << 20)),
        Err(OpenError::Damaged { .. })
    ));
    std::fs::remove_file(&segments(dir.path())[0]).unwrap();
    assert!(matches!(
        RaftLog::open(dir.path(), MEMBER, tuning_with(1 << 20)),
        Err(OpenError::Damaged { .. })
    ));
}

#[test]
fn other_formats_are_refused_with_a_remedy() {
    let (dir, _, _) = three_groups();
    let path = segments(dir.path())[0].clone();
    let good = std::fs::read(&path).unwrap();
    let opened = || RaftLog::open(dir.path(), MEMBER, tuning_with(1 << 20));
    for (magic, words) in [
        (b"PNTNLOG1", ["earlier version", "snapshot save"]),
        (b"PNTNLOG4", ["newer version", "install"]),
    ] {
        let mut bytes = good.clone();
        bytes[..8].copy_from_slice(magic);
        std::fs::write(&path, &bytes).unwrap();
        assert!(matches!(opened(), Err(OpenError::Damaged { .. })), "the header checksum is wrong");
        let crc = crc32fast::hash(&bytes[..SEGMENT_HEADER - 4]);
        bytes[SEGMENT_HEADER - 4..SEGMENT_HEADER].copy_from_slice(&crc.to_le_bytes());
        std::fs::write(&path, &bytes).unwrap();
        let refused = opened().err().expect("another format is refused").to_string();
        assert!(words.iter().all(|words| refused.contains(words)), "{refused}");
        assert_eq!(std::fs::read(&path).unwrap(), bytes, "the file is unchanged");
    }
    std::fs::write(&path, good).unwrap();
    let path = dir.path().join("vote");
    let mut vote = std::fs::read(&path).unwrap();
    for slot in vote.chunks_mut(512).filter(|slot| slot[0] != 0) {
        slot[..8].copy_from_slice(b"PNTNVOT2");
        let crc = crc32fast::hash(&slot[..508]);
        slot[508..].copy_from_slice(&crc.to_le_bytes());
    }
    std::fs::write(&path, vote).unwrap();
    let refused = opened().err().expect("another format is refused").to_string();
    assert!(refused.contains("newer version") && refused.contains("install"), "{refused}");
}
