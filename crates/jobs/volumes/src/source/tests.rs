//! The choice of a source for the claim `n/data`. Times are seconds, and each ID is its time.

use pontoon_restic::Snapshot;
use serde_json::json;

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

#[derive(Default)]
struct Stored {
    saved: Vec<Snapshot>,
    copies: Vec<VolumeCopy>,
    damaged: BTreeSet<String>,
}

impl Stored {
    fn saved(mut self, second: i64, tags: &str) -> Self {
        let tags = format!("{tags} writer=w node=a round={}", at(second));
        self.saved.push(Snapshot {
            id: format!("{second:08}"),
            time: at(second),
            host: "c".to_owned(),
            tags: tags.split(' ').map(str::to_owned).collect(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        });
        self
    }

    fn dump(self, second: i64) -> Self {
        self.saved(second, "pontoon=volumes dump volume=n/data/u")
    }

    /// An archive that begins at the second 100.
    fn archive(self, until: i64) -> Self {
        let own = "volume=n/data/u database=n/s/db chain=x";
        self.saved(100, &format!("pontoon=base lsn=0/1 image=pg mount=/d {own}"))
            .saved(until, &format!("pontoon=wal from=0/0 to=0/9 until={} {own}", at(until)))
    }

    fn snapshot(mut self, second: i64, purpose: &str, volume: &str) -> Self {
        let copy = json!({
            "name": second.to_string(), "namespace": "n", "claim": "data", "volume": volume,
            "purpose": purpose, "source": "a", "created": at(second), "consistent": true,
            "totals": pontoon_tree::CopyTotals::default(),
        });
        self.copies.push(serde_json::from_value(copy).unwrap());
        self
    }

    /// The kind and the time of the source, or the error's status.
    fn choose(&self, wanted: Wanted<'_>) -> String {
        let all = TaggedSnapshot::among(self.saved.clone());
        let stored = StoredVolumes { copies: self.copies.clone(), ..StoredVolumes::default() };
        let nodes = BTreeMap::from([("b".to_owned(), stored)]);
        let sources = Sources {
            nodes: Some(&nodes),
            backups: &crate::restore::choice::history(&all, "c", "w"),
            archives: &ArchiveSnapshot::among(&self.saved),
            damaged: Some(&self.damaged),
            now: at(1_000),
        };
        let source = match choose(wanted, &sources) {
            Ok(source) => source,
            Err(error) => return error.status.to_string(),
        };
        let kind = match source {
            Source::Snapshot { .. } => "snapshot",
            Source::Backup { .. } => "backup",
            Source::Archive(_) => "archive",
        };
        let others = match &source {
            Source::Archive(point) => point.other_files.as_ref(),
            _ => None,
        };
        let others = match others {
            None => String::new(),
            Some(OtherFiles::Snapshot { name, .. }) => format!(" in snapshot {name}"),
            Some(OtherFiles::Backup { time, .. }) => format!(" in backup {}", time.as_second()),
            Some(OtherFiles::Missing) => " alone".to_owned(),
        };
        format!("{kind} {}{others}", source.time().as_second())
    }

    fn newest(&self, linked: &[&str]) -> String {
        self.choose(Wanted::Newest { lost: &lost(linked), until: Timestamp::MAX })
    }
}

fn lost(linked: &[&str]) -> LostData {
    LostData {
        claim: ClaimName { namespace: "n".to_owned(), name: "data".to_owned() },
        uid: "u".to_owned(),
        volume: "pv".to_owned(),
        linked: linked.iter().map(|claim| (*claim).to_owned()).collect(),
    }
}

#[test]
fn lost_data_comes_from_the_newest_source_of_any_kind() {
    for (dump, snapshot, archive, expected) in [
        (200, 300, 400, "archive 400"),
        (200, 500, 400, "snapshot 500"),
        (600, 500, 400, "backup 600"),
        (400, 300, 400, "archive 400"),
        // The clock of the leader that took this snapshot was wrong.
        (200, 5_000, 400, "archive 400"),
    ] {
        let stored = Stored::default().dump(dump).snapshot(snapshot, "schedule", "pv");
        assert_eq!(stored.archive(archive).newest(&[]), expected);
    }
}

#[test]
fn only_a_request_without_a_name_changes_when_the_data_is_lost() {
    let stored = Stored::default().dump(150).dump(200).snapshot(300, "schedule", "pv").archive(400);
    let lost = lost(&[]);
    let claim = &lost.claim;
    let [latest, id, time] =
        [Moment::Newest, Moment::Snapshot("00000150".to_owned()), Moment::Until(at(199))];
    let backup = |moment, only_dumps| Wanted::Backup { claim, shown: "data", moment, only_dumps };
    let snapshot = |name| Wanted::Snapshot { claim, name, only: false };

    for (wanted, if_present, if_lost) in [
        (backup(&latest, false), "backup 200", "archive 400"),
        (snapshot(None), "snapshot 300", "archive 400"),
        (backup(&latest, true), "backup 200", "backup 200"),
        (backup(&id, false), "backup 150", "backup 150"),
        (backup(&time, false), "backup 150", "backup 150"),
        (snapshot(Some("300")), "snapshot 300", "snapshot 300"),
    ] {
        assert_eq!(stored.choose(wanted), if_present, "{wanted:?}");
        assert_eq!(stored.choose(wanted.after_loss(&lost)), if_lost, "{wanted:?}");
    }
}

#[test]
fn replaced_data_and_other_volumes_with_the_name_are_no_source() {
    let stored = Stored::default()
        .snapshot(300, "former", "pv")
        .snapshot(400, "schedule", "earlier-pv")
        .saved(500, "pontoon=volumes volume=n/data/earlier-uid");
    assert_eq!(stored.newest(&[]), "404");
    assert_eq!(stored.dump(200).newest(&[]), "backup 200");
}

#[test]
fn the_volumes_of_a_pod_come_from_one_moment() {
    let both = "pontoon=volumes volume=n/data/u volume=n/log/v";
    let stored = Stored::default().saved(200, both).snapshot(300, "schedule", "pv");
    assert_eq!(stored.newest(&[]), "snapshot 300");
    assert_eq!(stored.newest(&["log"]), "backup 200");
    assert_eq!(stored.archive(400).newest(&["log"]), "archive 400");
}

#[test]
fn the_data_that_a_move_has_left_behind_is_a_source() {
    let mut stored = Stored::default().dump(200).snapshot(300, "former", "pv");
    stored.copies[0].is_moved = true;
    assert_eq!(stored.newest(&[]), "snapshot 300");
}

#[test]
fn a_replay_gets_the_volumes_other_files_from_their_newest_intact_source() {
    let mut stored = Stored::default().archive(400);
    stored.saved[1].tags.push(OTHER_FILES_TAG.to_owned());
    assert_eq!(stored.newest(&[]), "archive 400 alone");

    let mut stored = stored.dump(200);
    assert_eq!(stored.newest(&[]), "archive 400 in backup 200");
    stored.damaged = ["00000200".to_owned()].into();
    assert_eq!(stored.newest(&[]), "archive 400 alone");

    let stored = stored.dump(250).snapshot(300, "schedule", "pv");
    assert_eq!(stored.newest(&[]), "archive 400 in snapshot 300");
    assert_eq!(stored.dump(500).newest(&[]), "backup 500");
}

#[test]
fn a_damaged_source_is_the_last_resort() {
    let mut stored = Stored::default().dump(500);
    stored.damaged = ["00000100", "00000500"].map(String::from).into();
    assert_eq!(stored.newest(&[]), "backup 500");
    let stored = stored.archive(400).dump(150);
    assert_eq!(stored.newest(&[]), "backup 150");
    assert_eq!(stored.snapshot(300, "schedule", "pv").newest(&[]), "snapshot 300");
}
