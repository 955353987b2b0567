//! Restores without room, of damaged snapshots, and of single directories.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_test_support::is_root;
use rustic_core::repofile::BlobType;

use super::samples::{noise, picture};
use super::{PATH, Request, Site};
use crate::cipher::hash;
use crate::{Client, FileKind, Reason, Saved};

#[test]
fn a_restore_without_room_writes_nothing_and_counts_no_holes_or_links() {
    let mut site = Site::new();
    site.write("dense", noise(1, 1 << 20));
    fs::hard_link(site.path("source/dense"), site.path("source/link")).unwrap();
    let sparse = File::create(site.path("source/sparse")).unwrap();
    sparse.set_len(16 << 20).unwrap();
    let holes = site.back_up().snapshot;
    (0..16).for_each(|number| sparse.write_all_at(b"data", number << 20).unwrap());
    let scattered = site.back_up().snapshot;

    site.settings.room = Some(512 << 10);
    let error = site.restore_to(&holes.id, PATH, &site.path("out")).unwrap_err();
    assert_eq!(error.reason, Reason::NoRoom { needed: (1 << 20) + 4096 });
    assert!(error.message.contains("needs 1 MiB, and the disk has 512 KiB"), "{error}");
    assert!(!site.path("out").exists());

    site.settings.room = Some(1200 << 10);
    assert_eq!(site.restored(&scattered), site.source());
}

#[test]
fn the_rest_of_a_damaged_snapshot_is_restored_on_request() {
    let mut site = Site::new();
    fs::create_dir(site.path("source/lost")).unwrap();
    ["bad", "good", "lost/file"].into_iter().for_each(|name| site.write(name, name));
    fs::hard_link(site.path("source/bad"), site.path("source/link")).unwrap();
    let snapshot = site.back_up().snapshot;
    site.spoil(BlobType::Data, hash(b"bad"));
    site.spoil_directory(&snapshot, "lost");

    let refusal = site.restore_to(&snapshot.id, PATH, &site.path("out")).unwrap_err();
    assert_eq!(refusal.reason, Reason::Damaged);

    site.settings.skips_damaged = true;
    for destination in ["before-repair", "after-repair"].map(|name| site.path(name)) {
        let restored = site.restore_to(&snapshot.id, PATH, &destination).unwrap();
        assert_eq!(restored.left_out, ["bad", "link", "lost/"]);
        assert_eq!(fs::read_dir(&destination).unwrap().count(), 1);
        assert_eq!(fs::read(destination.join("good")).unwrap(), b"good");
        site.repair();
    }
}

#[test]
fn a_snapshot_without_a_pause_is_no_older_than_its_data() {
    let site = Site::new();
    let (writer, written) = (site.clone(), Arc::new(Mutex::new(Timestamp::MAX)));
    let noted = Arc::clone(&written);
    let write_meanwhile = move |request, path: &str| {
        if request == Request::Write && path.starts_with("locks/") {
            writer.write("late", "data");
            *noted.lock() = Timestamp::now();
        }
        Ok(())
    };

    let saved: Saved = site.run_hooked(&site.backup_task(false), write_meanwhile).unwrap();
    assert_eq!(saved.snapshot.files, 1);
    assert!(site.snapshots()[0].time >= *written.lock());
}

#[tokio::test]
async fn a_directory_is_listed_and_sent_as_an_archive() {
    if !is_root() {
        return;
    }
    let site = Site::new();
    fs::create_dir_all(site.path("source/top/sub")).unwrap();
    site.write("top/large", noise(1, 5 << 20));
    site.write("top/sub/small", "text");
    fs::hard_link(site.path("source/top/large"), site.path("source/top/sub/link")).unwrap();
    symlink("large", site.path("source/top/symlink")).unwrap();
    let (id, top) = (site.back_up().snapshot.id, format!("{PATH}/top"));
    let client = Client::new(site.repository.clone()).in_process();

    let listed = client.files(&id, &top).await.unwrap();
    let names = Vec::from_iter(listed.files.iter().map(|file| (&*file.name, file.bytes)));
    assert_eq!(names, [("large", Some(5 << 20)), ("sub", None), ("symlink", None)]);
    let single = client.files(&id, &format!("{top}/large")).await.unwrap();
    assert_eq!((single.kind, &single.files[..]), (FileKind::File, &listed.files[..1]));

    let (mut archive, [out, scratch]) = (Vec::new(), ["out", "tmp"].map(|name| site.path(name)));
    client.archive(&id, &top, "copy", &mut archive).await.unwrap();
    [&out, &scratch].into_iter().for_each(|directory| fs::create_dir(directory).unwrap());
    pontoon_tree::unpack_volume(&archive[..], &out, &scratch, &mut |_| Ok(())).unwrap();
    assert_eq!(picture(&out.join("copy")), picture(&site.path("source/top")));
}
