//! How much metadata jobs download, and that the cache neither hides damage nor causes any.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use serde_json::Value;

use super::samples::noise;
use super::{PATH, Request, Site};
use crate::protocol::Task;
use crate::{Checked, Reason};

/// A repository with only trees, in which neighboring directories are in different packs.
fn aged_site() -> Site {
    let mut site = Site::new();
    site.settings.cache = Some(site.path("cache"));
    site.settings.window_memory = 0;
    site.settings.spill_directory = site.path("");
    for round in 0..3 {
        for number in 0..5 {
            let directory = site.path(&format!("source/{number}-{round}"));
            fs::create_dir(&directory).unwrap();
            symlink("target", directory.join("link")).unwrap();
        }
        // A check walks snapshots in random order, and the oldest first would read pack by pack.
        let earlier = site.files("snapshots");
        site.back_up();
        for snapshot in earlier {
            fs::remove_file(snapshot).unwrap();
        }
    }
    site
}

/// The path of each request for a pack, an index file or a snapshot.
fn downloads(site: &Site, task: &Task) -> Vec<String> {
    let paths = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&paths);
    let hook = move |request: Request, path: &str| {
        let is_counted = ["data/", "index/", "snapshots/"].iter().any(|it| path.starts_with(it));
        if request == Request::Look && is_counted {
            seen.lock().push(path.to_owned());
        }
        Ok(())
    };
    site.run_hooked::<Value>(task, hook).unwrap();
    std::mem::take(&mut *paths.lock())
}

fn corrupt(files: impl IntoIterator<Item = PathBuf>) {
    for path in files {
        let length = fs::read(&path).unwrap().len();
        fs::remove_file(&path).unwrap();
        fs::write(path, vec![0; length]).unwrap();
    }
}

#[test]
fn a_backup_downloads_no_metadata_and_rebuilds_a_damaged_cache() {
    let site = aged_site();
    // This tree spans two windows.
    for seed in 0..600 {
        let link = site.path(&format!("source/0-0/{seed}"));
        symlink(HEXLOWER.encode(&noise(seed, 2000)), link).unwrap();
    }
    let backup = site.backup_task(false);
    for _ in 0..2 {
        assert_eq!(downloads(&site, &backup), [""; 0]);
    }

    for kind in ["data", "index", "snapshots"] {
        corrupt(fs::read_dir(site.path("cache").join(kind)).unwrap().map(|it| it.unwrap().path()));
        assert!(downloads(&site, &backup).iter().any(|path| path.starts_with(kind)), "{kind}");
        assert_eq!(downloads(&site, &backup), [""; 0]);
    }
    assert_eq!(site.restored(&site.back_up().snapshot), site.source());
}

#[test]
fn a_check_downloads_each_file_once_and_also_works_without_disk_space() {
    let mut site = aged_site();
    let files = ["data", "index", "snapshots"].iter().flat_map(|kind| site.files(kind)).count();
    assert_eq!(downloads(&site, &Task::Check(None)).len(), files);

    site.settings.spill_directory = site.path("missing");
    assert!(downloads(&site, &Task::Check(None)).len() > files);
    site.check().unwrap();
}

#[test]
fn the_cache_hides_no_damage_from_checks_prunes_and_restores() {
    for kind in ["data", "index", "snapshots"] {
        let site = aged_site();
        let snapshot = site.back_up().snapshot;
        corrupt(site.files(kind));

        let checked: Checked = site.run(Task::Check(None)).unwrap();
        assert!(!checked.faults.is_empty() || !checked.damaged.is_empty(), "{kind}");
        assert_eq!(site.run::<Value>(Task::Prune).unwrap_err().reason, Reason::Damaged);
        let restored = site.restore_to(&snapshot.id, PATH, &site.path("restored"));
        assert_eq!(restored.unwrap_err().reason, Reason::Damaged, "{kind}");
    }
}
