//! Unit tests of the state: one rule of etcd's data model each.

use std::sync::Arc;

use bytes::Bytes;

use super::{Effects, LeaseChange, ReplicatedState};
use crate::command::{CommandOutcome, CommandReply, Proposal, StateCommand};
use crate::error::{ReadError, WriteError};
use crate::kv::EventKind;
use crate::lease::Lease;
use crate::range::Range;
use crate::txn::{Compare, CompareOp, DeleteRange, OpResponse, Operand, Put, Txn, TxnResponse};

fn execute(state: &mut ReplicatedState, command: StateCommand) -> CommandOutcome {
    state.execute(&command, &mut Effects::default())
}

fn txn(state: &mut ReplicatedState, txn: Txn) -> TxnResponse {
    match execute(state, StateCommand::Txn(txn)).expect("the transaction is applied") {
        CommandReply::Txn(response) => response,
        other => panic!("{other:?}"),
    }
}

fn put(state: &mut ReplicatedState, key: &'static str, value: &'static str) -> u64 {
    txn(state, Txn::new().then(Put::new(key, value))).revision
}

fn value(state: &ReplicatedState, range: Range) -> Option<Bytes> {
    state.range(&range).expect("readable").kvs.first().map(|kv| kv.value.clone())
}

#[test]
fn revisions_and_versions_match_etcd() {
    let mut state = ReplicatedState::default();
    assert_eq!(put(&mut state, "a", "1"), 2);
    assert_eq!(put(&mut state, "a", "2"), 3);
    let kv = Arc::clone(&state.range(&Range::key("a")).unwrap().kvs[0]);
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 3, 2));
    let deleted = txn(&mut state, Txn::new().then(DeleteRange::key("a")));
    assert_eq!(deleted.revision, 4);
    // Deleting nothing creates no revision.
    assert_eq!(txn(&mut state, Txn::new().then(DeleteRange::key("a"))).revision, 4);
    put(&mut state, "a", "3");
    let kv = Arc::clone(&state.range(&Range::key("a")).unwrap().kvs[0]);
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (5, 5, 1));
    assert_eq!(value(&state, Range::key("a").at(3)), Some(Bytes::from_static(b"2")));
    assert_eq!(value(&state, Range::key("a").at(4)), None);
}

#[test]
fn a_transaction_writes_at_one_revision_and_sees_its_own_writes() {
    let mut state = ReplicatedState::default();
    let response = txn(
        &mut state,
        Txn::new().then(Put::new("a", "1")).then(Put::new("b", "2")).then(Range::prefix("")),
    );
    let OpResponse::Range(range) = &response.responses[2] else { panic!("{response:?}") };
    assert_eq!(range.kvs.iter().map(|kv| kv.mod_revision).collect::<Vec<_>>(), [2, 2]);
    assert_eq!(range.revision, 2);
    let batch = state.history_from(0).unwrap().next().unwrap().batch();
    assert_eq!(batch.events.len(), 2);
}

#[test]
fn compares_select_the_branch_and_a_missing_key_has_no_value() {
    let mut state = ReplicatedState::default();
    put(&mut state, "a", "1");
    let holds =
        |state: &mut ReplicatedState, compare| txn(state, Txn::new().when(compare)).succeeded;
    assert!(holds(&mut state, Compare::present("a")));
    assert!(holds(&mut state, Compare::absent("b")));
    assert!(holds(&mut state, Compare::unchanged("a", 2)));
    let greater = |key: &'static str, value: &'static str| {
        Compare::new(key, CompareOp::Greater, Operand::Value(Bytes::from_static(value.as_bytes())))
    };
    assert!(holds(&mut state, greater("a", "0")));
    assert!(!holds(&mut state, greater("a", "1")));
    assert!(!holds(&mut state, greater("b", "")));
    let over_range = Compare {
        end: Some(Bytes::from_static(b"z")),
        ..Compare::new("a", CompareOp::Equal, Operand::Version(1))
    };
    assert!(holds(&mut state, over_range.clone()));
    put(&mut state, "b", "1");
    put(&mut state, "b", "2");
    assert!(!holds(&mut state, over_range));
}

