//! Tests of the tags, the windows and the choice of snapshots.

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn saved(chain: &str, second: i64, content: ArchiveContent) -> ArchiveSnapshot {
    let tags = ArchiveTags {
        database: DatabaseName::parse("default/shop/db").unwrap(),
        writer: "w".to_owned(),
        node: "a".to_owned(),
        volume: SavedVolume::parse("default/shop-data/u1").unwrap(),
        chain: chain.to_owned(),
        content,
    };
    let snapshot = Snapshot {
        id: format!("{chain}{second}"),
        time: at(second),
        host: "c".to_owned(),
        tags: tags.to_strings(),
        paths: Vec::new(),
        files: 0,
        bytes: 0,
        added: 0,
    };
    ArchiveSnapshot { snapshot, tags }
}

fn base(chain: &str, second: i64, lsn: u64) -> ArchiveSnapshot {
    let base = BaseBackup { lsn: Lsn(lsn), image: format!("pg:{chain}"), mount: "/d".to_owned() };
    saved(chain, second, ArchiveContent::Base(base))
}

fn wal(chain: &str, second: i64, from: u64, to: u64) -> ArchiveSnapshot {
    let range = WalRange { from: Lsn(from), to: Lsn(to), until: at(second) };
    saved(chain, second, ArchiveContent::Wal(range))
}

fn archive(all: &[ArchiveSnapshot]) -> WalArchive {
    WalArchive::of(all, &all[0].tags.database)
}

fn windows(archive: &WalArchive) -> Vec<(i64, i64)> {
    archive.windows().iter().map(|it| (it.from.as_second(), it.until.as_second())).collect()
}

#[test]
fn tags_keep_their_stored_form() {
    let common = "database=default/shop/db writer=w node=a volume=default/shop-data/u1 chain=x";
    for (saved, own) in [
        (base("x", 0, 0x1_0300_0028), "pontoon=base lsn=1/3000028 image=pg:x mount=/d"),
        (wal("x", 20, 0, 255), "pontoon=wal from=0/0 to=0/FF until=1970-01-01T00:00:20Z"),
    ] {
        assert_eq!(saved.snapshot.tags.join(" "), format!("{own} {common}"));
        assert_eq!(ArchiveTags::parse(&saved.snapshot.tags), Some(saved.tags));
        // Otherwise a restore could take it for the files of the volume.
        assert_eq!(crate::backup_layout::BackupTags::parse(&saved.snapshot.tags), None);
    }
    assert!("3000028".parse::<Lsn>().is_err());
}

#[test]
fn a_hole_ends_a_window_until_the_next_base_backup() {
    let mut all = vec![base("x", 100, 5), wal("x", 90, 0, 8)];
    assert_eq!(windows(&archive(&all)), []);

    all.extend([wal("x", 200, 0, 20), wal("x", 400, 30, 40), wal("x", 500, 40, 50)]);
    assert_eq!(windows(&archive(&all)), [(100, 200)]);
    all.push(base("x", 350, 32));
    assert_eq!(windows(&archive(&all)), [(100, 200), (350, 500)]);
    all.push(wal("x", 300, 20, 30));
    assert_eq!(windows(&archive(&all)), [(100, 500)]);
}

#[test]
fn a_time_gets_the_newest_base_backup_that_ended_before_it() {
    let all = [
        base("17", 100, 5),
        wal("17", 200, 0, 20),
        base("17", 250, 21),
        wal("17", 300, 20, 30),
        base("18", 400, 2),
        wal("18", 500, 0, 9),
    ];
    let plan = |second: Option<i64>| {
        let point = archive(&all).point_at(second.map(at)).ok()?;
        let count = wal_between(&all, &point)?.len();
        Some(format!("{} {} {} {count} {}", point.base, point.image, point.to, point.is_latest))
    };

    assert_eq!(plan(Some(150)).unwrap(), "17100 pg:17 0/14 1 false");
    assert_eq!(plan(Some(199)).unwrap(), "17100 pg:17 0/1E 2 false");
    assert_eq!(plan(Some(249)).unwrap(), "17100 pg:17 0/1E 2 false");
    assert_eq!(plan(Some(250)).unwrap(), "17250 pg:17 0/1E 1 false");
    assert_eq!(plan(None).unwrap(), "18400 pg:18 0/9 1 true");
    assert_eq!([99, 350, 501].map(|second| plan(Some(second))), [None, None, None]);

    assert_eq!(archive(&all).point_until(at(350)).unwrap().time, at(300));
    assert_eq!(
        archive(&all).point_at(Some(at(350))).unwrap_err().to_string(),
        "1970-01-01T00:05:50Z is outside the recovery window; choose a time from \
         1970-01-01T00:01:40Z to 1970-01-01T00:05:00Z, or from 1970-01-01T00:06:40Z to \
         1970-01-01T00:08:20Z"
    );
}

