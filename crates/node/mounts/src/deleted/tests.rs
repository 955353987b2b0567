//! Deleted volumes of Docker, in a temporary directory.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use pontoon_model::names::ANNOTATION_ERASE_ON_DELETE;

use super::*;
use crate::NamedVolumes;

/// Creates and removes the volume `db`, which has this label and a file with its name.
fn delete(data_dir: &Path, label: &str) -> DeletedVolumes {
    let (named, labels) = (NamedVolumes::new(data_dir), [(label.to_owned(), "true".to_owned())]);
    let volume = named.ensure("db", &BTreeMap::new(), &labels.into()).unwrap();
    fs::write(volume.path.join("file"), label).unwrap();
    named.remove("db").unwrap();
    DeletedVolumes::new(data_dir)
}

fn content(data: &Path) -> String {
    fs::read_to_string(data.join("file")).unwrap()
}

#[test]
fn each_volume_of_a_name_comes_back_and_replaces_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let named = NamedVolumes::new(dir.path());
    delete(dir.path(), "first");
    let deleted = delete(dir.path(), "second");
    assert!(named.list().unwrap().is_empty());

    let all = deleted.list();
    named.undelete(&all[0].volume.id, "db").unwrap();
    for taken in ["db", "../outside"] {
        assert!(named.undelete(&all[1].volume.id, taken).is_err());
    }
    named.undelete(&all[1].volume.id, "other").unwrap();

    let volumes = named.list().unwrap();
    let found = volumes.iter().map(|volume| (content(&volume.path), volume.labels.len()));
    assert_eq!(Vec::from_iter(found), [("first".to_owned(), 1), ("second".to_owned(), 0)]);
    assert!(deleted.list().is_empty());
}

#[test]
fn data_stays_for_seven_days_unless_its_label_says_otherwise() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(delete(dir.path(), ANNOTATION_ERASE_ON_DELETE).paths().count(), 0);

    let deleted = delete(dir.path(), "kept");
    let kept = deleted.list().remove(0);
    fs::create_dir(kept.path.with_file_name("interrupted.erasing")).unwrap();
    for (hours, left) in [(167, 1), (168, 0)] {
        deleted.expire(kept.volume.deleted + SignedDuration::from_hours(hours));
        assert_eq!(deleted.paths().count(), left);
    }
}

#[test]
fn taken_files_are_never_erased_and_can_be_put_back() {
    let dir = tempfile::tempdir().unwrap();
    let deleted = delete(dir.path(), "rows");
    let id = deleted.list().remove(0).volume.id;
    let into = |volume: &str| TakenData {
        volume: volume.to_owned(),
        directory: "new".to_owned(),
        since: Timestamp::UNIX_EPOCH,
    };

    let path = deleted.take(&id, into("first")).unwrap();
    assert!(deleted.take(&id, into("second")).is_err());
    deleted.put_back(&id, &into("second")).unwrap();
    deleted.expire(Timestamp::MAX);
    assert_eq!(content(&path), "rows");

    deleted.put_back(&id, &into("first")).unwrap();
    let path = deleted.take(&id, into("second")).unwrap();
    deleted.erase(&id).unwrap();
    assert_eq!(content(&path), "rows");
}

#[test]
fn the_oldest_give_their_room_but_not_to_a_hopeless_request() {
    let dir = tempfile::tempdir().unwrap();
    delete(dir.path(), "old");
    let (deleted, mut messages) = (delete(dir.path(), "new"), watch_early_erasures());
    let mut all = deleted.list();
    (all[0].volume.bytes, all[1].volume.bytes) = (10, 100);
    let victims = |bytes, inodes| {
        let victims = room::oldest_that_free(&all, Room { bytes, inodes }).unwrap();
        Vec::from_iter(victims.iter().map(|kept| content(&kept.data())))
    };
    assert_eq!(victims(10, 0), ["old"]);
    assert_eq!(victims(11, 0), ["new"]);
    assert_eq!(victims(101, 0), ["old", "new"]);
    assert_eq!(victims(1, all[0].volume.files + 1), ["old", "new"]);

    let everything = Room { bytes: u64::MAX, inodes: 0 };
    deleted.make_room(dir.path(), u64::MAX).unwrap();
    deleted.relieve(dir.path(), everything, Room::default()).unwrap();
    assert_eq!(deleted.list().len(), 2);

    // Not even pressure takes the source of a copy.
    deleted.set_read_until(&all[0].volume.id, Some(Timestamp::MAX)).unwrap();
    deleted.relieve(dir.path(), everything, everything).unwrap();
    deleted.expire(all[0].volume.expires());
    assert_eq!(Vec::from_iter(deleted.list().iter().map(|kept| content(&kept.data()))), ["old"]);
    assert!(messages.try_recv().unwrap().contains("default/db"));
}
