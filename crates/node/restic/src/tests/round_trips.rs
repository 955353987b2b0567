//! What goes into a repository comes out of it, through us and through restic.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;

use pontoon_test_support::is_root;

use super::samples::{grow, noise, picture};
use super::{PATH, Site};
use crate::protocol::Task;
use crate::{Backup, Client, Opened, Pruned, Reason, Saved, Source, Subset};

#[test]
fn trees_of_all_kinds_come_back() {
    if !is_root() {
        return;
    }
    for seed in 0..4 {
        let site = Site::new();
        let mut history = Vec::new();
        for round in 0..2 {
            grow(&site.path("source"), seed * 2 + round, 80);
            let saved: Saved = site.run(site.backup_task(seed % 2 == round)).unwrap();
            history.push((saved.snapshot, site.source()));
        }

        for (snapshot, expected) in &history {
            assert_eq!(&site.restored(snapshot), expected, "seed {seed}");
        }
        site.assert_sound();

        let out = site.path("out");
        if site.run_restic(&["restore", "latest", "--no-lock", "-t", out.to_str().unwrap()]) {
            assert_eq!(picture(&out.join(&PATH[1..])), site.source(), "seed {seed}");
        }
    }
}

#[test]
fn repositories_of_restic_are_read_and_continued() {
    for version in ["1", "2"] {
        let site = Site::without_repository();
        if !is_root() || !site.run_restic(&["init", "--repository-version", version]) {
            return;
        }
        let source = site.path("source");
        grow(&source, 7, 60);
        site.write("large", noise(1, 3 << 20));
        site.run_restic(&["backup", source.to_str().unwrap()]);
        assert!(!site.run::<Opened>(Task::Init).unwrap().created);

        let theirs = site.snapshots().remove(0);
        site.restore_to(&theirs.id[..8], &theirs.paths[0], &site.path("out")).unwrap();
        assert_eq!(picture(&site.path("out")), site.source());

        // Our chunks end where restic's do.
        assert!(site.back_up().snapshot.added < 100_000);
        site.run::<()>(Task::Forget(vec![theirs.id])).unwrap();
        site.run::<Pruned>(Task::Prune).unwrap();
        site.assert_sound();
    }
}

#[test]
fn only_changes_are_read_and_only_new_chunks_are_stored() {
    let mut site = Site::new();
    let large = noise(1, 12 << 20);
    site.write("large", &large);
    site.write("small", "one");
    let first = site.back_up();
    assert_eq!((first.read, first.snapshot.files), (first.snapshot.bytes, 2));

    // Both files are too new for their times to be trusted.
    let again = site.back_up();
    assert_eq!(again.read, first.read);
    assert!(again.snapshot.added < 10_000);

    site.settings.settle_time = Duration::ZERO;
    site.write("small", "three");
    assert_eq!(site.back_up().read, 5);

    site.write("large", [b"an insertion", &large[..]].concat());
    let shifted = site.back_up();
    assert!(shifted.snapshot.added < 9 << 20, "{shifted:?}");
    assert_eq!(site.restored(&shifted.snapshot), site.source());
}

#[test]
fn holes_stay_holes() {
    let site = Site::new();
    let file = File::create(site.path("source/disk")).unwrap();
    file.set_len(64 << 20).unwrap();
    file.write_all_at(b"data", 33_000_001).unwrap();

    let saved: Saved = site.run(site.backup_task(true)).unwrap();
    site.restore_to(&saved.snapshot.id, PATH, &site.path("out")).unwrap();
    assert_eq!(picture(&site.path("out")), site.source());
    assert!(site.path("out/disk").metadata().unwrap().blocks() < 100);
}