/// The first WAL snapshot of a chain that continues `parent` from the end that it had at `since`.
fn child(chain: &str, second: i64, to: u64, parent: (&str, i64, u64)) -> ArchiveSnapshot {
    let (parent, since, from) = parent;
    let mut saved = wal(chain, second, from, to);
    let fork = Fork { parent: parent.to_owned(), lsn: Lsn(from), until: at(since) };
    saved.snapshot.tags.push(fork.tag());
    assert_eq!(saved.fork(), Some(fork));
    saved
}

/// The base backup, the last position and the WAL snapshots of a recovery.
fn route(all: &[ArchiveSnapshot], second: i64) -> String {
    let point = archive(all).point_at(Some(at(second))).unwrap();
    let wal = wal_between(all, &point).unwrap();
    let ids = Vec::from_iter(wal.iter().map(|saved| saved.snapshot.id.as_str()));
    format!("{} to {}: {}", point.base, point.to.0, ids.join(" "))
}

#[test]
fn a_window_spans_promotions_and_leaves_out_the_wal_after_each_fork() {
    // The standby never got the WAL from 20 to 30, and the snapshot that ended at 20 is forgotten.
    let mut all = vec![
        base("x", 100, 5),
        wal("x", 110, 0, 8),
        wal("x", 300, 8, 30),
        child("y", 400, 25, ("x", 200, 20)),
        child("z", 500, 40, ("y", 400, 25)),
    ];
    assert_eq!(windows(&archive(&all)), [(100, 500)]);
    assert!(archive(&all).reaches("z", Lsn(40)));
    assert_eq!(route(&all, 150), "x100 to 20: x110 x300");
    assert_eq!(route(&all, 250), "x100 to 25: x110 x300 y400");
    assert_eq!(route(&all, 450), "x100 to 40: x110 x300 y400 z500");

    all.extend([base("z", 550, 40), wal("z", 600, 40, 50)]);
    assert_eq!(route(&all, 540), "x100 to 50: x110 x300 y400 z500 z600");
    assert_eq!(route(&all, 560), "z550 to 50: z500 z600");
}

#[test]
fn a_base_backup_that_may_have_ended_after_a_fork_is_not_used() {
    let all = [
        base("x", 100, 5),
        wal("x", 200, 0, 20),
        base("x", 250, 20),
        wal("x", 300, 20, 30),
        child("y", 400, 35, ("x", 200, 20)),
    ];
    assert_eq!(route(&all[..4], 280), "x250 to 30: x200 x300");
    assert_eq!(route(&all, 280), "x100 to 35: x200 y400");
}

#[test]
fn the_newest_of_two_children_continues_their_parent() {
    let all = [
        base("x", 100, 5),
        wal("x", 200, 0, 20),
        child("lost", 300, 90, ("x", 200, 20)),
        child("y", 400, 30, ("x", 200, 20)),
    ];
    assert_eq!(route(&all, 250), "x100 to 30: x200 y400");
}

#[test]
fn a_damaged_base_backup_is_used_only_if_no_other_reaches_the_time() {
    let mut all = vec![base("x", 100, 5), base("x", 200, 15), wal("x", 300, 0, 20)];
    all[1].snapshot.id.push_str("@nested");
    let chosen = |all: &[ArchiveSnapshot], damaged: &str| {
        archive(all).avoiding([damaged.to_owned()].into()).point_at(None).unwrap().base
    };
    assert_eq!(chosen(&all, "x100"), "x200@nested");
    assert_eq!(chosen(&all, "x200"), "x100");

    all.extend([base("y", 400, 5), wal("y", 500, 0, 20)]);
    assert_eq!(chosen(&all, "y400"), "y400");
}

#[test]
fn a_plan_outlives_the_wal_snapshot_that_it_was_made_from() {
    let mut all = [base("x", 100, 5), wal("x", 200, 0, 20)];
    let point = archive(&all).point_at(None).unwrap();
    let longer = wal("x", 220, 0, 25);
    assert!(longer.supersedes(&all[1]) && !all[1].supersedes(&longer));

    all[1] = longer;
    assert_eq!(wal_between(&all, &point), Some(vec![&all[1]]));
    assert_eq!(wal_between(&all[..1], &point), None);
}

