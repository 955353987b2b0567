//! Property tests of the state against a simple model: one full map per revision. Random actions
//! are applied to both, and in between the state is dumped and restored, as for a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::RwLock;
use proptest::prelude::*;

use super::{Effects, ReplicatedState, RevisionChanges, StateBuilder};
use crate::command::{CommandReply, Replace, StateCommand};
use crate::kv::{EventKind, KeyValue, prefix_end};
use crate::lease::Lease;
use crate::range::Range;
use crate::txn::{Compare, DeleteRange, Op, Put, Txn};

/// A random action; see [`command`].
#[derive(Clone, Debug)]
enum RandomAction {
    Put {
        key: u8,
        value: u8,
        lease: i64,
    },
    Delete {
        key: u8,
    },
    DeletePrefix {
        prefix: u8,
    },
    /// Creates a key if it does not exist, and deletes it otherwise.
    PutIfAbsent {
        key: u8,
        value: u8,
    },
    /// Writes two keys and deletes one in a transaction. It is refused if they are not distinct.
    TwoPutsAndDelete {
        first: u8,
        second: u8,
        delete: u8,
    },
    Grant(i64),
    Revoke(i64),
    /// Compacts to this many revisions before the newest.
    Compact {
        back: u64,
    },
    /// Replaces the three keys of a prefix.
    Replace {
        /// Selects the prefix.
        letter: u8,
        /// Keep the second key as it is.
        is_kept: bool,
        /// A bit for each key to write; the others are deleted.
        keys: u8,
        lease: i64,
        /// A lease to grant; 0 is none.
        grant: i64,
        /// The announced number of staged parts; there are two.
        parts: usize,
    },
}

fn action() -> impl Strategy<Value = RandomAction> {
    let key = 0_u8..12;
    prop_oneof![
        6 => (key.clone(), any::<u8>(), 0_i64..4)
            .prop_map(|(key, value, lease)| RandomAction::Put { key, value, lease }),
        3 => key.clone().prop_map(|key| RandomAction::Delete { key }),
        1 => (0_u8..4).prop_map(|prefix| RandomAction::DeletePrefix { prefix }),
        3 => (key.clone(), any::<u8>())
            .prop_map(|(key, value)| RandomAction::PutIfAbsent { key, value }),
        2 => (key.clone(), key.clone(), key)
            .prop_map(|(first, second, delete)| {
                RandomAction::TwoPutsAndDelete { first, second, delete }
            }),
        2 => (1_i64..4).prop_map(RandomAction::Grant),
        1 => (1_i64..4).prop_map(RandomAction::Revoke),
        1 => (0_u64..10).prop_map(|back| RandomAction::Compact { back }),
        2 => ((0_u8..4, any::<bool>()), 0_u8..8, 0_i64..4, 0_i64..4, prop_oneof![9 => Just(2_usize), 1 => Just(3)])
            .prop_map(|((letter, is_kept), keys, lease, grant, parts)| {
                RandomAction::Replace { letter, is_kept, keys, lease, grant, parts }
            }),
    ]
}

/// Keys of two letters, which have common prefixes.
fn name(key: u8) -> Bytes {
    Bytes::from(vec![b'a' + key / 3, b'a' + key % 3])
}

/// Stages the keys of a replacement in two parts: the first key, and all others.
fn stage(letter: u8, keys: u8, lease: i64) -> Txn {
    let all = (0..3)
        .filter(|key| keys & (1 << key) != 0)
        .map(|key| (name(letter * 3 + key), Bytes::from(vec![keys]), lease));
    let (first, others): (Vec<_>, Vec<_>) = all.partition(|(key, ..)| key.ends_with(b"a"));
    let part = |part: &Vec<(Bytes, Bytes, i64)>| postcard::to_vec(part).unwrap();
    Txn::new().then(Put::new("staged/0", part(&first))).then(Put::new("staged/1", part(&others)))
}

