//! Tests of what follows from a series of facts.

use super::*;

/// The time in milliseconds after a fixed start.
fn clock() -> impl Fn(u64) -> Instant {
    let start = Instant::now();
    move |milliseconds| start + Duration::from_millis(milliseconds)
}

fn writable(reply: Option<&str>) -> Writable {
    let sender = reply.map(|time| SenderFacts {
        is_streaming: true,
        reply_time: Some(time.to_owned()),
        ..SenderFacts::default()
    });
    Writable { sender, has_fsync: true, segment_bytes: 16 << 20, ..Writable::default() }
}

#[test]
fn a_standby_has_longer_for_its_first_connection() {
    let at = clock();
    let mut memory = Memory::default();
    for (time, link, reply, is_overdue) in [
        (0, 1, None, false),
        (4_900, 1, None, false),
        (5_000, 1, None, true),
        (5_100, 1, Some("a"), false),
        (5_200, 1, None, false),
        (6_200, 1, None, true),
        (6_300, 2, None, false),
        (9_000, 2, None, false),
    ] {
        let primary = memory.of(1, link).primary(&writable(reply), false, at(time));
        assert_eq!(primary.is_standby_overdue, is_overdue, "{time}");
    }
}

#[test]
fn a_sender_counts_while_replies_arrive_and_the_primary_has_fsync() {
    let at = clock();
    let mut memory = Memory::default();
    for (time, reply, counts) in [(0, "a", true), (3_000, "a", false), (9_000, "b", true)] {
        let primary = memory.primary(&writable(Some(reply)), false, at(time));
        assert_eq!(primary.sender.is_some(), counts, "{time}");
    }
    let careless = Writable { has_fsync: false, ..writable(Some("c")) };
    assert_eq!(memory.primary(&careless, false, at(9_100)).sender, None);
}

#[test]
fn a_link_that_another_role_has_used_counts_as_lost() {
    let at = clock();
    let mut memory = Memory::default();
    for (link, intruder, is_overdue) in
        [(1, None, false), (1, Some("other"), true), (1, None, true), (2, None, false)]
    {
        let facts = Writable { intruder: intruder.map(str::to_owned), ..writable(Some("a")) };
        let primary = memory.of(1, link).primary(&facts, false, at(0));
        assert_eq!(primary.is_standby_overdue, is_overdue, "{link} {intruder:?}");
    }
    assert_eq!(memory.recent_intruder(at(1_000)).as_deref(), Some("other"));
    assert_eq!(memory.recent_intruder(at(3_600_000)), None);
}

#[test]
fn the_position_is_the_end_of_a_flushed_record() {
    let at = clock();
    let mut memory = Memory::default();
    for (inserted, flushed, position) in
        [(800, 400, 0), (1600, 720, 0), (2400, 1000, 800), (3200, 3000, 2400), (3200, 3200, 3200)]
    {
        let facts = Writable { inserted, flushed, ..writable(None) };
        assert_eq!(memory.primary(&facts, false, at(0)).position, position);
    }
}

#[test]
fn a_replay_that_is_behind_the_receiver_has_to_settle() {
    let at = clock();
    let mut memory = Memory::default();
    for (time, waits_for_wal, received, replayed, is_drained) in [
        (0, false, None, 80, false),
        (10, true, None, 80, true),
        (20, false, None, 80, true),
        (30, true, Some(200), 80, false),
        (400, true, Some(200), 160, false),
        (900, false, Some(200), 160, false),
        (910, true, Some(200), 160, true),
    ] {
        let facts = ReadOnly { waits_for_wal, received, replayed, ..ReadOnly::default() };
        assert_eq!(memory.is_drained(&facts, at(time)), is_drained, "{time}");
    }
}

#[test]
fn only_offers_in_a_row_show_that_wal_is_missing() {
    let at = clock();
    let mut memory = Memory::default();
    assert!(!memory.should_ask(false, at(0)));
    for (second, is_offer) in (1..).zip([true, true, true, false, true, true, true, true]) {
        assert!(memory.should_ask(false, at(second * 1000)) && !memory.lacks_wal());
        memory.note_answer(is_offer, at(second * 1000));
    }
    assert!(memory.lacks_wal() && !memory.should_ask(false, at(60_000)));
    assert!(!memory.of(0, 2).lacks_wal());
}

#[test]
fn a_slow_server_is_not_stalled() {
    let at = clock();
    let mut memory = Memory::default();
    for (time, flushed, is_stalled) in [(0, 8, false), (31_000, 16, false), (61_000, 16, true)] {
        let facts = Writable { flushed, waits_for_disk: true, ..writable(None) };
        memory.primary(&facts, false, at(time));
        assert_eq!(memory.is_stalled(at(time)), is_stalled, "{time}");
    }

    let mut memory = Memory::default();
    for (time, is_silent, is_stalled) in
        [(0, true, false), (29_000, false, false), (31_000, true, false), (61_000, true, true)]
    {
        memory.note_silence(is_silent, at(time));
        assert_eq!(memory.is_stalled(at(time)), is_stalled, "{time}");
    }
}
