//! Damage is named and healed, and what cannot heal stands in nobody's way.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustic_core::Id;
use rustic_core::repofile::BlobType;

use super::faults::dies_after;
use super::samples::{Picture, noise};
use super::wrong_indexes::FORGERIES;
use super::{PATH, Site};
use crate::blobs::Blobs;
use crate::cipher::hash;
use crate::protocol::Task;
use crate::store::Kind;
use crate::trees::find_node;
use crate::{Checked, DamagedSnapshot, Pruned, Reason, Saved, Snapshot, Source, Subset, snapshots};

impl Site {
    /// Checks all data and repairs. Returns the snapshots that are still damaged.
    pub(super) fn repair(&self) -> Vec<DamagedSnapshot> {
        let before: Checked = self.run(Task::Check(Some(Subset::ALL))).unwrap();
        self.run::<()>(Task::Repair(before.bad_packs)).unwrap();

        let after: Checked = self.run(Task::Check(Some(Subset::ALL))).unwrap();
        assert_eq!((after.faults, &after.damaged), (Vec::new(), &before.damaged));
        after.damaged
    }

    /// Flips a bit of a blob.
    pub(super) fn spoil(&self, kind: BlobType, id: Id) {
        let session = self.session();
        let blobs = Blobs::load(&session).unwrap();
        let at = blobs.locate(kind, id).unwrap();
        let pack = self.path("target").join(Kind::Pack.path(blobs.index.pack_of(&at)));
        flip(&pack, at.offset as usize + 20);
    }

    pub(super) fn spoil_directory(&self, snapshot: &Snapshot, name: &str) {
        let session = self.session();
        let root = *snapshots::find(&session, &snapshot.id).unwrap().tree;
        let (blobs, path) = (Blobs::load(&session).unwrap(), format!("{PATH}/{name}"));
        let node = find_node(&blobs, root, snapshot.time, &path).unwrap();
        self.spoil(BlobType::Tree, node.subtree.unwrap());
    }
}

fn flip(file: &Path, position: usize) {
    let mut content = fs::read(file).unwrap();
    content[position] ^= 1;
    fs::write(file, content).unwrap();
}

/// Three files in one pack, whose times are trusted.
fn site_with_files() -> Site {
    let mut site = Site::new();
    site.settings.settle_time = Duration::ZERO;
    (0..3).for_each(|number| site.write(&number.to_string(), noise(number, 50_000)));
    site
}

#[test]
fn a_check_names_the_source_and_the_next_backup_heals_an_unchanged_file() {
    let site = site_with_files();
    fs::create_dir(site.path("other")).unwrap();
    let mut backup = site.request();
    backup.sources.push(Source::new(site.path("other"), "/volumes/default/other"));
    let task = Task::Backup { backup, pauses: false };
    let first = site.run::<Saved>(task.clone()).unwrap().snapshot;
    site.spoil(BlobType::Data, hash(&noise(1, 50_000)));

    assert_eq!(site.repair(), [DamagedSnapshot { id: first.id.clone(), paths: vec![PATH.into()] }]);
    assert_eq!(site.run::<Saved>(task).unwrap().read, 50_000);
    assert_eq!(site.restored(&first), site.source());
    site.assert_sound();
    assert!(site.run::<Pruned>(Task::Prune).unwrap().size < 160_000);
}

#[test]
fn a_repair_can_die_anywhere() {
    let original = site_with_files();
    let snapshot = original.back_up().snapshot;
    original.spoil(BlobType::Data, hash(&noise(1, 50_000)));
    let checked: Checked = original.run(Task::Check(Some(Subset::ALL))).unwrap();

    for changes in 0.. {
        let site = original.copy().much_later();
        let has_died = dies_after(&site, &Task::Repair(checked.bad_packs.clone()), changes);
        site.repair();

        // Only the repository has the other files.
        site.write("0", "");
        site.write("2", "");
        site.back_up();
        assert_eq!(site.restored(&snapshot), original.source());
        if !has_died {
            return assert!(changes > 4);
        }
    }
}

