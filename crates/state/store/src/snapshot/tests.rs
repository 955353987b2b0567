//! Tests of snapshot files: valid ones are restored, damaged ones refused.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use proptest::prelude::*;

use super::{MAGIC, SnapshotFiles, SnapshotName, inspect_snapshot, open, read, read_backup, write};
use crate::command::{Proposal, StateCommand};
use crate::error::OpenError;
use crate::lease::Lease;
use crate::mvcc::{Effects, ReplicatedState, RevisionChanges};
use crate::protocol::PROTOCOL;
use crate::range::Range;
use crate::testing::with_etcd_trailer;
use crate::txn::{DeleteRange, Put, Txn};

/// A small state with a lease, a deleted key and a compacted history.
fn state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    let mut run = |command| {
        state.execute(&command, &mut Effects::default()).expect("the command succeeds");
    };
    run(StateCommand::LeaseGrant(Lease { id: 3, ttl: 60 }));
    for number in 0..5 {
        let put = Put::new(format!("/k/{number}"), format!("value {number}")).lease(3);
        run(StateCommand::Txn(Txn::new().then(put)));
    }
    run(StateCommand::Txn(Txn::new().then(DeleteRange::key("/k/1"))));
    run(StateCommand::Compact(3));
    state
}

/// Writes the snapshot of [`state`] to `path`.
fn save(path: &Path) -> ReplicatedState {
    let state = RwLock::new(state());
    let mut dump = state.read().dump();
    write(path, b"meta".to_vec(), &mut dump, &state).expect("written");
    state.into_inner()
}

/// True if a snapshot was refused. With one changed byte it can look like one of a newer version.
fn is_refusal(error: &OpenError) -> bool {
    matches!(error, OpenError::Damaged { .. } | OpenError::Foreign { .. })
}

/// Asserts that two states have the same keys, leases and history.
fn assert_same(left: &ReplicatedState, right: &ReplicatedState) {
    assert_eq!(left.revision(), right.revision());
    assert_eq!(left.compact_revision(), right.compact_revision());
    assert_eq!(left.leases(), right.leases());
    assert_eq!(left.lease(3), right.lease(3));
    for revision in left.compact_revision()..=left.revision() {
        let range = Range::prefix("").at(revision);
        assert_eq!(left.range(&range), right.range(&range));
    }
    let history = |state: &ReplicatedState| {
        state
            .history_from(state.compact_revision())
            .unwrap()
            .map(RevisionChanges::batch)
            .collect::<Vec<_>>()
    };
    assert_eq!(history(left).len(), history(right).len());
}

#[test]
fn a_snapshot_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshot");
    let before = save(&path);
    let (meta, after) = read(&path).expect("read");
    assert_eq!(meta, b"meta");
    assert_same(&before, &after);
    let opened = open(&path).unwrap();
    assert_eq!((&opened.meta[..], opened.revision), (&b"meta"[..], before.revision()));
}

#[test]
fn a_truncated_or_changed_snapshot_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshot");
    save(&path);
    let good = std::fs::read(&path).unwrap();
    for at in 0..good.len() {
        std::fs::write(&path, &good[..at]).unwrap();
        assert!(matches!(read(&path), Err(OpenError::Damaged { .. })), "cut at {at}");
        let mut flipped = good.clone();
        flipped[at] ^= 1 << (at % 8);
        std::fs::write(&path, flipped).unwrap();
        assert!(matches!(read(&path), Err(OpenError::Damaged { .. })), "flip at {at}");
    }
    let longer = [&good[..], b"x"].concat();
    std::fs::write(&path, longer).unwrap();
    assert!(matches!(read(&path), Err(OpenError::Damaged { .. })), "trailing bytes");
}

#[test]
fn a_snapshot_saved_by_etcdctl_is_fully_verified() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshot");
    let before = save(&path);
    let plain = std::fs::read(&path).unwrap();
    let good = with_etcd_trailer(&plain);
    std::fs::write(&path, &good).unwrap();
    let (meta, after) = read_backup(&path).expect("read");
    assert_eq!(meta, b"meta");
    assert_same(&before, &after);
    let summary = inspect_snapshot(&path).expect("read");
    let bytes = good.len() as u64;
    assert_eq!((summary.bytes, summary.revision, summary.keys), (bytes, before.revision(), 4));
    assert!(
        matches!(read(&path), Err(OpenError::Damaged { .. })),
        "a store does not restore a backup"
    );
    let assert_refused = |what: &str| {
        let both = (read_backup(&path).err(), inspect_snapshot(&path).err());
        let damaged = |error: &Option<OpenError>| matches!(error, Some(OpenError::Damaged { .. }));
        assert!(damaged(&both.0) && damaged(&both.1), "{what}: {both:?}");
    };
    for at in 0..good.len() {
        std::fs::write(&path, &good[..at]).unwrap();
        if at == plain.len() {
            assert!(read_backup(&path).is_ok(), "the snapshot itself is complete");
        } else {
            assert_refused(&format!("cut at {at}"));
        }
        let mut flipped = good.clone();
        flipped[at] ^= 1 << (at % 8);
        std::fs::write(&path, flipped).unwrap();
        assert_refused(&format!("flip at {at}"));
    }
    for (bytes, words) in [
        (good[..good.len() - 1].to_vec(), "truncated"),
        (plain[..plain.len() - 1].to_vec(), "truncated"),
        ([&good[..], b"x"].concat(), "data after its end"),
    ] {
        std::fs::write(&path, bytes).unwrap();
        let refused = inspect_snapshot(&path).unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
    }
    std::fs::write(&path, [&good[..], b"x"].concat()).unwrap();
    assert_refused("something after the end");
    std::fs::write(&path, [&plain[..], &[0; 512], &good[plain.len()..]].concat()).unwrap();
    assert_refused("a sector too many");
}

