//! Snapshots of files that only grow.

use std::fs;

use super::{PATH, Site};
use crate::error::Result;
use crate::protocol::Task;
use crate::{Backup, GrowingFile, GrowingFiles, Reason, Restore, Saved};

fn save(site: &Site, parent: Option<&Saved>, files: &[(&str, u64)]) -> Result<Saved> {
    let file = |&(name, length): &(&str, u64)| GrowingFile { name: name.to_owned(), length };
    let growing = GrowingFiles {
        directory: "log".to_owned(),
        files: files.iter().map(file).collect(),
        parent: parent.map(|saved| saved.snapshot.id.clone()),
    };
    let backup = Backup { growing: Some(growing), ..site.request() };
    site.run(Task::Backup { backup, pauses: false })
}

fn site_with_log() -> Site {
    let site = Site::new();
    fs::create_dir(site.path("source/log")).unwrap();
    site.write("log/1", "one two recycled");
    site.write("log/2", "three");
    site
}

fn count(site: &Site, snapshots: &[&Saved]) -> usize {
    let snapshots = snapshots.iter().map(|saved| saved.snapshot.id.clone()).collect();
    site.run(Task::CountExtensions { snapshots, path: PATH.to_owned() }).unwrap()
}

#[test]
fn a_snapshot_keeps_its_parents_files_and_reads_only_new_bytes() {
    let site = site_with_log();
    let first = save(&site, None, &[("1", 3)]).unwrap();
    let second = save(&site, Some(&first), &[("1", 7)]).unwrap();
    fs::remove_file(site.path("source/log/1")).unwrap();
    let third = save(&site, Some(&second), &[("1", 7), ("2", 5)]).unwrap();
    assert_eq!([first.read, second.read, third.read], [3, 4, 5]);

    site.run::<()>(Task::Forget(vec![first.snapshot.id, second.snapshot.id])).unwrap();
    site.run::<crate::Pruned>(Task::Prune).unwrap();
    site.restore_to(&third.snapshot.id, PATH, &site.path("restored")).unwrap();
    let read = |name: &str| fs::read_to_string(site.path("restored").join(name)).unwrap();
    assert_eq!([read("1"), read("2")], ["one two", "three"]);
    site.assert_sound();
}

#[test]
fn a_short_missing_or_linked_file_makes_no_snapshot() {
    let site = site_with_log();
    std::os::unix::fs::symlink("2", site.path("source/log/link")).unwrap();
    for file in [("2", 6), ("3", 1), ("link", 1)] {
        assert_eq!(save(&site, None, &[file]).unwrap_err().reason, Reason::Local, "{file:?}");
    }
    assert_eq!(save(&site, None, &[("../log/2", 1)]).unwrap_err().reason, Reason::Invalid);
    assert_eq!(site.snapshots(), []);
}

#[test]
fn only_a_snapshot_with_all_earlier_bytes_is_an_extension() {
    let site = site_with_log();
    let first = save(&site, None, &[("1", 3)]).unwrap();
    let second = save(&site, Some(&first), &[("1", 5)]).unwrap();
    let sibling = save(&site, Some(&first), &[("1", 7), ("2", 5)]).unwrap();
    assert_eq!(count(&site, &[&first, &second, &sibling]), 3);

    let without = save(&site, None, &[("2", 5)]).unwrap();
    site.write("log/1", "one TWO recycled");
    let changed = save(&site, Some(&first), &[("1", 7)]).unwrap();
    for other in [&first, &without, &changed] {
        assert_eq!(count(&site, &[&first, &second, other, &sibling]), 2);
    }
}

#[test]
fn several_snapshots_are_restored_only_if_all_exist() {
    let site = site_with_log();
    let first = save(&site, None, &[("1", 3)]).unwrap().snapshot.id;
    let second = save(&site, None, &[("2", 5)]).unwrap().snapshot.id;
    let restore = |snapshots: [&str; 2]| {
        let requests = snapshots.map(|snapshot| Restore {
            snapshot: snapshot.to_owned(),
            path: PATH.to_owned(),
            destination: site.path(snapshot),
        });
        site.run::<()>(Task::RestoreAll(requests.to_vec()))
    };

    assert_eq!(restore([first.as_str(), "missing"]).unwrap_err().reason, Reason::NotFound);
    assert!(!site.path(&first).exists());
    restore([first.as_str(), second.as_str()]).unwrap();
    let read = |id: &str, name: &str| fs::read_to_string(site.path(id).join(name)).unwrap();
    assert_eq!([read(&first, "1"), read(&second, "2")], ["one", "three"]);
}
