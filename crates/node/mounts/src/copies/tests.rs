//! Tests of exact copies.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use pontoon_test_support::is_root;

use super::*;
use crate::atomic_writer;
use crate::spec::VolumeFile;

const DEFAULT_CAPABILITIES: &str = "00000000a80425fb";
const ONLY_SETUID: &str = "00000000000000c0";
const PASSWD: &str = "root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/:\nubuntu:x:1000:1000::/:\n";

fn user(uid: u32, capabilities: &str, passwd: &str, has_entrypoint: bool) -> ContainerUser {
    let status = format!("Uid:\t{uid}\t{uid}\nGroups:\t44 {uid} \nCapEff:\t{capabilities}\n");
    ContainerUser::parse(&status, passwd, has_entrypoint).unwrap()
}

fn entry(kind: CopiedKind, mode: u32, uid: u32) -> CopiedEntry {
    CopiedEntry { kind, mode, uid, gid: uid }
}

/// Builds a copy from a volume that has the files `a/key` and `link`.
fn build(root: &Path, entries: &[(&str, CopiedEntry)]) -> io::Result<CopiedTree> {
    let file = VolumeFile { data: b"text".to_vec(), mode: 0o644, owner: None, group: None };
    let files = ["files/a/key", "files/link"].map(|path| (path.to_owned(), file.clone()));
    let volume = root.join("volume");
    atomic_writer::write(&volume, &files.into(), None, &BTreeSet::new()).unwrap();

    let entries = entries.iter().map(|(path, entry)| ((*path).to_owned(), entry.clone()));
    let copy = ExactCopy { entries: entries.collect(), is_secret: false };
    CopiedTree::build(&volume, "files", copy, root.join("copy"))
}

#[test]
fn a_copy_has_the_directories_symlinks_modes_and_owners_of_the_project() {
    if !is_root() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let entries = [
        ("", entry(CopiedKind::Directory, 0o775, 1000)),
        ("a", entry(CopiedKind::Directory, 0o700, 1000)),
        ("a/key", entry(CopiedKind::File, 0o4750, 7)),
        ("empty", entry(CopiedKind::Directory, 0o1777, 0)),
        ("link", entry(CopiedKind::Symlink("a/key".to_owned()), 0o777, 1000)),
    ];
    // The second time is a restart of the container.
    for _ in 0..2 {
        let tree = build(root.path(), &entries).unwrap();
        tree.give_to(&user(0, DEFAULT_CAPABILITIES, PASSWD, true)).unwrap();

        let seen = entries.each_ref().map(|(path, _)| {
            let found = fs::symlink_metadata(tree.place(path)).unwrap();
            format!("{:o} {}", found.mode(), found.uid())
        });
        assert_eq!(seen, ["40775 1000", "40700 1000", "100750 7", "41777 0", "120777 1000"]);
        assert_eq!(fs::read_to_string(tree.place("link")).unwrap(), "text");
    }
}

#[test]
fn no_entry_leads_out_of_the_copy() {
    let root = tempfile::tempdir().unwrap();
    let directory = entry(CopiedKind::Directory, 0o755, 0);
    let link = entry(CopiedKind::Symlink(root.path().display().to_string()), 0o777, 0);
    let build_with = |top: &CopiedEntry, path| {
        build(root.path(), &[("", top.clone()), ("up", link.clone()), (path, directory.clone())])
    };

    assert!(build_with(&directory, "out").is_ok());
    for (top, path) in [
        (&directory, "up/out"),
        (&directory, "../../out"),
        (&directory, "/out"),
        (&directory, ".."),
        (&link, "out"),
    ] {
        assert_eq!(build_with(top, path).err().unwrap().kind(), ErrorKind::InvalidData, "{path}");
    }
    assert!(!root.path().join("out").exists());
}

#[test]
fn a_private_secret_is_exact_unless_that_could_lock_the_service_out() {
    let image = user(0, DEFAULT_CAPABILITIES, PASSWD, false);
    for (user, mode, owner, expected) in [
        // The container has one user.
        (&user(0, DEFAULT_CAPABILITIES, "", false), 0o600, 1000, "600 1000"),
        (&user(999, DEFAULT_CAPABILITIES, PASSWD, true), 0o600, 1000, "600 999"),
        (&user(999, DEFAULT_CAPABILITIES, PASSWD, true), 0o640, 44, "640 44"),
        (&user(0, "0", PASSWD, true), 0o600, 1000, "600 0"),
        // It may switch to another.
        (&image, 0o644, 1000, "644 1000"),
        (&image, 0o600, 999, "600 999"),
        (&image, 0o600, 1000, "444 0"),
        (&image, 0o600, 998, "444 0"),
        (&image, 0o700, 0, "555 0"),
        (&user(0, DEFAULT_CAPABILITIES, "", true), 0o600, 1000, "444 0"),
        (&user(0, ONLY_SETUID, PASSWD, true), 0o600, 999, "444 0"),
    ] {
        let seen = user.adapt(entry(CopiedKind::File, mode, owner), true);
        assert_eq!(format!("{:o} {}", seen.mode, seen.uid), expected, "{user:?} {mode:o} {owner}");
    }
}

#[test]
fn a_private_directory_is_never_opened_to_other_users() {
    for (uid, owner) in [(0, 1000), (999, 999)] {
        let user = user(uid, DEFAULT_CAPABILITIES, PASSWD, true);
        let seen = user.adapt(entry(CopiedKind::Directory, 0o744, 1000), false);
        assert_eq!((seen.mode, seen.uid), (0o744, owner));
    }
}
