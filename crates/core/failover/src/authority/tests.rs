//! When the roles change. The model checks that no change loses a commit.

use super::Liveness::{Stalled, Unreachable, Up};
use super::*;

const STANDBY: Candidate = Candidate { run: 2, copy: Point { term: 1, position: 10 } };

fn promotable() -> Record<&'static str> {
    Record { phase: Phase::Promotable, floor: 10, ..Record::new(1, "a", 1, "b") }
}

fn observed(status: Status, liveness: Liveness) -> Observed {
    Observed { report: Some(Report { epoch: 1, status }), liveness }
}

#[test]
fn a_failover_needs_the_standby_to_have_lost_the_primary_or_a_stall() {
    let primary_after = |liveness, standby| {
        let primary = observed(Status::Confirmed { position: 10 }, liveness);
        decide(&promotable(), primary, observed(standby, Up)).map(|record| record.primary.node)
    };

    assert_eq!(primary_after(Unreachable, Status::Streaming(STANDBY)), None);
    assert_eq!(primary_after(Up, Status::Disconnected(STANDBY)), None);
    assert_eq!(primary_after(Unreachable, Status::Disconnected(STANDBY)), Some("b"));
    assert_eq!(primary_after(Stalled, Status::Streaming(STANDBY)), Some("b"));
}

#[test]
fn the_primary_keeps_its_role_in_a_partition_between_the_two() {
    let primary = observed(Status::Blocked { position: 11 }, Up);
    let record = decide(&promotable(), primary, observed(Status::Disconnected(STANDBY), Up));

    let record = record.unwrap();
    assert_eq!((record.primary.node, record.phase), ("a", Phase::Syncing));
}

#[test]
fn a_restarted_primary_gives_way_to_a_standby_that_has_stayed_up() {
    let record = Record {
        phase: Phase::Comparing { is_switchover: false },
        standby: Some(Member { node: "b", run: Some(STANDBY.run) }),
        ..promotable()
    };
    let ahead = Candidate { run: 3, copy: Point { term: 1, position: 11 } };
    let primary = observed(Status::Disconnected(ahead), Up);
    let record = decide(&record, primary, observed(Status::Disconnected(STANDBY), Up));

    assert_eq!(record.unwrap().primary.node, "b");
}

#[test]
fn after_both_have_restarted_the_primary_still_waits_for_its_standby() {
    let comparing = Record { phase: Phase::Comparing { is_switchover: false }, ..promotable() };
    let primary = observed(Status::Disconnected(Candidate { run: 3, ..STANDBY }), Up);
    let record = decide(&comparing, primary, observed(Status::Disconnected(STANDBY), Up));

    let record = record.unwrap();
    assert_eq!(record.primary, Member { node: "a", run: Some(3) });
    assert_eq!(record.phase, Phase::Resuming);
}

#[test]
fn a_standby_is_only_removed_while_the_primary_works() {
    let working = Status::Confirmed { position: 10 };
    assert_eq!(set_standby(&promotable(), observed(working, Unreachable), None), None);
    assert_eq!(set_standby(&promotable(), observed(Status::Unavailable, Up), None), None);

    let record = set_standby(&promotable(), observed(working, Up), None).unwrap();
    assert_eq!((record.standby, record.phase), (None, Phase::Syncing));
}

#[test]
fn no_copy_follows_replaced_data_without_a_rebuild() {
    use crate::node::{Note, Step, next};
    use crate::{Database, Server};

    let forced = force(1, "a", STANDBY);
    let record = Record { standby: Some(Member { node: "b", run: Some(2) }), ..forced };
    let note = Note { record: record.clone(), mark: None };
    let server = Server { run: 2, copy: STANDBY.copy, ..Server::default() };
    assert_eq!(next(&"b", &record, Some(&note), Database::Running(server)), Step::Rebuild);
}

#[test]
fn a_setting_that_someone_has_reset_ends_the_link() {
    use crate::node::{Mark, Note, Step, next};
    use crate::{Database, Sender, Server};

    let note = Note { record: promotable(), mark: Some(Mark { link: 1, position: 10 }) };
    let status_with = |configured_link| {
        let server = Server {
            run: 1,
            copy: STANDBY.copy,
            is_writable: true,
            configured_link,
            open_link: Some(1),
            sender: Some(Sender { replayed: 10, is_caught_up: true }),
            ..Server::default()
        };
        match next(&"a", &note.record, Some(&note), Database::Running(server)) {
            Step::Report(report) => report.status,
            step => panic!("the node takes the step {step:?}"),
        }
    };

    assert_eq!(status_with(Some(1)), Status::Confirmed { position: 10 });
    assert_eq!(status_with(None), Status::Blocked { position: 10 });
}