fn commands(action: &RandomAction, revision: u64) -> Vec<StateCommand> {
    let RandomAction::Replace { letter, is_kept, keys, lease, grant, parts } = action else {
        return vec![command(action, revision)];
    };
    let (prefix, staged_at) = (Bytes::from(vec![b'a' + letter]), Bytes::from_static(b"staged/"));
    let leases = (*grant != 0).then_some((*grant, 60)).into_iter().collect();
    let kept = is_kept.then(|| name(letter * 3 + 1)).into_iter().collect();
    let replace = Replace { prefix, kept, staged: staged_at, parts: *parts, leases };
    vec![StateCommand::Txn(stage(*letter, *keys, *lease)), StateCommand::Replace(replace)]
}

fn command(action: &RandomAction, revision: u64) -> StateCommand {
    match action {
        RandomAction::Put { key, value, lease } => {
            StateCommand::Txn(Txn::new().then(Put::new(name(*key), vec![*value]).lease(*lease)))
        }
        RandomAction::Delete { key } => {
            StateCommand::Txn(Txn::new().then(DeleteRange::key(name(*key))))
        }
        RandomAction::DeletePrefix { prefix } => {
            StateCommand::Txn(Txn::new().then(DeleteRange::prefix(vec![b'a' + *prefix])))
        }
        RandomAction::PutIfAbsent { key, value } => StateCommand::Txn(
            Txn::new()
                .when(Compare::absent(name(*key)))
                .then(Put::new(name(*key), vec![*value]))
                .otherwise(DeleteRange::key(name(*key))),
        ),
        RandomAction::TwoPutsAndDelete { first, second, delete } => StateCommand::Txn(
            Txn::new()
                .then(Put::new(name(*first), "1"))
                .then(Put::new(name(*second), "2"))
                .then(DeleteRange::key(name(*delete))),
        ),
        RandomAction::Grant(id) => StateCommand::LeaseGrant(Lease { id: *id, ttl: 60 }),
        RandomAction::Revoke(id) => StateCommand::LeaseRevoke(*id),
        RandomAction::Compact { back } => StateCommand::Compact(revision.saturating_sub(*back)),
        RandomAction::Replace { .. } => unreachable!("it takes two commands"),
    }
}

/// The whole keyspace at one revision.
type Keyspace = BTreeMap<Bytes, KeyValue>;

#[derive(Default)]
struct StateModel {
    /// One for each revision, from 1 on.
    maps: Vec<Keyspace>,
    leases: BTreeSet<i64>,
    compacted: u64,
}

impl StateModel {
    fn new() -> StateModel {
        StateModel { maps: vec![Keyspace::new()], ..StateModel::default() }
    }

    fn revision(&self) -> u64 {
        self.maps.len() as u64
    }

    fn at(&self, revision: u64) -> &Keyspace {
        &self.maps[usize::try_from(revision).unwrap() - 1]
    }

    /// Applies a command to the model; `false` if it should be refused.
    fn run(&mut self, command: &StateCommand) -> bool {
        match command {
            StateCommand::LeaseGrant(lease) => return self.leases.insert(lease.id),
            StateCommand::Compact(revision) => {
                let is_valid = *revision > self.compacted && *revision <= self.revision();
                if is_valid {
                    self.compacted = *revision;
                }
                return is_valid;
            }
            _ => {}
        }
        let mut map = self.maps.last().unwrap().clone();
        let changed = match command {
            StateCommand::Txn(txn) => match self.run_txn(txn, &mut map) {
                Some(changed) => changed,
                None => return false,
            },
            StateCommand::LeaseRevoke(id) => {
                if !self.leases.remove(id) {
                    return false;
                }
                let before = map.len();
                map.retain(|_, kv| kv.lease != *id);
                map.len() != before
            }
            StateCommand::Replace(replace) => match self.run_replace(replace, &mut map) {
                Some(changed) => changed,
                None => return false,
            },
            _ => unreachable!(),
        };
        if changed {
            self.maps.push(map);
        }
        true
    }

