//! Examples of what is forgotten, and properties of random histories.

use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::{BackupTags, SavedVolume};
use pontoon_restic::Snapshot;
use proptest::prelude::*;

use super::*;

/// The hour 0 begins Monday, 5 January 2026.
pub(super) fn at(hour: i64) -> Timestamp {
    Timestamp::from_second(1_767_571_200 + hour * HOUR).unwrap()
}

fn snapshot(kind: BackupKind, hour: i64, volumes: &[&str]) -> TaggedSnapshot {
    let volume = |uid: &&str| SavedVolume {
        claim: ClaimName { namespace: "n".to_owned(), name: "data".to_owned() },
        uid: (*uid).to_owned(),
        docker_name: None,
    };
    let volumes_tags = volumes.iter().map(volume).collect();
    let tags = BackupTags { volumes: volumes_tags, ..BackupTags::new(kind, at(hour), "me", "a") };
    let snapshot = Snapshot {
        id: format!("{kind:?}{}@{hour}", volumes.concat()),
        time: at(hour),
        host: "c".to_owned(),
        tags: tags.to_strings(),
        paths: Vec::new(),
        files: 0,
        bytes: 0,
        added: 0,
    };
    TaggedSnapshot { snapshot, tags }
}

pub(super) fn state(hour: i64) -> TaggedSnapshot {
    snapshot(BackupKind::Cluster, hour, &[])
}

pub(super) fn by(writer: &str, mut snapshot: TaggedSnapshot) -> TaggedSnapshot {
    snapshot.snapshot.id += writer;
    writer.clone_into(&mut snapshot.tags.writer);
    snapshot
}

const ONLY_LAST: Retention =
    Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, deleted_days: 30 };

/// The claims `x` and `y` exist, and `gone` is missing since the hour 0.
pub(super) fn owner(keep: Retention) -> Owner {
    Owner {
        host: "c".to_owned(),
        writer: "me".to_owned(),
        keep,
        every: SignedDuration::from_hours(24),
        claims: ["x", "y"].map(str::to_owned).into(),
        nodes: ["a".to_owned()].into(),
        missing: [("volume/gone".to_owned(), at(0))].into(),
    }
}

fn remaining(all: &[TaggedSnapshot], keep: Retention, hour: i64) -> Vec<TaggedSnapshot> {
    let expired = expired(all, &owner(keep), at(hour));
    all.iter().filter(|it| !expired.contains(&it.snapshot.id)).cloned().collect()
}

