//! When an operation is resumed, and when its record is removed. The simulation covers the rest.

use jiff::{SignedDuration, Timestamp};

use crate::leader::{ATTEMPTS_MAX, FINISHED_KEPT, INTERRUPTION_MAX, claim, expired};
use crate::records::OperationRecord;

const START: Timestamp = Timestamp::UNIX_EPOCH;

#[test]
fn an_operation_that_keeps_crashing_its_leader_is_given_up() {
    let mut record = OperationRecord::default();
    for attempt in 0..ATTEMPTS_MAX {
        // A repeated write counts once.
        claim(&mut record, &attempt.to_string(), START);
        claim(&mut record, &attempt.to_string(), START);
    }
    assert!(record.outcome.is_none());

    claim(&mut record, "one more", START);

    assert!(record.outcome.unwrap().unwrap_err().message.contains("5 times"));
}

#[test]
fn an_operation_is_not_resumed_long_after_it_was_interrupted() {
    for (pause, is_resumed) in [(INTERRUPTION_MAX, true), (INTERRUPTION_MAX * 2, false)] {
        let mut record = OperationRecord::default();
        claim(&mut record, "first", START + pause);

        assert_eq!(record.outcome.is_none(), is_resumed);
    }
}

#[test]
fn the_oldest_records_go_once_their_submitters_have_had_time_to_read_them() {
    let at = |second| Timestamp::from_second(second).unwrap();
    let record = |second| OperationRecord { updated: at(second), ..OperationRecord::default() };
    let finished = Vec::from_iter((0..).map(record).take(FINISHED_KEPT + 1));

    assert!(expired(finished.clone(), at(30)).is_empty());
    let later = expired(finished, START + SignedDuration::from_hours(1));
    assert_eq!(Vec::from_iter(later.iter().map(|record| record.updated)), [START]);
}
