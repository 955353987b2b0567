//! Tests of the decisions of a round.

use pontoon_backup_types::FailureKind;
use pontoon_data_wire::backup::archive::Segments;
use pontoon_data_wire::wal_archive::Lsn;
use pontoon_restic::Snapshot;

use super::*;

const HOUR: i64 = 3_600;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn saved(second: i64, tags: &str) -> ArchiveSnapshot {
    let tags = format!("{tags} database=n/s/db writer=w node=a volume=n/data/u digest=d");
    let snapshot = Snapshot {
        id: second.to_string(),
        time: at(second),
        host: "c".to_owned(),
        tags: tags.split(' ').map(str::to_owned).collect(),
        paths: Vec::new(),
        files: 0,
        bytes: 0,
        added: 0,
    };
    ArchiveSnapshot::among(&[snapshot]).remove(0)
}

fn wal(chain: &str, second: i64, from: u64, to: u64) -> ArchiveSnapshot {
    let (from, to, until) = (Lsn(from), Lsn(to), at(second));
    saved(second, &format!("pontoon=wal chain={chain} from={from} to={to} until={until}"))
}

fn base(chain: &str, second: i64) -> ArchiveSnapshot {
    saved(second, &format!("pontoon=base chain={chain} lsn=0/10 image=postgres mount=/data"))
}

fn head(all: &[ArchiveSnapshot]) -> Head {
    Head::of(all, "w", "u").unwrap()
}

fn state(slot: u64, flushed: u64, archived_digest: &str) -> ServerState {
    ServerState {
        until: at(30),
        is_current: false,
        flushed: Lsn(flushed),
        segments: Segments { directory: String::new(), timeline: 1, bytes: 1 << 24 },
        slot: Some(Lsn(slot)),
        digest: None,
        archived_digest: Some(archived_digest.to_owned()),
        has_other_files: false,
        continuation: None,
    }
}

#[test]
fn a_round_only_waits_for_unflushed_commits_that_it_needs() {
    let head = head(&[wal("a", 20, 1, 900)]);
    let lagging = ServerState { until: head.range.until, ..state(1, 950, "d") };
    assert!(!awaits_flush(Some(&head), &lagging, false));
    assert!(awaits_flush(Some(&head), &lagging, true));
    assert!(awaits_flush(None, &lagging, true));

    let before_head =
        ServerState { until: lagging.until - SignedDuration::from_secs(1), ..lagging };
    assert!(awaits_flush(Some(&head), &before_head, false));
    assert!(!awaits_flush(Some(&head), &ServerState { is_current: true, ..before_head }, true));
}

#[test]
fn the_head_is_the_end_of_the_newest_chain_of_this_cluster_and_volume() {
    // A deposed leader has published its snapshot late.
    let all = [wal("a", 1, 1, 900), wal("b", 2, 1, 200), wal("b", 3, 1, 100), base("a", 4)];
    assert_eq!((head(&all).snapshot.as_str(), head(&all).digest.as_deref()), ("2", Some("d")));
    assert_eq!(Head::of(&all, "restored", "u"), None);
    assert_eq!(Head::of(&all, "w", "other"), None);
}

#[test]
fn only_the_same_history_continues_a_chain() {
    let head = head(&[wal("a", 10, 1, 100)]);
    for (case, state, expected, is_hole) in [
        ("idle", state(99, 100, "d"), Step::Idle, false),
        ("busy", state(99, 200, "d"), Step::Extend(&head), false),
        ("crashed, so the slot went back", state(5, 200, "d"), Step::Extend(&head), false),
        ("restored in place", state(5, 50, "d"), Step::NewChain, false),
        ("restored, and has caught up", state(5, 200, "other"), Step::NewChain, false),
        ("the slot was lost", state(150, 200, "d"), Step::NewChain, true),
    ] {
        assert_eq!(next_step(Some(&head), &state, false, at(30)), expected, "{case}");
        assert_eq!(head.has_lost_wal(&state), is_hole, "{case}");
    }
    assert_eq!(next_step(Some(&head), &state(99, 100, "d"), true, at(30)), Step::Extend(&head));
    assert_eq!(next_step(None, &state(99, 100, "d"), false, at(30)), Step::NewChain);
}

#[test]
fn only_the_unreplaced_data_of_a_pair_can_be_continued() {
    let of_pair = |chain: &str, second: i64, to: u64| {
        let mut saved = wal(chain, second, 1, to);
        saved.snapshot.tags.push("timeline=2".to_owned());
        saved
    };
    let mut all = vec![wal("a", 1, 1, 10), of_pair("a", 2, 20), of_pair("a", 3, 30)];
    all.extend([of_pair("b", 4, 40), of_pair("b", 5, 40)]);
    let forks = |all: &[ArchiveSnapshot], volume: &str, restored: Option<i64>| {
        let found = possible_forks(all, "w", volume, restored.map(at)).into_iter();
        let shown =
            |fork: Fork| format!("{}{}@{}", fork.parent, fork.lsn.0, fork.until.as_second());
        Vec::from_iter(found.map(|(fork, _)| shown(fork))).join(" ")
    };

    assert_eq!(forks(&all, "u", None), "b40@5 a30@3 a20@2");
    assert_eq!(forks(&all, "u", Some(4)), "b40@5");
    assert_eq!(forks(&all, "other", None), "");
    all.push(wal("b", 6, 1, 50));
    assert_eq!(forks(&all, "u", None), "", "the standby was removed");
}