#[test]
fn a_repair_finds_a_lost_index_and_packs_that_have_come_back() {
    let site = site_with_files();
    let snapshot = site.back_up().snapshot;
    fs::remove_file(site.files("index").remove(0)).unwrap();
    assert_eq!(site.run::<Pruned>(Task::Prune).unwrap_err().reason, Reason::Damaged);
    assert_eq!(site.repair(), []);

    for pack in site.files("data") {
        fs::rename(&pack, site.path("away")).unwrap();
        assert_eq!(site.repair().len(), 1);
        fs::rename(site.path("away"), &pack).unwrap();
        assert_eq!(site.repair(), []);
    }
    assert_eq!(site.restored(&snapshot), site.source());
    site.assert_sound();
}

#[test]
fn a_prune_passes_only_the_losses_that_it_is_told_of() {
    let mut site = site_with_files();
    let incomplete = site.back_up().snapshot;
    site.spoil(BlobType::Data, hash(&noise(1, 50_000)));
    site.write("1", noise(9, 200_000));
    let unreadable = site.back_up().snapshot;
    flip(&site.path("target/snapshots").join(&unreadable.id), 20);

    for damaged in site.repair() {
        assert_eq!(site.run::<Pruned>(Task::Prune).unwrap_err().reason, Reason::Damaged);
        site.settings.accepted_damage.push(damaged.id);
    }
    assert!(site.run::<Pruned>(Task::Prune).unwrap().size < 110_000);
    assert_eq!(site.files("snapshots").len(), 1);

    site.settings.skips_damaged = true;
    assert_eq!(site.restore_to(&incomplete.id, PATH, &site.path("out")).unwrap().left_out, ["1"]);
    site.run::<()>(Task::Forget(vec![incomplete.id])).unwrap();
    site.assert_sound();
}

#[test]
fn a_prune_stops_at_a_snapshot_that_is_listed_but_not_delivered() {
    let site = site_with_files();
    let snapshot = site.back_up().snapshot;
    let (file, away) = (site.files("snapshots").remove(0), site.path("away"));
    let hide = move |_, path: &str| {
        let is_read = path.starts_with("snapshots/");
        if is_read { fs::rename(&file, &away) } else { fs::rename(&away, &file) }.ok();
        Ok(())
    };

    let error = site.run_hooked::<Pruned>(&Task::Prune, hide).unwrap_err();
    assert_eq!(error.reason, Reason::Unreachable);
    assert_eq!(site.restored(&snapshot), site.source());
}

/// Takes a step that `choice` and `detail` choose. No step may cost a snapshot in `history`.
fn step(site: &Site, history: &mut Vec<(Snapshot, Picture)>, choice: u8, detail: u8) {
    let number = usize::from(detail);
    match choice % 10 {
        0..=3 => {
            // A backup believes the index, so a false claim would keep it from saving a blob.
            site.repair();
            for file in number..number + 3 {
                let content = file * 7 % 16;
                site.write(&(file % 6).to_string(), noise(content as u64, 100 + content * 3_000));
            }
            history.push((site.back_up().snapshot, site.source()));
        }
        4 | 5 if history.len() > 1 => {
            let (snapshot, _) = history.remove(number % history.len());
            site.run::<()>(Task::Forget(vec![snapshot.id])).unwrap();
        }
        6 => FORGERIES[number % FORGERIES.len()].1(site),
        7 => {
            site.repair();
            dies_after(site, &Task::Prune, number % 12);
        }
        _ => {
            let refusal = site.run::<Pruned>(Task::Prune).err();
            assert!(refusal.is_none_or(|error| error.reason == Reason::Damaged));
        }
    }
}

#[test]
fn restic_finds_all_snapshots_whole_after_any_history() {
    for seed in 0..6 {
        let (site, mut history) = (Site::new().much_later(), Vec::new());
        for pair in noise(seed, 60).chunks(2) {
            step(&site, &mut history, pair[0], pair[1]);
        }

        assert_eq!(site.repair(), [], "seed {seed}");
        site.run::<Pruned>(Task::Prune).unwrap();
        site.assert_sound();
        assert_eq!(site.snapshots().len(), history.len(), "seed {seed}");
        for (snapshot, picture) in history {
            assert_eq!(site.restored(&snapshot), picture, "seed {seed}");
        }
    }
}