#[test]
fn a_snapshot_of_a_newer_version_is_refused_with_a_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshot");
    save(&path);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[..8].copy_from_slice(b"PNTNSNP2");
    std::fs::write(&path, &bytes).unwrap();
    let magic = read(&path).expect_err("another format is refused").to_string();
    let state = RwLock::new(state());
    let mut effects = Effects::default();
    let upgrade = StateCommand::Upgrade(PROTOCOL + 1);
    state.write().execute(&upgrade, &mut effects).unwrap();
    let mut dump = state.read().dump();
    write(&path, Vec::new(), &mut dump, &state).unwrap();
    let protocol = read(&path).expect_err("another format is refused").to_string();
    for refused in [magic, protocol] {
        assert!(refused.contains("newer version") && refused.contains("install"), "{refused}");
    }
}

#[test]
fn etcds_own_database_is_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    // The first page of a bbolt database: page header, magic number and version.
    let mut page = vec![0; 4096];
    page[16..24].copy_from_slice(&[0xed, 0xda, 0x0c, 0xed, 2, 0, 0, 0]);
    std::fs::write(&path, with_etcd_trailer(&page)).unwrap();
    for error in [read_backup(&path).err(), inspect_snapshot(&path).err()] {
        let message = error.as_ref().map(ToString::to_string).unwrap_or_default();
        assert!(matches!(error, Some(OpenError::Foreign { .. })), "{message}");
        assert!(message.contains("etcd") && message.contains("bbolt"), "{message}");
    }
}

#[test]
fn blocks_with_large_values_are_bounded() {
    const MIB: usize = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshot");
    let mut before = ReplicatedState::default();
    for number in 0..24_u8 {
        // A few keys with several versions.
        let put = Put::new(format!("{}", number % 12), vec![number; MIB]);
        let command = StateCommand::Txn(Txn::new().then(put));
        before.execute(&command, &mut Effects::default()).unwrap();
    }
    let mut dump = before.dump();
    let state = RwLock::new(before);
    write(&path, b"meta".to_vec(), &mut dump, &state).expect("written");
    let blocks = split_into_blocks(&std::fs::read(&path).unwrap());
    let sizes: Vec<usize> = blocks.iter().map(Vec::len).collect();
    assert!(sizes.iter().all(|size| *size < 7 * MIB), "{sizes:?}");
    assert!(sizes.iter().sum::<usize>() > 24 * MIB, "{sizes:?}");
    let (_, after) = read(&path).expect("read");
    assert_same(&state.into_inner(), &after);
}

#[test]
fn blocks_with_sessions_are_bounded() {
    const COMMANDS: u64 = 1500;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshot");
    let mut before = ReplicatedState::default();
    let put = StateCommand::Txn(Txn::new().then(Put::new("key", vec![1; 3000])));
    before.execute(&put, &mut Effects::default()).unwrap();
    let command = Txn::new().then(Put::new("other", "x")).then(Range::key("key"));
    let command = Arc::new(StateCommand::Txn(command));
    let proposal = |client, seq| Proposal { client, seq, floor: 1, command: Arc::clone(&command) };
    let commands = || (1..=2).flat_map(|client| (1..=COMMANDS).map(move |seq| (client, seq)));
    let apply = |state: &mut ReplicatedState| -> Vec<_> {
        let apply = |(client, seq)| state.apply(&proposal(client, seq), &mut Effects::default());
        commands().map(apply).collect()
    };
    let outcomes = apply(&mut before);
    let before = RwLock::new(before);
    let mut dump = before.read().dump();
    write(&path, b"meta".to_vec(), &mut dump, &before).expect("written");
    let sizes =
        split_into_blocks(&std::fs::read(&path).unwrap()).into_iter().map(|block| block.len());
    // The responses of each client are split into blocks, too.
    assert!(sizes.max() < Some(4 << 20));
    let (_, mut after) = read(&path).expect("read");
    assert_same(&before.into_inner(), &after);
    let revision = after.revision();
    assert_eq!(apply(&mut after), outcomes);
    assert_eq!(after.revision(), revision, "duplicates are not applied again");
}