    /// A replacement has the same effect as a transaction that deletes and puts the keys one by
    /// one.
    fn run_replace(&mut self, replace: &Replace, map: &mut Keyspace) -> Option<bool> {
        let parts = map.range(replace.staged.clone()..prefix_end(&replace.staged));
        let parts: Vec<Vec<(Bytes, Bytes, i64)>> =
            parts.map(|(_, kv)| postcard::from_bytes(&kv.value).unwrap()).collect();
        let granted: BTreeSet<i64> = replace.leases.keys().copied().collect();
        if parts.len() != replace.parts || !self.leases.is_disjoint(&granted) {
            return None;
        }
        let keys: BTreeSet<Bytes> = parts.iter().flatten().map(|(key, ..)| key.clone()).collect();
        if !replace.kept.is_disjoint(&keys) {
            return None;
        }
        let obsolete = map.keys().filter(|key| {
            key.starts_with(&replace.prefix) && !keys.contains(*key) && !replace.kept.contains(*key)
        });
        let txn = obsolete.fold(Txn::new(), |txn, key| txn.then(DeleteRange::key(key.clone())));
        let puts = parts.into_iter().flatten();
        let txn =
            puts.fold(txn, |txn, (key, value, lease)| txn.then(Put::new(key, value).lease(lease)));
        let before = self.leases.clone();
        self.leases.extend(granted);
        let changed = self.run_txn(&txn, map);
        if changed.is_none() {
            self.leases = before;
        }
        changed
    }

    /// Whether the transaction changes anything; `None` if it should be refused.
    fn run_txn(&self, txn: &Txn, map: &mut Keyspace) -> Option<bool> {
        let holds = txn.compare.iter().all(|compare| !map.contains_key(&compare.key));
        let ops = if holds { &txn.success } else { &txn.failure };
        let revision = self.revision() + 1;
        let mut written: BTreeSet<Bytes> = BTreeSet::new();
        let mut changed = false;
        for op in ops {
            match op {
                Op::Put(put) => {
                    if !written.insert(put.key.clone())
                        || (put.lease != 0 && !self.leases.contains(&put.lease))
                    {
                        return None;
                    }
                    let before = map.get(&put.key);
                    let kv = KeyValue {
                        key: put.key.clone(),
                        value: put.value.clone(),
                        create_revision: before.map_or(revision, |kv| kv.create_revision),
                        mod_revision: revision,
                        version: before.map_or(1, |kv| kv.version + 1),
                        lease: put.lease,
                    };
                    map.insert(put.key.clone(), kv);
                    changed = true;
                }
                Op::DeleteRange(delete) => {
                    let is_deleted = |key: &Bytes| match &delete.end {
                        None => *key == delete.key,
                        Some(end) => *key >= delete.key && key < end,
                    };
                    if written.iter().any(is_deleted) {
                        return None;
                    }
                    let before = map.len();
                    map.retain(|key, _| !is_deleted(key));
                    changed |= map.len() != before;
                }
                _ => unreachable!(),
            }
        }
        Some(changed)
    }
}

/// Checks that every readable revision has the same keys as in the model, and that the history is
/// the difference between revisions.
fn check(state: &ReplicatedState, model: &StateModel) {
    assert_eq!(state.revision(), model.revision());
    let newest = model.maps.last().unwrap();
    assert_eq!(state.live_keys(), newest.len() as u64);
    assert_eq!(state.live_bytes(), newest.values().map(|kv| kv.weight() as u64).sum::<u64>());
    for revision in model.compacted.max(1)..=model.revision() {
        let read = state.range(&Range::prefix("").at(revision)).unwrap();
        let found: Vec<&KeyValue> = read.kvs.iter().map(|kv| &**kv).collect();
        let expected: Vec<&KeyValue> = model.at(revision).values().collect();
        assert_eq!(found, expected, "at revision {revision}");
        for prefix in [&b"a"[..], b"b"] {
            let read = state.range(&Range::prefix(prefix.to_vec()).at(revision)).unwrap();
            let end = prefix_end(prefix);
            let keys = model.at(revision).range(Bytes::copy_from_slice(prefix)..end);
            assert_eq!(read.count, keys.count() as u64);
        }
    }
    if model.compacted > 1 {
        assert!(state.range(&Range::prefix("").at(model.compacted - 1)).is_err());
    }
    let history = state.history_from(model.compacted).expect("the history since the compaction");
    let mut next = model.compacted.max(2);
    for changes in history {
        let batch = changes.batch();
        assert_eq!(changes.weight(), batch.weight());
        assert_eq!(batch.revision, next);
        let (before, after) = (model.at(next - 1), model.at(next));
        let mut replayed = before.clone();
        for event in batch.events.iter() {
            match event.kind {
                EventKind::Put => {
                    replayed.insert(event.kv.key.clone(), KeyValue::clone(&event.kv));
                }
                EventKind::Delete => {
                    assert!(replayed.remove(&event.kv.key).is_some());
                }
            }
            if next > model.compacted {
                assert_eq!(event.prev.as_deref(), before.get(&event.kv.key));
            }
        }
        assert_eq!(&replayed, after, "history of revision {next}");
        next += 1;
    }
    assert_eq!(next, model.revision() + 1);
}