fn ids(snapshots: &[TaggedSnapshot]) -> String {
    snapshots.iter().map(|it| it.snapshot.id.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_retries_of_one_round_displace_no_earlier_round() {
    let mut all =
        Vec::from_iter([1, 2, 3, 4].map(|hour| snapshot(BackupKind::Volumes, hour, &["x"])));
    (all[2].tags.round, all[3].tags.round) = (at(2), at(2));
    let keep = Retention { last: 2, ..ONLY_LAST };
    assert_eq!(ids(&remaining(&all, keep, 5)), "Volumesx@1 Volumesx@4");
}

#[test]
fn the_last_backup_of_each_period_stays() {
    let all: Vec<_> = (0..=24 * 40).step_by(6).map(state).collect();
    let keep = Retention { last: 2, daily: 3, weekly: 2, monthly: 2, ..ONLY_LAST };
    // 31 January, Sunday 8 February, two more days, and the last two.
    let expected = "Cluster@642 Cluster@834 Cluster@930 Cluster@954 Cluster@960";
    assert_eq!(ids(&remaining(&all, keep, 24 * 40)), expected);
}

#[test]
fn a_deleted_volume_expires_only_while_backups_go_on() {
    let volume = snapshot(BackupKind::Volumes, 0, &["gone"]);
    let after = |last: i64, now| ids(&remaining(&[volume.clone(), state(last)], ONLY_LAST, now));

    assert_eq!(after(30 * 24, 30 * 24), "Volumesgone@0 Cluster@720");
    assert_eq!(after(1, 99_999), "Volumesgone@0 Cluster@1");
    assert_eq!(after(30 * 24 + 1, 99_999), "Cluster@721");
}

#[test]
fn the_days_of_a_deleted_volume_count_from_the_prune_that_misses_it() {
    let mut owner = owner(ONLY_LAST);
    let mut prune = |day: i64| {
        let all = [snapshot(BackupKind::Volumes, 0, &["unused"]), state(day * 24)];
        owner.missing = missing(&all, &owner, at(day * 24));
        assert_eq!(owner.missing, MissingSince::from([("volume/unused".to_owned(), at(2_400))]));
        expired(&all, &owner, at(day * 24)).concat()
    };
    assert_eq!([prune(100), prune(130), prune(131)], ["", "", "Volumesunused@0"]);
}

#[test]
fn the_newest_backup_stays_though_it_is_of_an_earlier_round() {
    let mut retry = snapshot(BackupKind::Volumes, 1, &["x"]);
    retry.snapshot.time = at(3);
    let all = [snapshot(BackupKind::Volumes, 2, &["x"]), retry];
    assert_eq!(remaining(&all, ONLY_LAST, 4), all);
}

#[test]
fn images_stay_with_the_states_that_need_them() {
    let images = |hour| snapshot(BackupKind::Images, hour, &[]);
    let all = [images(0), state(0), images(1), state(1), state(2), images(3), state(3), images(4)];
    let expected = "Images@1 Cluster@2 Images@3 Cluster@3 Images@4";
    assert_eq!(ids(&remaining(&all, Retention { last: 2, ..ONLY_LAST }, 9)), expected);
}

#[test]
fn a_state_keeps_the_images_that_it_names_whatever_their_time() {
    let tagged = |kind, hour, list: &str| {
        let mut saved = snapshot(kind, hour, &[]);
        saved.tags.images = Some(list.to_owned());
        saved
    };
    let kept = |named| {
        let images = [(0, "a"), (1, "b"), (3, "c"), (4, "d")];
        let mut all = images.map(|(hour, list)| tagged(BackupKind::Images, hour, list)).to_vec();
        all.insert(2, tagged(BackupKind::Cluster, 2, named));
        ids(&remaining(&all, ONLY_LAST, 9))
    };
    assert_eq!(kept("a"), "Images@0 Cluster@2 Images@4");
    assert_eq!(kept("c"), "Cluster@2 Images@3 Images@4");
    assert_eq!(kept("lost"), "Images@1 Cluster@2 Images@4");
}

#[test]
fn the_snapshots_of_another_writer_are_taken_over_only_when_it_is_gone() {
    let mut all = vec![by("old", state(0)), by("old", state(1)), state(2)];
    assert_eq!(remaining(&all, ONLY_LAST, 24), all);
    assert_eq!(ids(&remaining(&all, ONLY_LAST, 8 * 24)), "Cluster@2");

    // This cluster is a drill, or the other one is.
    all.push(by("old", state(3)));
    assert_eq!(remaining(&all, ONLY_LAST, 99_999), all);
}

fn histories() -> impl Strategy<Value = Vec<TaggedSnapshot>> {
    let one = (0..9_usize, 0..3_000_i64).prop_map(|(what, hour)| match what {
        0 | 1 => state(hour),
        2 => snapshot(BackupKind::Images, hour, &[]),
        3 => snapshot(BackupKind::Node, hour, &[]),
        4 => snapshot(BackupKind::Volumes, hour, &["x"]),
        5 => snapshot(BackupKind::Volumes, hour, &["x", "y"]),
        6 => snapshot(BackupKind::Volumes, hour, &["y", "gone"]),
        7 => snapshot(BackupKind::Volumes, hour, &["gone"]),
        _ => {
            let mut foreign = by("foreign", state(hour));
            (foreign.snapshot.host, foreign.tags.writer) = ("other".to_owned(), "me".to_owned());
            foreign
        }
    });
    prop::collection::vec(one, 0..80).prop_map(|mut all| {
        all.sort_by_key(|it| it.snapshot.id.clone());
        all.dedup();
        all
    })
}

fn retentions() -> impl Strategy<Value = Retention> {
    (prop::array::uniform5(0..4_u32), 0..60_u32).prop_map(
        |([last, hourly, daily, weekly, monthly], deleted_days)| Retention {
            last,
            hourly,
            daily,
            weekly,
            monthly,
            deleted_days,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(42),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn what_a_restore_needs_is_never_forgotten(
        all in histories(),
        keep in retentions(),
        now in prop_oneof![-100..3_100_i64, Just(1_000_000_i64)],
    ) {
        let left = remaining(&all, keep, now);
        let past = || all.iter().filter(|it| it.snapshot.host == "c" && it.tags.round <= at(now));

        for subject in [Subject::Cluster, Subject::Node("a"), Subject::Volume("x"), Subject::Volume("y")] {
            let newest = |it: &&TaggedSnapshot| (it.tags.round, it.snapshot.id.clone());
            let newest = past().filter(|it| subjects(it).contains(&subject)).max_by_key(newest);
            prop_assert!(newest.is_none_or(|newest| left.contains(newest)), "{:?}", subject);
        }
        for it in all.iter().filter(|it| it.snapshot.host != "c" || it.tags.round > at(now)) {
            prop_assert!(left.contains(it));
        }
        for state in left.iter().filter(|it| it.tags.kind == BackupKind::Cluster) {
            prop_assert_eq!(state.images(&left), state.images(&all));
        }
    }

    #[test]
    fn a_second_run_forgets_nothing_even_after_a_jump_of_the_clock(
        all in histories(),
        keep in retentions(),
    ) {
        let left = remaining(&all, keep, 3_000);
        for now in [3_000, 1_000_000, -1_000_000] {
            prop_assert_eq!(&remaining(&left, keep, now), &left);
        }
    }

    #[test]
    fn a_history_is_bounded_by_the_rules(all in histories(), keep in retentions()) {
        let is_state = |it: &&TaggedSnapshot| {
            it.tags.kind == BackupKind::Cluster && it.snapshot.host == "c"
        };
        let count = remaining(&all, keep, 3_000).iter().filter(is_state).count();
        let most = keep.last.max(1) + keep.hourly + keep.daily + keep.weekly + keep.monthly;
        prop_assert!(count <= most as usize);
    }
}
