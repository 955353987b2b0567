//! What is due, in a cluster with daily backups since the hour 0.

use pontoon_backup_types::{Failure, Retention};
use pontoon_cache::{CachedObject, ClusterSettings, Key};
use pontoon_model::object::Object;
use pontoon_model::resource::NODES;
use serde_json::json;

use super::*;

fn at(minutes: i64) -> Timestamp {
    Timestamp::from_second(1_000_000_000 + minutes * 60).unwrap()
}

const DAY: i64 = 24 * 60;

fn settings() -> BackupSettings {
    BackupSettings {
        target: "/mnt/backups".to_owned(),
        every_seconds: DAY * 60,
        start: at(0),
        since: at(0),
        keep: Retention::default(),
        verify_seconds: 0,
        is_off: false,
        isolation: None,
        same_disk_node: None,
    }
}

fn succeeded(minute: i64) -> JobRecord {
    JobRecord { succeeded: Some(at(minute)), ..JobRecord::default() }
}

fn failed(minute: i64, attempts: u32, kind: FailureKind) -> JobRecord {
    let (since, at, message) = (at(minute), at(minute), String::new());
    JobRecord { failure: Some(Failure { since, at, attempts, kind, message }), ..succeeded(1) }
}

fn node(name: &str) -> Job {
    Job::Node { name: name.to_owned(), has_snapshot: true }
}