#[test]
fn nested_compares_are_evaluated_before_any_write() {
    let mut state = ReplicatedState::default();
    let inner = Txn::new()
        .when(Compare::absent("a"))
        .then(Put::new("b", "inner"))
        .otherwise(Put::new("c", "inner"));
    let response = txn(&mut state, Txn::new().then(Put::new("a", "1")).then(inner));
    assert!(matches!(&response.responses[1], OpResponse::Txn(inner) if inner.succeeded));
    assert_eq!(value(&state, Range::key("b")), Some(Bytes::from_static(b"inner")));
    assert_eq!(state.revision(), 2);
}

#[test]
fn an_invalid_transaction_changes_nothing() {
    let mut state = ReplicatedState::default();
    put(&mut state, "a", "1");
    let refused = |state: &mut ReplicatedState, txn| {
        let before = state.revision();
        let error = execute(state, StateCommand::Txn(txn)).expect_err("refused");
        assert_eq!(state.revision(), before);
        error
    };
    let twice = Txn::new().then(Put::new("x", "1")).then(Put::new("x", "2"));
    assert!(matches!(refused(&mut state, twice), WriteError::DuplicateKey { .. }));
    let put_and_delete = Txn::new().then(Put::new("x", "1")).then(DeleteRange::prefix("x"));
    assert!(matches!(refused(&mut state, put_and_delete), WriteError::DuplicateKey { .. }));
    let put_in_nested =
        Txn::new().then(Put::new("x", "1")).then(Txn::new().otherwise(Put::new("x", "2")));
    assert!(matches!(refused(&mut state, put_in_nested), WriteError::DuplicateKey { .. }));
    let branches = Txn::new().then(Put::new("x", "1")).otherwise(Put::new("x", "2"));
    assert!(execute(&mut state, StateCommand::Txn(branches)).is_ok());
    assert_eq!(refused(&mut state, Txn::new().then(Put::new("", "1"))), WriteError::EmptyKey);
    let lease = Txn::new().then(Put::new("y", "1")).then(Put::new("z", "1").lease(9));
    assert_eq!(refused(&mut state, lease), WriteError::LeaseNotFound { id: 9 });
    let keep = Put { ignore_value: true, ..Put::new("nokey", "") };
    assert!(matches!(refused(&mut state, Txn::new().then(keep)), WriteError::KeyNotFound { .. }));
    let future = Txn::new().then(Put::new("y", "1")).then(Range::key("a").at(99));
    assert!(matches!(refused(&mut state, future), WriteError::Future { asked: 99, .. }));
    assert_eq!(value(&state, Range::key("y")), None);
}

#[test]
fn revoking_a_lease_deletes_its_keys() {
    let mut state = ReplicatedState::default();
    let lease = Lease { id: 5, ttl: 10 };
    execute(&mut state, StateCommand::LeaseGrant(lease)).unwrap();
    assert!(matches!(
        execute(&mut state, StateCommand::LeaseGrant(lease)),
        Err(WriteError::LeaseExists { id: 5 })
    ));
    txn(&mut state, Txn::new().then(Put::new("a", "1").lease(5)).then(Put::new("b", "1").lease(5)));
    // A put without a lease detaches the key.
    put(&mut state, "a", "2");
    let kept = Put { ignore_lease: true, ..Put::new("b", "2") };
    txn(&mut state, Txn::new().then(kept));
    assert_eq!(state.lease(5).unwrap().1, [Bytes::from_static(b"b")]);
    let mut effects = Effects::default();
    state.execute(&StateCommand::LeaseRevoke(5), &mut effects).unwrap();
    assert_eq!(effects.leases, [LeaseChange::Revoked(5)]);
    let events = effects.changes[0].batch().events;
    assert_eq!((events.len(), events[0].kind), (1, EventKind::Delete));
    assert_eq!(&events[0].kv.key[..], b"b");
    assert!(value(&state, Range::key("a")).is_some());
    assert!(matches!(
        execute(&mut state, StateCommand::LeaseRevoke(5)),
        Err(WriteError::LeaseNotFound { id: 5 })
    ));
}

