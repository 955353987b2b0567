//! The volume `data` is on the manager `a`. `b` and `c` are managers too, and `w` is a worker.

use pontoon_data_wire::ClaimName;
use pontoon_data_wire::requests::VolumeData;
use pontoon_tree::CopyTotals;

use super::*;

const NOW: i64 = 1_000;

fn hour(count: i64) -> Timestamp {
    Timestamp::from_second(count * 3_600).unwrap()
}

fn source() -> ClaimedVolume {
    ClaimedVolume {
        claim: ClaimName { namespace: "n".to_owned(), name: "data".to_owned() },
        data: VolumeData { volume: "data".to_owned(), directory: "1".to_owned() },
        node: "a".to_owned(),
    }
}

fn volume(record: JobRecord) -> DailyVolume {
    DailyVolume {
        claim: source().claim,
        name: "data".to_owned(),
        source: Ok(source()),
        is_mature: true,
        is_held: false,
        awaits_backup: false,
        pause_seconds: 10,
        record,
    }
}

fn survey() -> Survey {
    let node = |name: &str| {
        let volumes = Vec::from_iter((name == "a").then(|| source().data));
        (name.to_owned(), StoredVolumes { spare_bytes: 100, volumes, ..StoredVolumes::default() })
    };
    Survey {
        managers: ["a", "b", "c"].map(str::to_owned).into(),
        stored: ["a", "b", "c", "w"].map(node).into(),
        now: hour(NOW),
    }
}

impl Survey {
    fn node(&mut self, name: &str) -> &mut StoredVolumes {
        self.stored.get_mut(name).unwrap()
    }

    /// Adds a daily snapshot, whose name is its age in hours.
    fn add(&mut self, node: &str, volume: &str, age: i64, bytes: u64) -> &mut VolumeCopy {
        self.node(node).copies.push(VolumeCopy {
            name: age.to_string(),
            namespace: "n".to_owned(),
            claim: volume.to_owned(),
            volume: Some(volume.to_owned()),
            set: Vec::new(),
            purpose: CopyPurpose::Schedule,
            is_moved: false,
            is_automatic: true,
            source: "a".to_owned(),
            created: hour(NOW - age),
            expires: None,
            consistent: true,
            totals: CopyTotals { bytes, ..CopyTotals::default() },
        });
        self.node(node).copies.last_mut().unwrap()
    }

    fn removed(&self) -> Vec<String> {
        let places = Places::from([("data".to_owned(), (source().node, source().data))]);
        let unneeded = self.unneeded(&places).into_iter();
        unneeded.map(|(node, copy)| format!("{} on {node}", copy.name)).collect()
    }
}

#[test]
fn a_snapshot_is_due_once_a_day_and_only_counts_on_another_node() {
    let set = [volume(JobRecord::default())];
    for (node, age, is_due) in [("b", 23, false), ("b", 24, true), ("a", 1, true), ("b", -9, true)]
    {
        let mut survey = survey();
        survey.add(node, "data", age, 1);
        assert_eq!(survey.is_due(&set), is_due, "{age} hours old on {node}");
    }

    assert!(!survey().is_due(&[DailyVolume { is_mature: false, ..set[0].clone() }]));
    assert!(!survey().is_due(&[DailyVolume { is_held: true, ..set[0].clone() }]));
}

#[test]
fn the_record_stands_in_for_a_manager_that_does_not_respond() {
    let set = [volume(JobRecord { succeeded: Some(hour(NOW - 1)), ..JobRecord::default() })];
    let mut survey = survey();
    assert!(survey.is_due(&set), "no manager has that snapshot");
    survey.stored.remove("b");
    assert!(!survey.is_due(&set));
}

#[test]
fn a_busy_volume_is_paused_at_most_once_a_day() {
    let is_due = |obstacle: Obstacle, age: i64| {
        survey().is_due(&[volume(obstacle.added_to(JobRecord::default(), hour(NOW - age)))])
    };
    assert!(!is_due(Obstacle::TooBusy, 23) && is_due(Obstacle::TooBusy, 24));
    assert!(!is_due(Obstacle::NoSpace(1), 0) && is_due(Obstacle::NoSpace(1), 1));

    let pause_for = |pause_seconds, mebibytes: u64| {
        let set = [DailyVolume { pause_seconds, ..volume(JobRecord::default()) }];
        let measured = Measurement { busy_bytes: mebibytes << 20, ..Measurement::default() };
        pause(&set, &measured).ok().map(|pause| pause.as_secs())
    };
    assert_eq!(
        [pause_for(10, 250), pause_for(10, 251), pause_for(0, 999)],
        [Some(2), None, Some(0)]
    );
}

#[test]
fn an_obstacle_is_recorded_once_and_ends_with_its_cause() {
    let mut alone = survey();
    alone.managers = ["a".to_owned()].into();
    let recorded = volume(alone.record_of(&volume(JobRecord::default())));
    assert_eq!(
        recorded.record.failure.as_ref().unwrap().message,
        "the cluster has only one manager"
    );

    alone.now = hour(NOW + 1);
    assert_eq!(alone.record_of(&recorded), recorded.record);
    assert_eq!(survey().record_of(&recorded), JobRecord::default());

    let failed = volume(Obstacle::TooBusy.added_to(JobRecord::default(), hour(NOW - 5)));
    let mut survey = survey();
    survey.add("b", "data", 30, 1);
    assert!(survey.record_of(&failed).failure.is_some());
    survey.add("b", "data", 1, 1);
    assert_eq!(survey.record_of(&failed).failure, None);
}

#[test]
fn snapshots_take_at_most_half_of_what_a_manager_can_spare() {
    let target = |survey: &Survey, bytes| survey.target(&[source()], bytes, |_| true).ok();
    let mut survey = survey();
    survey.node("w").spare_bytes = 9_999;
    assert_eq!(target(&survey, 50).as_deref(), Some("b"));
    assert_eq!(target(&survey, 51), None);

    survey.add("b", "other", 1, 60);
    assert_eq!(target(&survey, 21).as_deref(), Some("c"));
    survey.add("c", "data", 24, 90);
    assert_eq!(target(&survey, 95).as_deref(), Some("c"), "it replaces its own snapshot");
    assert_eq!(target(&survey, 96), None);
}

#[test]
fn a_snapshot_gives_way_unless_it_may_be_the_only_data_left() {
    let mut survey = survey();
    survey.add("b", "data", 24, 1);
    survey.add("b", "data", 48, 1).is_automatic = false;
    survey.add("b", "deleted", 72, 1);
    assert_eq!(survey.removed(), [""; 0]);

    survey.add("c", "data", 0, 1);
    assert_eq!(survey.removed(), ["24 on b"]);
    survey.node("b").spare_bytes = 0;
    survey.node("c").spare_bytes = 0;
    assert_eq!(survey.removed(), ["24 on b", "0 on c"]);

    survey.node("a").volumes.clear();
    assert_eq!(survey.removed(), [""; 0]);
    survey.stored.remove("a");
    assert_eq!(survey.removed(), [""; 0]);
}