#[test]
fn a_file_that_looks_like_a_tree_survives_a_prune() {
    let site = Site::new();
    fs::create_dir(site.path("source/empty")).unwrap();
    site.write("graph.json", "{\"nodes\":[]}\n");
    site.write("gone", noise(1, 100_000));
    let first = site.back_up();
    fs::remove_file(site.path("source/gone")).unwrap();
    let second = site.back_up();

    site.run::<()>(Task::Forget(vec![first.snapshot.id])).unwrap();
    assert!(site.run::<Pruned>(Task::Prune).unwrap().freed > 100_000);
    assert_eq!(site.restored(&second.snapshot), site.source());
    site.assert_sound();

    if site.run_restic(&["backup", "--no-lock", site.path("source").to_str().unwrap()]) {
        site.run::<()>(Task::Forget(vec![second.snapshot.id])).unwrap();
        site.run::<Pruned>(Task::Prune).unwrap();
        site.assert_sound();
    }
}

#[tokio::test]
async fn a_client_saves_several_sources_in_one_snapshot() {
    let site = Site::new();
    let mut client = Client::new(site.repository.clone()).in_process().in_background();
    client.settings = site.settings.clone();
    let client = client.cache(site.path("cache"));

    let paths = ["/v/a.b", "/cluster", "/v/a/deep"];
    let source = |(number, path): (usize, &str)| {
        let directory = site.path(&number.to_string());
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("name"), path).unwrap();
        Source::new(directory, path)
    };
    let mut backup = Backup::new("node", paths.into_iter().enumerate().map(source).collect());
    backup.tags = vec!["b=1".into(), "a".into()];
    backup.time = Some("2020-01-02T03:04:05.6Z".parse().unwrap());

    let saved = client.backup(&backup, None).await.unwrap();
    let (snapshot, id) = (&saved.snapshot, &saved.snapshot.id);
    assert_eq!(saved.source_bytes, [6, 8, 9]);
    assert_eq!((Some(snapshot.time), &snapshot.tags[0][..]), (backup.time, "a"));
    assert_eq!(client.snapshots().await.unwrap(), std::slice::from_ref(snapshot));
    for path in paths {
        assert_eq!(client.read(id, &format!("{path}/name")).await.unwrap(), path.as_bytes());
    }
    assert_eq!(client.read(id, "/cluster/name/x").await.unwrap_err().reason, Reason::NotFound);
    assert_eq!(client.read(id, "/cluster").await.unwrap_err().reason, Reason::Invalid);
    site.assert_sound();

    let mut read = 0;
    for part in 5..8 {
        read += client.check(Some(Subset { part, of: 3 })).await.unwrap().read;
    }
    assert_eq!(read, site.check().unwrap().size);

    assert!(site.path("cache/snapshots").join(id).exists());
    client.forget(&[id.clone(), id.clone()]).await.unwrap();
    assert_eq!(client.snapshots().await.unwrap(), []);
    assert!(!site.path("cache/snapshots").join(id).exists());
    assert_eq!(client.prune().await.unwrap().size, 0);
}

#[test]
fn senseless_requests_are_refused() {
    let site = Site::new();
    for paths in [&[][..], &["/"], &["a"], &["/a/../b"], &["/a/"], &["/a", "/a.b", "/a/b"]] {
        let sources = paths.iter().map(|path| Source::new(site.path("source"), *path)).collect();
        let task = Task::Backup { backup: Backup::new("node", sources), pauses: false };
        assert_eq!(site.run::<Saved>(task).unwrap_err().reason, Reason::Invalid, "{paths:?}");
    }

    site.write("file", "content");
    let id = site.back_up().snapshot.id;
    for (snapshot, path, destination, reason) in [
        ("", PATH, "out", Reason::NotFound),
        (&id[..], "/other", "out", Reason::NotFound),
        (&id[..], "/volumes/default/data/file", "out", Reason::Invalid),
        (&id[..], PATH, "source", Reason::Local),
    ] {
        let error = site.restore_to(snapshot, path, &site.path(destination)).unwrap_err();
        assert_eq!(error.reason, reason, "{error}");
    }
    assert!(!site.path("out").exists());
}