#[test]
fn compaction_removes_only_older_revisions() {
    let mut state = ReplicatedState::default();
    put(&mut state, "a", "1");
    put(&mut state, "a", "2");
    txn(&mut state, Txn::new().then(DeleteRange::key("a")));
    put(&mut state, "b", "1");
    execute(&mut state, StateCommand::Compact(3)).unwrap();
    assert_eq!(
        state.range(&Range::key("a").at(2)),
        Err(ReadError::Compacted { compact_revision: 3 })
    );
    assert_eq!(value(&state, Range::key("a").at(3)), Some(Bytes::from_static(b"2")));
    assert!(state.history_from(2).is_none());
    assert_eq!(state.history_from(3).unwrap().count(), 3);
    assert!(matches!(
        execute(&mut state, StateCommand::Compact(3)),
        Err(WriteError::Compacted { compact_revision: 3 })
    ));
    assert!(matches!(
        execute(&mut state, StateCommand::Compact(9)),
        Err(WriteError::Future { .. })
    ));
    execute(&mut state, StateCommand::Compact(5)).unwrap();
    state.remove_compacted(usize::MAX);
    assert_eq!(state.keys.len(), 1, "compaction removes deleted keys");
}

#[test]
fn a_duplicate_command_is_applied_once() {
    let mut state = ReplicatedState::default();
    let mut effects = Effects::default();
    let proposal = |seq, floor| Proposal {
        client: 1,
        seq,
        floor,
        command: Arc::new(StateCommand::Txn(Txn::new().then(Put::new("a", "1")))),
    };
    let first = state.apply(&proposal(1, 1), &mut effects);
    assert_eq!(state.apply(&proposal(1, 1), &mut effects), first);
    assert_eq!(state.revision(), 2);
    // Below the floor a duplicate is neither applied nor answered.
    state.apply(&proposal(2, 2), &mut effects);
    assert!(state.apply(&proposal(1, 1), &mut effects).is_err());
    assert_eq!((state.revision(), effects.changes.len()), (3, 2));
    // Sequence numbers are separate for each client.
    state.apply(&Proposal { client: 2, ..proposal(1, 1) }, &mut effects);
    assert_eq!(state.revision(), 4);
}

#[test]
fn large_responses_are_not_remembered() {
    let mut state = ReplicatedState::default();
    let mut effects = Effects::default();
    let mut apply = |seq, txn: Txn| {
        let command = Arc::new(StateCommand::Txn(txn));
        state.apply(&Proposal { client: 1, seq, floor: 1, command }, &mut effects)
    };
    let large = Txn::new().then(Put::new("a", vec![1; 100_000])).then(Range::key("a"));
    let first = apply(1, large.clone());
    assert!(matches!(&*first, Ok(CommandReply::Txn(txn)) if txn.responses.len() == 2), "{first:?}");
    assert_eq!(*apply(1, large), Err(WriteError::ResponseLost), "a duplicate is not applied again");
    let small = Txn::new().then(Put::new("b", "1")).then(Range::prefix("b"));
    let first = apply(2, small.clone());
    assert_eq!((apply(2, small), first.is_ok()), (first, true));
    // An error is remembered as an error, however large.
    let kept = Put { ignore_value: true, ..Put::new(vec![b'k'; 100_000], "") };
    for _ in 0..2 {
        let refused = apply(3, Txn::new().then(kept.clone()));
        assert!(matches!(*refused, Err(WriteError::KeyNotFound { .. })));
    }
    assert_eq!(state.revision(), 3);
    let sizes = state.sessions.images().map(|image| postcard::to_vec(&image).unwrap().len());
    assert!(sizes.sum::<usize>() < 10_000);
}

#[test]
fn ranges_have_limit_count_and_order() {
    let mut state = ReplicatedState::default();
    for key in ["b", "d", "a", "c"] {
        put(&mut state, key, "x");
    }
    let response = state.range(&Range::prefix("").limit(2)).unwrap();
    let keys: Vec<&[u8]> = response.kvs.iter().map(|kv| &kv.key[..]).collect();
    assert_eq!((keys, response.count, response.more), (vec![&b"a"[..], b"b"], 4, true));
    let counted = state.range(&Range { count_only: true, ..Range::prefix("") }).unwrap();
    assert_eq!((counted.kvs.len(), counted.count, counted.more), (0, 4, false));
    let keys_only = state.range(&Range { keys_only: true, ..Range::key("a") }).unwrap();
    assert!(keys_only.kvs[0].value.is_empty());
    let backwards = Range { end: Some(Bytes::from_static(b"a")), ..Range::key("b") };
    assert_eq!(state.range(&backwards).unwrap().count, 0);
}