/// The due jobs, given the records of nodes with the minutes of their creation.
fn due(nodes: &[(&str, i64, JobRecord)], prune: JobRecord, check: JobRecord, now: i64) -> String {
    let job = |(name, created, record): &(&str, i64, JobRecord)| {
        (
            node(name),
            vec![Subject { created: at(*created), is_switched: false, record: record.clone() }],
        )
    };
    let backups = nodes.iter().map(job).collect();
    let due = Plan {
        backups,
        prune,
        check,
        cluster_test: ClusterTest::default(),
        test_damage: None,
        unreachable: Vec::new(),
        is_prune_held: false,
    }
    .due(&settings(), at(now));
    due.iter().flat_map(Job::subjects).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_round_saves_what_existed_at_its_start() {
    let nodes = [
        ("done", 0, succeeded(DAY + 1)),
        ("new", DAY + 1, JobRecord::default()),
        ("new-failed", DAY + 1, failed(DAY + 1, 1, FailureKind::Target)),
        ("old", 0, succeeded(DAY - 1)),
        ("wrong-clock", 0, succeeded(9 * DAY)),
    ];
    let due = due(&nodes, succeeded(1), succeeded(1), DAY + 2);
    assert_eq!(due, "node.old node.wrong-clock node.new-failed");
}

#[test]
fn a_new_volume_is_saved_within_minutes_with_the_state_that_knows_it() {
    let due_if = |is_switched: bool, volume: JobRecord, others: i64, now: i64| {
        let old = |job| {
            (job, vec![Subject { created: at(0), is_switched: false, record: succeeded(others) }])
        };
        let set = BackupSet {
            node: "a".to_owned(),
            volumes: Vec::new(),
            pause_seconds: 0,
            is_held: false,
            dump: None,
            is_partial: false,
        };
        let new =
            (Job::Volumes(set), vec![Subject { created: at(100), is_switched, record: volume }]);
        let backups = vec![old(Job::Cluster), old(node("a")), old(node("b")), new];

        let plan = Plan {
            backups,
            prune: succeeded(1),
            check: succeeded(1),
            cluster_test: ClusterTest::default(),
            test_damage: None,
            unreachable: Vec::new(),
            is_prune_held: false,
        };
        let due = plan.due(&settings(), at(now));
        Vec::from_iter(due.iter().map(|job| job.subjects().pop().unwrap_or("volume".to_owned())))
            .join(" ")
    };

    // A database's new volume doesn't wait, and the backup of its unfinished copy doesn't count.
    for record in [JobRecord::default(), succeeded(99)] {
        assert_eq!(due_if(true, record, 1, 100), "cluster node.a volume");
    }
    assert_eq!(due_if(true, succeeded(101), 101, 102), "");

    let due_at = |volume, others, now| due_if(false, volume, others, now);
    assert_eq!(due_at(JobRecord::default(), 1, 104), "");
    assert_eq!(due_at(JobRecord::default(), 1, 105), "cluster node.a volume");
    assert_eq!(due_at(succeeded(105), 1, 106), "cluster node.a");
    assert_eq!(due_at(succeeded(105), 105, 106), "");
}

#[test]
fn failures_back_off_and_come_last() {
    let nodes = |attempts| {
        [("bad", 0, failed(DAY, attempts, FailureKind::Node)), ("good", 0, succeeded(1))]
    };
    let after =
        |attempts, minutes: i64| due(&nodes(attempts), succeeded(1), succeeded(1), DAY + minutes);

    assert_eq!(after(1, 1), "node.good node.bad");
    assert_eq!(after(3, 1), "node.good");
    assert_eq!(after(3, 2), "node.good node.bad");
    assert_eq!(after(u32::MAX, 59), "node.good");
    assert_eq!(after(u32::MAX, 60), "node.good node.bad");
}

#[test]
fn a_pause_that_was_too_short_is_tried_again_in_the_next_round() {
    let record = failed(DAY + 5, 1, FailureKind::Pause);
    let retries = |minute| may_retry(&record, &settings(), at(minute));
    assert_eq!([DAY + 6, 2 * DAY - 1, 2 * DAY].map(retries), [false, false, true]);
}

#[test]
fn a_refused_dump_is_retried_once_its_label_is_gone() {
    let short_pause = failed(5, 1, FailureKind::Pause);
    let refused = JobRecord { succeeded: Some(at(5)), ..short_pause.clone() };
    let retries =
        |record, has_dump| may_retry(&record_for_retries(record, has_dump), &settings(), at(6));

    assert!(retries(refused.clone(), false));
    assert!(!retries(refused, true));
    assert!(!retries(short_pause, false));
}

#[test]
fn a_prune_and_a_check_follow_the_backups() {
    let done = |now: i64| [("a", 0, succeeded(now))];
    let after = |prune, check, now| due(&done(now), prune, check, now);

    assert_eq!(after(JobRecord::default(), JobRecord::default(), 5), "prune");
    assert_eq!(after(succeeded(5), JobRecord::default(), 5), "check");
    assert_eq!(after(succeeded(5), succeeded(5), DAY - 1), "");
    assert_eq!(after(succeeded(5), succeeded(5), DAY + 1), "prune");
    assert_eq!(after(succeeded(6 * DAY), succeeded(5), 6 * DAY + 1), "");
    assert_eq!(after(succeeded(7 * DAY), succeeded(5), 7 * DAY + 1), "check");
}

#[test]
fn damage_is_checked_again_and_holds_up_prunes_for_three_days() {
    let after = |attempts, now| {
        let check = failed(DAY, attempts, FailureKind::Damaged);
        due(&[("a", 0, succeeded(now))], succeeded(5), check, now)
    };
    assert_eq!([after(1, DAY), after(1, DAY + 1)], ["", "check"]);
    assert_eq!([after(3, DAY + 90), after(3, 2 * DAY), after(3, 4 * DAY)], ["", "check", "prune"]);
}

#[test]
fn damage_that_a_prune_meets_is_checked_once() {
    let prune = failed(DAY, 2, FailureKind::Damaged);
    let after = |checked| due(&[], prune.clone(), succeeded(checked), DAY + 2);
    assert_eq!([after(5), after(DAY + 1)], ["check", ""]);
}

#[test]
fn a_prune_runs_alone_and_no_job_runs_twice() {
    let running = [node("a"), Job::Cluster];
    assert!(node("b").fits_beside(running.iter()));
    assert!(!node("a").fits_beside(running.iter()));
    assert!(!Job::Prune.fits_beside(running.iter()));
    assert!(!node("b").fits_beside([Job::Prune].iter()));
    assert!(!Job::Cluster.fits_beside(running.iter()));
}

#[test]
fn the_state_and_its_images_are_one_job_that_either_record_starts() {
    let count = |images: JobRecord, now: i64| {
        let mut plan = Plan::of(&Cache::new(ClusterSettings::default()));
        plan.backups[0].1[0].record = succeeded(1);
        plan.backups[1].1[0].record = images;
        plan.due(&settings(), at(now)).iter().filter(|job| matches!(job, Job::Cluster)).count()
    };
    assert_eq!(count(succeeded(1), 5), 0);
    assert_eq!(count(succeeded(1), DAY), 1);
    assert_eq!(count(failed(1, 1, FailureKind::Node), 5), 1);
    assert_eq!(count(failed(DAY - 1, 9, FailureKind::Node), DAY), 1);
}

#[test]
fn a_new_node_is_saved_as_soon_as_it_is_ready() {
    let mut cache = Cache::new(ClusterSettings::default());
    for (name, ready) in [("heir", "True"), ("starting", "False")] {
        let node = json!({
            "metadata": {"name": name, "creationTimestamp": at(1)},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        let object = Object::from_value(NODES, node, 1).unwrap();
        let key = Key::of(&object);
        let entry = CachedObject::read(&key, object).unwrap();
        cache.insert(key, entry);
    }

    let due = Plan::of(&cache).due(&settings(), at(2));
    assert_eq!(Vec::from_iter(due.iter().filter_map(Job::node)), ["heir"]);
}

#[test]
fn the_cluster_is_tested_weekly_and_sooner_after_a_failure() {
    let weekly = BackupSettings { verify_seconds: 7 * DAY * 60, ..settings() };
    let first_due = |settings: &BackupSettings, record: JobRecord, saved: i64| {
        let test = ClusterTest { record, saved: Some(at(saved)) };
        (10..9 * DAY).find(|minute| test.is_due(settings, at(*minute)))
    };
    assert_eq!(first_due(&settings(), JobRecord::default(), 1), None);
    assert_eq!(first_due(&weekly, JobRecord::default(), 1), Some(60));
    assert_eq!(first_due(&weekly, succeeded(5), 9), Some(7 * DAY + 5));
    assert_eq!(first_due(&weekly, failed(5, 1, FailureKind::Other), 1), Some(DAY + 5));
    assert_eq!(first_due(&weekly, failed(5, 1, FailureKind::Other), 9), Some(65));
}