#[test]
fn the_two_newest_snapshots_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let files = SnapshotFiles::open(dir.path().to_owned()).unwrap();
    for index in [10, 30, 20] {
        let unfinished = files.begin();
        save(unfinished.path());
        files.publish(&unfinished, SnapshotName { index, term: 1 }).unwrap();
    }
    let indexes =
        |files: &SnapshotFiles| files.list().iter().map(|name| name.index).collect::<Vec<_>>();
    assert_eq!(indexes(&files), [30, 20]);
    assert_eq!(files.oldest().map(|name| name.index), Some(20));
    let left = files.begin();
    std::fs::write(left.path(), b"half").unwrap();
    // A killed process leaves its file, which the next one removes.
    std::mem::forget(left);
    let files = SnapshotFiles::open(dir.path().to_owned()).unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    let left = files.begin();
    std::fs::write(left.path(), b"half").unwrap();
    drop(left);
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        2,
        "older snapshots are removed at once"
    );
    files.quarantine([SnapshotName { index: 30, term: 1 }].into_iter());
    assert_eq!(indexes(&files), [20]);
}

#[test]
fn the_snapshot_list_survives_disk_errors() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshots");
    let files = SnapshotFiles::open(path.clone()).unwrap();
    let publish = |index| {
        let unfinished = files.begin();
        save(unfinished.path());
        files.publish(&unfinished, SnapshotName { index, term: 1 })
    };
    publish(1).unwrap();
    // A snapshot that cannot be removed is removed later.
    let first = files.path(SnapshotName { index: 1, term: 1 });
    std::fs::remove_file(&first).unwrap();
    std::fs::create_dir(&first).unwrap();
    publish(2).unwrap();
    publish(3).unwrap();
    assert_eq!(files.oldest().map(|name| name.index), Some(1), "it is still listed");
    std::fs::remove_dir(&first).unwrap();
    std::fs::write(&first, b"old").unwrap();
    publish(4).unwrap();
    assert!(!first.exists());
    std::fs::rename(&path, dir.path().join("elsewhere")).unwrap();
    let indexes: Vec<u64> = files.list().iter().map(|name| name.index).collect();
    assert_eq!(indexes, [4, 3]);
}

/// The bytes of a valid snapshot. Created only once, since creating one waits for the disk.
fn valid_snapshot() -> &'static [u8] {
    static SNAPSHOT: OnceLock<Vec<u8>> = OnceLock::new();
    SNAPSHOT.get_or_init(|| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        save(&path);
        std::fs::read(&path).unwrap()
    })
}

/// The payloads of a snapshot's blocks.
fn split_into_blocks(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut blocks = Vec::new();
    bytes = &bytes[MAGIC.len()..];
    while let Some((len, rest)) = bytes.split_first_chunk::<4>() {
        let (block, rest) = rest[4..].split_at(u32::from_le_bytes(*len) as usize);
        blocks.push(block.to_vec());
        bytes = rest;
    }
    blocks
}

/// A snapshot file of these blocks, with valid checksums.
fn join_blocks(blocks: &[Vec<u8>]) -> Vec<u8> {
    let mut file = MAGIC.to_vec();
    for block in blocks {
        let len = u32::try_from(block.len()).unwrap().to_le_bytes();
        let mut crc = crc32fast::Hasher::new();
        crc.update(&len);
        crc.update(block);
        file.extend(len);
        file.extend(crc.finalize().to_le_bytes());
        file.extend(block);
    }
    file
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// 1,000 files with changed, moved or missing bytes: refused, or read unchanged.
    #[test]
    fn damaged_snapshots_are_refused(
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        cut in any::<prop::sample::Index>(),
        cuts in any::<bool>(),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        let mut bytes = valid_snapshot().to_vec();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if cuts {
            bytes.truncate(cut.index(valid_snapshot().len()));
        }
        std::fs::write(&path, &bytes).unwrap();
        match read(&path) {
            Ok((_, after)) => {
                prop_assert_eq!(bytes, valid_snapshot());
                assert_same(&state(), &after);
            }
            Err(error) => prop_assert!(is_refusal(&error), "{error}"),
        }
    }

    /// 1,000 files with valid checksums and random content: refused or read, without a panic.
    #[test]
    fn invalid_snapshots_with_valid_checksums_do_not_panic(
        damage in prop::collection::vec(
            (any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>()),
            1..8,
        ),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        let mut blocks = split_into_blocks(valid_snapshot());
        for (block, at, byte) in damage {
            let number = block.index(blocks.len());
            let block = &mut blocks[number];
            let at = at.index(block.len());
            block[at] = byte;
        }
        std::fs::write(&path, join_blocks(&blocks)).unwrap();
        if let Err(error) = read(&path) {
            prop_assert!(is_refusal(&error), "{error}");
        }
    }
}

#[test]
fn a_snapshot_can_be_rebuilt_from_its_blocks() {
    assert_eq!(join_blocks(&split_into_blocks(valid_snapshot())), valid_snapshot());
}