#[test]
fn a_read_at_a_revision_ignores_its_own_transaction() {
    let mut state = ReplicatedState::default();
    put(&mut state, "a", "1");
    let before = Range::key("a").at(state.revision());
    let ops = Txn::new().then(Put::new("a", "2")).then(before).then(Range::key("a"));
    let responses = txn(&mut state, ops).responses;
    let value = |response: &OpResponse| match response {
        OpResponse::Range(range) => range.kvs[0].value.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!((&value(&responses[1])[..], &value(&responses[2])[..]), (&b"1"[..], &b"2"[..]));
}

#[test]
fn puts_are_validated_before_reads() {
    let mut state = ReplicatedState::default();
    let refused = Txn::new().then(Range::key("a").at(99)).then(Put::new("b", "1").lease(7));
    assert!(matches!(
        execute(&mut state, StateCommand::Txn(refused)),
        Err(WriteError::LeaseNotFound { id: 7 })
    ));
}

#[test]
fn a_delete_event_has_the_version_before_its_revision() {
    let mut state = ReplicatedState::default();
    for value in ["1", "2"] {
        let both = Txn::new()
            .then(Txn::new().then(Put::new("a", value)))
            .then(Txn::new().then(DeleteRange::key("a")));
        let mut effects = Effects::default();
        state.execute(&StateCommand::Txn(both), &mut effects).unwrap();
        let events = effects.changes[0].batch().events;
        let kinds: Vec<EventKind> = events.iter().map(|event| event.kind).collect();
        assert_eq!(kinds, [EventKind::Put, EventKind::Delete]);
        assert!(events.iter().all(|event| event.prev.is_none()), "{events:?}");
    }
}

#[test]
fn a_transaction_with_too_large_a_response_is_applied() {
    let mut state = ReplicatedState::default();
    let large = Put::new("large", vec![1; 1 << 20]);
    txn(&mut state, Txn::new().then(large));
    let reads = |count: usize| (0..count).fold(Txn::new(), |txn, _| txn.then(Range::prefix("")));
    assert_eq!(
        state.select_txn(&reads(200)).expect("it fits").into_response().responses.len(),
        200
    );
    assert_eq!(state.select_txn(&reads(300)).err(), Some(WriteError::ResponseTooLarge));
    // Nested transactions count for the same response.
    let nested = (0..3).fold(Txn::new(), |txn, _| txn.then(reads(100)));
    assert_eq!(state.select_txn(&nested).err(), Some(WriteError::ResponseTooLarge));
    let counted = Range { count_only: true, ..Range::prefix("") };
    let counts = (0..300).fold(Txn::new(), |txn, _| txn.then(counted.clone()));
    assert_eq!(
        state.select_txn(&counts).expect("numbers fit").into_response().responses.len(),
        300
    );
    // The transaction is applied although its response is refused.
    let writes = reads(300).then(Put::new("small", "x"));
    let outcome = execute(&mut state, StateCommand::Txn(writes));
    assert_eq!(outcome.err(), Some(WriteError::ResponseTooLarge));
    assert_eq!(value(&state, Range::key("small")), Some(Bytes::from_static(b"x")));
    assert_eq!(state.revision(), 3);
}

#[test]
fn responses_of_one_log_entry_share_a_budget() {
    let mut state = ReplicatedState::default();
    txn(&mut state, Txn::new().then(Put::new("large", vec![1; 1 << 20])));
    let reads = |count: usize| {
        let write = Txn::new().then(Put::new("small", "x"));
        StateCommand::Txn((0..count).fold(write, |txn, _| txn.then(Range::key("large"))))
    };
    let mut entry = Effects::default();
    assert!(state.execute(&reads(200), &mut entry).is_ok());
    assert_eq!(state.execute(&reads(100), &mut entry), Err(WriteError::ResponseTooLarge));
    // A dropped response returns its share of the budget.
    assert!(state.execute(&reads(50), &mut entry).is_ok());
    assert!(state.execute(&reads(0), &mut entry).is_ok());
    assert!(state.execute(&reads(100), &mut Effects::default()).is_ok(), "another entry");
    assert_eq!(state.revision(), 7, "all commands were applied");
}