/// Dumps the state during concurrent writes, and restores it from the dump.
fn dump_and_restore(state: ReplicatedState, later: &[RandomAction]) -> ReplicatedState {
    let (_pin, mut dump) = (state.pin(), state.dump());
    let state = RwLock::new(state);
    let mut restore = StateBuilder::new(dump.head.clone());
    for action in later {
        let keys = dump.keys().next(&state.read(), 2).expect("the dump belongs to the state");
        keys.into_iter().for_each(|key| restore.add_key(key));
        let mut state = state.write();
        for command in commands(action, state.revision()) {
            // Refused or not, the command must not affect the dump.
            let _outcome = state.execute(&command, &mut Effects::default());
        }
        state.remove_compacted(usize::MAX);
    }
    loop {
        let keys = dump.keys().next(&state.read(), 2).expect("the dump belongs to the state");
        if keys.is_empty() {
            break;
        }
        keys.into_iter().for_each(|key| restore.add_key(key));
    }
    for images in dump.history(3) {
        assert!(images.into_iter().all(|image| restore.add_history(image)));
    }
    restore.finish()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn the_state_matches_the_model(
        actions in prop::collection::vec(action(), 1..60),
        split in 0_usize..60,
        later in prop::collection::vec(action(), 0..12),
    ) {
        let mut state = ReplicatedState::default();
        let mut model = StateModel::new();
        for (at, action) in actions.iter().enumerate() {
            if at == split {
                state = dump_and_restore(state, &later);
                check(&state, &model);
            }
            for command in commands(action, state.revision()) {
                let outcome = state.execute(&command, &mut Effects::default());
                // At most two versions at a time, so that compacted ones are left over.
                state.remove_compacted(at % 3);
                let is_accepted = model.run(&command);
                prop_assert_eq!(outcome.is_ok(), is_accepted, "{:?}: {:?}", command, outcome);
                if let Ok(CommandReply::Txn(response)) = &outcome {
                    prop_assert_eq!(response.revision, model.revision());
                }
            }
        }
        state.remove_compacted(usize::MAX);
        check(&state, &model);
        let lease_keys: BTreeSet<Bytes> =
            state.leases().iter().flat_map(|lease| state.lease(lease.id).unwrap().1).collect();
        let attached: BTreeSet<Bytes> = model.maps.last().unwrap().values()
            .filter(|kv| kv.lease != 0).map(|kv| kv.key.clone()).collect();
        prop_assert_eq!(lease_keys, attached);
    }
}

#[test]
fn two_changes_of_a_key_at_one_revision_are_restored() {
    let mut state = ReplicatedState::default();
    let txn = |ops: &[Txn]| {
        StateCommand::Txn(ops.iter().fold(Txn::new(), |txn, op| txn.then(Txn::clone(op))))
    };
    // Only nested transactions can change a key twice at one revision.
    let (put, delete) =
        (Txn::new().then(Put::new("a", "1")), Txn::new().then(DeleteRange::key("a")));
    let (one_change, two_changes) = ([put.clone()], [put, delete]);
    for ops in [&two_changes[..], &one_change, &two_changes] {
        state.execute(&txn(ops), &mut Effects::default()).expect("the command succeeds");
    }
    let history = |state: &ReplicatedState| -> Vec<_> {
        state.history_from(0).expect("the whole history").map(RevisionChanges::batch).collect()
    };
    let before = history(&state);
    assert_eq!(before.iter().map(|batch| batch.events.len()).collect::<Vec<_>>(), [2, 1, 2]);
    assert_eq!(history(&dump_and_restore(state, &[])), before);
}