#[test]
fn a_clock_that_steps_back_starts_a_run_and_a_base_backup_in_the_same_chain() {
    let before = [base("a", 1_000), wal("a", 2_000, 1, 100)];
    let peak = head(&before);
    assert_eq!(next_step(Some(&peak), &state(99, 200, "d"), false, at(30)), Step::NewRun(&peak));
    assert!(!is_base_due(&before, &peak, None, at(30)));

    let after = [&[wal("a", 30, 100, 200)][..], &before[..]].concat();
    assert_eq!(head(&after).range.to, Lsn(200));
    assert!(is_base_due(&after, &head(&after), None, at(30)));
}

#[test]
fn the_newest_chain_has_the_highest_generation_whatever_its_time() {
    let new =
        saved(5, "pontoon=wal chain=b from=0/1 to=0/2 until=1970-01-01T00:00:05Z generation=1");
    assert_eq!(head(&[new, wal("a", HOUR, 1, 100)]).chain, "b");
}

#[test]
fn a_run_ends_with_the_hour_or_when_it_is_large() {
    let busy = ServerState { until: at(HOUR), ..state(1, 4 << 30, "d") };
    let small = head(&[wal("a", HOUR - 1, 1, 100)]);
    assert_eq!(next_step(Some(&small), &busy, false, at(HOUR)), Step::NewRun(&small));
    let large = head(&[wal("a", 10, 1, 2 << 30)]);
    assert_eq!(next_step(Some(&large), &busy, false, at(30)), Step::NewRun(&large));
}

#[test]
fn a_base_backup_is_daily_unless_the_database_is_idle() {
    let is_due = |all: &[ArchiveSnapshot], now| is_base_due(all, &head(all), None, at(now));
    assert!(is_due(&[base("old", 0), wal("a", 10, 1, 100)], 10));
    assert!(!is_due(&[base("a", 0), wal("a", 5 * HOUR, 1, 100)], 23 * HOUR));
    assert!(is_due(&[base("a", 0), wal("a", 5 * HOUR, 1, 100)], 24 * HOUR));
    assert!(!is_due(&[base("a", 0), wal("a", 600, 1, 100)], 999 * HOUR));
    assert!(is_due(&[base("a", 0), wal("a", 600, 1, 17 << 30)], 600));
    assert!(is_due(&[base("a", 0), wal("a", 10, 1, 100), wal("a", 30, 200, 300)], 30));
    assert!(!is_due(&[wal("a", 10, 1, 100), base("a", 11)], 30));

    let all = [wal("a", 0, 1, 100)];
    let (kind, message) = (FailureKind::Hook, String::new());
    let failure = Failure { since: at(0), at: at(100), attempts: 3, kind, message };
    assert!(!is_base_due(&all, &head(&all), Some(&failure), at(159)));
    assert!(is_base_due(&all, &head(&all), Some(&failure), at(160)));
}

#[test]
fn the_state_is_due_until_it_was_saved_after_the_first_base_backup_of_the_chain() {
    let all = [base("old", 0), wal("a", 10, 1, 100), base("a", 20), base("a", 90)];
    let is_due =
        |all: &[ArchiveSnapshot], saved: Option<i64>| is_state_due(all, &head(all), saved.map(at));
    assert!(is_due(&all, None));
    assert!(is_due(&all, Some(15)));
    assert!(!is_due(&all, Some(25)));
    assert!(!is_due(&all[..2], None));
}

#[test]
fn a_snapshot_stays_for_a_while_after_it_was_replaced() {
    let all = [wal("a", 0, 1, 10), wal("a", 20, 1, 20), wal("a", 40, 1, 30), wal("a", 60, 30, 40)];
    assert_eq!(untidy_runs(&all, "w", at(139)), []);
    let snapshots = ["0", "20", "40"].map(str::to_owned).to_vec();
    let run = Run { chain: "a".to_owned(), snapshots, settled: 2 };
    assert_eq!(untidy_runs(&all, "w", at(140)), [run]);
    assert_eq!(untidy_runs(&all, "restored", at(999)), []);
}

#[test]
fn a_run_is_closed_when_it_is_tidy_and_continued() {
    let mut all = vec![wal("a", 0, 1, 10), wal("a", 20, 1, 20), wal("a", 40, 20, 30)];
    assert_eq!(closed_runs(&all, "w", at(60)), BTreeSet::new());
    all.remove(0);
    assert_eq!(closed_runs(&all, "w", at(60)), BTreeSet::from(["20".to_owned()]));
    assert_eq!(closed_runs(&all, "w", at(2 * HOUR)), BTreeSet::new());
}