#[test]
fn what_another_writer_archives_later_is_not_history() {
    let listed = [("old", 100), ("new", 200), ("old", 300)].map(|(writer, second)| {
        let ArchiveSnapshot { snapshot, tags } = base(writer, second, 1);
        Snapshot {
            tags: ArchiveTags { writer: writer.to_owned(), ..tags }.to_strings(),
            ..snapshot
        }
    });
    let ids = |writer| {
        let past = ArchiveSnapshot::history(&listed, "c", writer);
        Vec::from_iter(past.into_iter().map(|saved| saved.snapshot.id))
    };
    assert_eq!(ids("new"), ["old100", "new200"]);
    assert_eq!(ids("old"), ["old100", "old300"]);
}

/// Archives as the leader does, with a clock that can step.
struct Recorder {
    all: Vec<ArchiveSnapshot>,
    chain: u32,
    clock: i64,
    position: u64,
}

impl Recorder {
    fn new() -> Self {
        let mut recorder = Self { all: Vec::new(), chain: 0, clock: 10_000_000, position: 0 };
        recorder.new_chain();
        recorder
    }

    fn upload(&mut self) {
        let from = self.position;
        self.position += 10;
        self.clock += 20;
        let chain = self.chain.to_string();
        let mut new = wal(&chain, self.clock, from, self.position);
        let end = BaseEnd { lsn: Lsn(self.position), time: at(self.clock) };
        new.snapshot.tags.extend(order_tags(&self.all, &chain, (Lsn(from), end), true));
        self.all.push(new);
    }

    /// The base backup ends in the WAL of the next upload.
    fn base_backup(&mut self) {
        let mut new = base(&self.chain.to_string(), self.clock + 1, self.position);
        new.snapshot.id = format!("base{}", self.all.len());
        self.all.push(new);
    }

    fn new_chain(&mut self) {
        self.chain += 1;
        self.position = 0;
        self.upload();
        self.base_backup();
        self.upload();
    }
}

#[test]
fn the_latest_point_has_all_wal_however_the_clock_steps() {
    const ACTIONS: u32 = 5;
    for history in 0..ACTIONS.pow(4) {
        let mut recorder = Recorder::new();
        for place in 0..4 {
            let before = archive(&recorder.all).windows();
            match history / ACTIONS.pow(place) % ACTIONS {
                0 => recorder.clock -= 3_607,
                1 => recorder.clock += 1_000_003,
                2 => recorder.upload(),
                3 => recorder.base_backup(),
                _ => recorder.new_chain(),
            }

            // The target lists by time.
            let mut listed = recorder.all.clone();
            listed.sort_by_key(|saved| saved.snapshot.time);
            let archive = archive(&listed);
            let point = archive.point_at(None).unwrap();
            let expected = (recorder.chain.to_string(), Lsn(recorder.position), true);
            assert_eq!((point.chain, point.to, point.is_latest), expected, "{history}");
            assert!(point.from < point.to, "{history}: the base backup hasn't ended");
            for time in before.iter().flat_map(|window| [window.from, window.until]) {
                assert!(archive.point_at(Some(time)).is_ok(), "{history}: {time} was lost");
            }
        }
    }
}

#[test]
fn a_time_that_occurs_twice_means_the_second_once_a_base_backup_has_it() {
    let mut recorder = Recorder::new();
    (0..10).for_each(|_| recorder.upload());
    let twice = Some(at(recorder.clock - 50));
    recorder.clock -= 200;
    recorder.upload();
    let first = archive(&recorder.all);
    assert!(!first.is_sufficient(&recorder.all[1], Lsn(recorder.position)));

    recorder.base_backup();
    let second_base = recorder.all.last().unwrap().clone();
    (0..10).for_each(|_| recorder.upload());

    assert_eq!(first.point_at(twice).unwrap().base, recorder.all[1].snapshot.id);
    let second = archive(&recorder.all).avoiding([second_base.snapshot.id.clone()].into());
    assert!(second.is_sufficient(&second_base, Lsn(recorder.position)));
    assert_eq!(second.point_at(twice).unwrap().base, second_base.snapshot.id);
}

#[test]
fn a_snapshot_keeps_the_ends_of_base_backups_that_it_replaces() {
    let mut all = vec![base("x", 100, 5), wal("x", 200, 0, 20)];
    for (second, to) in [(220, 30), (240, 40)] {
        let end = BaseEnd { lsn: Lsn(to), time: at(second) };
        let mut longer = wal("x", second, 0, to);
        longer.snapshot.tags.extend(order_tags(&all, "x", (Lsn(0), end), true));
        all[1] = longer;

        assert_eq!(windows(&archive(&all)), [(100, second)]);
    }
    assert_eq!(
        all[1].snapshot.tags.last_chunk::<2>().unwrap().join(" "),
        "generation=0 base-end=1970-01-01T00:01:40Z@0/14@1970-01-01T00:01:40Z"
    );
}
