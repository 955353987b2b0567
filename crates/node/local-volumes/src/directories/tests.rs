//! Incoming trees and copies in a temporary data directory.

use pontoon_tree::CopyTotals;

use super::*;

fn copy(name: &str) -> VolumeCopy {
    VolumeCopy {
        set: Vec::new(),
        name: name.to_owned(),
        namespace: "default".to_owned(),
        claim: "data".to_owned(),
        volume: None,
        purpose: CopyPurpose::Schedule,
        is_moved: false,
        is_automatic: false,
        source: "a".to_owned(),
        created: "2026-11-23T10:00:00Z".parse().unwrap(),
        expires: None,
        consistent: true,
        totals: CopyTotals::default(),
    }
}

#[test]
fn only_the_operation_that_has_completed_a_volume_can_reopen_it() {
    let dir = tempfile::tempdir().unwrap();
    let directories = TreeDirectories::new(dir.path());
    let claim = ClaimName::of(&copy("1"));
    let partial = directories.prepare_empty(&claim, IncomingTree::Volume).unwrap();
    fs::write(partial.tree.join("file"), "1").unwrap();
    directories.reopen(&claim, "first").unwrap_err();
    partial.mark_complete("first").unwrap();
    directories.reopen(&claim, "second").unwrap_err();

    let reopened = directories.reopen(&claim, "first").unwrap();

    assert!(reopened.tree.join("file").exists());
    reopened.check_complete("first").unwrap_err();
}

#[test]
fn incomplete_trees_are_no_copies() {
    let dir = tempfile::tempdir().unwrap();
    let directories = TreeDirectories::new(dir.path());
    let claim = ClaimName::of(&copy("1"));
    let partial = directories.prepare(&claim, IncomingTree::Copy).unwrap();
    fs::write(partial.tree.join("file"), "1").unwrap();
    assert!(directories.list_copies().is_empty());
    // It is continued, but not after a reboot.
    let continued = directories.prepare(&claim, IncomingTree::Copy).unwrap();
    assert!(continued.tree.join("file").exists());
    assert!(directories.finish_copy("me", &copy("1")).is_err());
    continued.mark_complete("me").unwrap();
    assert!(directories.finish_copy("another", &copy("1")).is_err());
    directories.finish_copy("me", &copy("1")).unwrap();
    assert_eq!(directories.list_copies(), [copy("1")]);
    let partial = directories.prepare(&claim, IncomingTree::Copy).unwrap();
    fs::write(partial.tree.join("file"), "2").unwrap();
    fs::write(partial.root.join("boot-id"), "another boot").unwrap();
    let restarted = directories.prepare(&claim, IncomingTree::Copy).unwrap();
    assert!(!restarted.tree.join("file").exists());
    assert!(directories.basis(&claim, IncomingTree::Copy).unwrap().unwrap().can_link);
    let expiring = VolumeCopy { expires: Some(copy("1").created), ..copy("1") };
    directories.describe_again(&expiring).unwrap();
    assert_eq!(directories.list_copies(), [expiring]);
    directories.forget(&claim, "1").unwrap();
    assert!(directories.list_copies().is_empty());
    assert!(directories.describe_again(&copy("1")).is_err());
    // The incomplete copy is continued by somebody.
    directories.clean_up(|_| false);
    assert_eq!(entries(&directories.claim(&claim).unwrap()), [restarted.root]);
}

#[test]
fn a_transfer_that_is_continued_late_loses_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let directories = TreeDirectories::new(dir.path());
    let claim = ClaimName::of(&copy("1"));
    let stale = directories.prepare(&claim, IncomingTree::Copy).unwrap();
    let mark = File::options().write(true).open(stale.root.join("boot-id")).unwrap();
    mark.set_modified(SystemTime::now() - 2 * PARTIAL_KEPT).unwrap();
    set_stale_aside(&directories.claim(&claim).unwrap());
    let continued = directories.prepare(&claim, IncomingTree::Copy).unwrap();
    fs::write(continued.tree.join("file"), "1").unwrap();
    directories.clean_up(|_| false);
    assert!(continued.tree.join("file").exists());
    assert_eq!(entries(&directories.claim(&claim).unwrap()), [continued.root]);
}

#[test]
fn a_copy_whose_description_cannot_be_read_is_not_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("copy");
    fs::create_dir_all(copy.join("data")).unwrap();
    assert!(is_incomplete(&copy));
    // The description of a newer version.
    fs::write(copy.join(DESCRIPTION), "{}").unwrap();
    assert!(describe(&copy).is_none() && !is_incomplete(&copy));
}

#[test]
fn the_former_data_of_a_volume_becomes_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let directories = TreeDirectories::new(dir.path());
    let claim = ClaimName::of(&copy("1"));
    let read = |path: &Path| fs::read_to_string(path.join("file")).unwrap();
    let place = |operation: &str| {
        let partial = directories.prepare(&claim, IncomingTree::Volume).unwrap();
        fs::write(partial.tree.join("file"), operation).unwrap();
        partial.mark_complete(operation).unwrap();
        directories.place(&claim, operation, "pv").unwrap()
    };
    let (first, second) = (place("first"), place("second"));
    // Nobody has replaced the first one yet.
    assert_eq!((read(&first).as_str(), read(&second).as_str()), ("first", "second"));
    let data =
        |directory: &str| VolumeData { volume: "pv".to_owned(), directory: directory.to_owned() };
    assert_eq!(directories.path(&StoredTree::Volume(data("first"))).unwrap(), first);
    directories.retire(&data("first"), &copy("1")).unwrap();
    assert!(directories.retire(&data("first"), &copy("2")).is_err());
    assert_eq!(directories.list_volumes(), [data("second")]);
    assert_eq!(directories.list_copies(), [copy("1")]);
    let former = directories.path(&StoredTree::Copy(claim, "1".to_owned())).unwrap();
    assert_eq!(read(&former), "first");
    let outside = ClaimName { namespace: "..".to_owned(), name: "data".to_owned() };
    assert!(directories.prepare(&outside, IncomingTree::Copy).is_err());
}
