//! Copies of random trees equal them, however they are made.

mod archives;

use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use proptest::prelude::{Just, ProptestConfig, Strategy, prop_oneof};
use proptest::sample::select;
use rustix::fs::OFlags;

use super::*;
use crate::attributes::Attributes;
use crate::blocks::BLOCK;
use crate::content::read_at;
use crate::entry::{EntryAction, action};
use crate::writer::TreeWriter;

/// The paths that the changes are about. Some are below others.
const PATHS: [&str; 7] = ["a", "b", "d", "d/a", "d/b", "d/e", "d/e/a"];

/// What an application does in a tree. A change that is not possible does nothing.
#[derive(Clone, Debug)]
enum TreeChange {
    /// Writes a file: a hole of this size, and then so many bytes.
    Write(&'static str, u64, usize),
    CreateDirectory(&'static str),
    Symlink(&'static str),
    Link(&'static str, &'static str),
    SetMode(&'static str, u32),
    Remove(&'static str),
}

fn changes() -> impl Strategy<Value = Vec<TreeChange>> {
    let path = || select(&PATHS[..]);
    let hole = select(&[0_u64, 0, 100_000][..]);
    let size = select(&[0_usize, 5, 70_000, (1 << 20) + 3][..]);
    let change = prop_oneof![
        4 => (path(), hole, size).prop_map(|(path, hole, size)| TreeChange::Write(path, hole, size)),
        3 => path().prop_map(TreeChange::CreateDirectory),
        1 => path().prop_map(TreeChange::Symlink),
        2 => (path(), path()).prop_map(|(from, to)| TreeChange::Link(from, to)),
        1 => (path(), prop_oneof![Just(0o600_u32), Just(0o4755)])
            .prop_map(|(path, mode)| TreeChange::SetMode(path, mode)),
        2 => path().prop_map(TreeChange::Remove),
    ];
    proptest::collection::vec(change, 0..16)
}

/// Applies the changes. Each file gets another time, and bytes by its number.
fn apply(root: &Path, changes: &[TreeChange], first_number: u64) {
    for (number, change) in (first_number..).zip(changes) {
        let result = match *change {
            TreeChange::Write(path, hole, size) => {
                write(&root.join(path), hole, &vec![number as u8; size], number)
            }
            TreeChange::CreateDirectory(path) => fs::create_dir(root.join(path)),
            TreeChange::Symlink(path) => symlink("d/a", root.join(path)),
            TreeChange::Link(from, to) => fs::hard_link(root.join(from), root.join(to)),
            TreeChange::SetMode(path, mode) => {
                let path = root.join(path);
                let is_file = path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
                if is_file {
                    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
                }
                Ok(())
            }
            TreeChange::Remove(path) => {
                let path = root.join(path);
                fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))
            }
        };
        // It was not possible.
        drop(result);
    }
}

fn write(path: &Path, hole: u64, bytes: &[u8], seconds: u64) -> io::Result<()> {
    let file = File::create(path)?;
    file.write_all_at(bytes, hole)?;
    file.set_len(hole + bytes.len() as u64)?;
    file.set_times(FileTimes::new().set_modified(UNIX_EPOCH + Duration::from_secs(seconds)))
}

/// An entry as it is compared: with the first path of its inode, and the digests of its blocks.
type Described = (TreeEntry, Vec<u8>, Vec<BlockDigest>);

/// Everything that a copy must have.
fn describe(root: &Path) -> BTreeMap<Vec<u8>, Described> {
    let tree = FileTree::open(root).unwrap();
    let mut source = LocalSource { tree: tree.clone(), user: SourceUser::Stopped };
    let mut first_paths = BTreeMap::new();
    let mut described = BTreeMap::new();
    let mut items: Vec<TreeItem> = source.items().unwrap().map(Result::unwrap).collect();
    items.sort_by_key(|item| match item {
        TreeItem::Entry(entry) | TreeItem::End(entry) => entry.path.clone(),
    });
    for item in items {
        let TreeItem::Entry(mut entry) = item else { continue };
        let inode = entry.linked_inode.take().map(|inode| (inode.device, inode.number));
        let path = entry.path.clone();
        let first = match inode {
            Some(inode) => first_paths.entry(inode).or_insert_with(|| path.clone()).clone(),
            None => path.clone(),
        };
        entry.allocated = 0;
        let digests = match entry.kind {
            EntryKind::File { size } => {
                let part = FileRange { path: path.clone(), range: 0..size };
                source.digests(&part).unwrap().unwrap()
            }
            _ => Vec::new(),
        };
        described.insert(path, (entry, first, digests));
    }
    described
}

/// Copies the tree at `source` to `target`, and returns how many bytes were written. Fails after
/// `limit` bytes.
fn copy(source: &Path, target: &Path, basis: Option<&Path>, limit: u64) -> io::Result<u64> {
    if !target.exists() {
        fs::create_dir(target)?;
    }
    let basis = basis.map(|basis| BasisTree {
        tree: FileTree::open(basis).unwrap(),
        can_link: true,
        has_hard_links: true,
        is_source: false,
    });
    let scratch = target.with_extension("scratch");
    let job = CopyJob { tree: target, scratch: &scratch, basis, is_quiesced: true };
    let mut source = LocalSource { tree: FileTree::open(source)?, user: SourceUser::Stopped };
    let mut bytes = 0;
    let copied = copy_tree(&mut source, &job, &mut |written| {
        bytes += written;
        if bytes > limit { Err(io::Error::other("the limit is reached")) } else { Ok(()) }
    });
    copied?;
    fs::remove_dir_all(scratch)?;
    Ok(bytes)
}

proptest::proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn copies_of_random_trees_are_equal(
        first in changes(),
        second in changes(),
        limit in 0_u64..3_000_000,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let (source, copied, next) = (path("source"), path("copy"), path("next"));
        fs::create_dir(&source).unwrap();
        apply(&source, &first, 1000);
        // An interrupted copy is continued.
        drop(copy(&source, &copied, None, limit));
        copy(&source, &copied, None, u64::MAX).unwrap();
        let first_state = describe(&source);
        assert_eq!(describe(&copied), first_state);
        apply(&source, &second, 2000);
        // A copy that shares unchanged files with the first one, and leaves that as it is.
        copy(&source, &next, Some(&copied), u64::MAX).unwrap();
        let second_state = describe(&source);
        assert_eq!(describe(&next), second_state);
        assert_eq!(describe(&copied), first_state);
        // The first one is updated. Nothing is left to do then.
        copy(&source, &copied, None, u64::MAX).unwrap();
        assert_eq!(describe(&copied), second_state);
        assert_eq!(describe(&next), second_state);
        assert_eq!(copy(&source, &copied, None, u64::MAX).unwrap(), 0);
        // By an archive.
        let unpacked = path("unpacked");
        for name in ["unpacked", "links", "directories"] {
            fs::create_dir(path(name)).unwrap();
        }
        let mut archive = Vec::new();
        pack_volume(&FileTree::open(&source).unwrap(), &path("links"), &mut archive).unwrap();
        unpack_volume(&archive[..], &unpacked, &path("directories"), &mut |_| Ok(())).unwrap();
        assert_eq!(describe(&unpacked), second_state);
    }
}

#[test]
fn of_a_large_file_only_the_changed_blocks_are_sent() {
    let dir = tempfile::tempdir().unwrap();
    let (source, target) = (dir.path().join("source"), dir.path().join("target"));
    fs::create_dir(&source).unwrap();
    let database = source.join("database");
    write(&database, 0, &vec![1; 4 << 20], 1).unwrap();
    assert_eq!(copy(&source, &target, None, u64::MAX).unwrap(), 4 << 20);
    let file = File::options().write(true).open(&database).unwrap();
    file.write_all_at(b"changed", 3 * BLOCK - 1).unwrap();
    file.write_all_at(&vec![0; BLOCK as usize], 20 * BLOCK).unwrap();
    // The third and the fourth block; the one of zeros becomes a hole.
    assert_eq!(copy(&source, &target, None, u64::MAX).unwrap(), 2 * BLOCK);
    assert_eq!(describe(&target), describe(&source));
}

#[test]
fn files_that_an_application_writes_are_copied_again() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("recent"), "1").unwrap();
    write(&dir.path().join("old"), 0, b"1", 5).unwrap();
    let tree = FileTree::open(dir.path()).unwrap();
    let entries = |user| -> BTreeMap<Vec<u8>, TreeEntry> {
        let items = LocalSource { tree: tree.clone(), user }.items().unwrap();
        let entries = items.filter_map(|item| match item.unwrap() {
            TreeItem::Entry(entry) => Some((entry.path.clone(), entry)),
            TreeItem::End(_) => None,
        });
        entries.collect()
    };
    let [running, paused, stopped] =
        [SourceUser::Running, SourceUser::Paused, SourceUser::Stopped].map(entries);
    // A copy that was made while the first one was true, and the next one.
    for (copied, wanted) in [(&running, &paused), (&running, &stopped), (&paused, &stopped)] {
        let action = |path: &[u8]| action(&wanted[path], Some(&copied[path]));
        assert_eq!((action(b"old"), action(b"recent")), (EntryAction::Keep, EntryAction::Create));
    }
}

#[test]
fn a_truncated_archive_is_never_complete() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    for name in ["source", "links"] {
        fs::create_dir(path(name)).unwrap();
    }
    fs::write(path("source").join("file"), "content").unwrap();
    let mut archive = Vec::new();
    let tree = FileTree::open(&path("source")).unwrap();
    pack_volume(&tree, &path("links"), &mut archive).unwrap();
    // The end mark has two blocks, of which one is enough.
    for cut in (0..archive.len() - 512).step_by(256) {
        let (target, scratch) = (path(&format!("{cut}")), path(&format!("{cut}.scratch")));
        fs::create_dir(&target).unwrap();
        fs::create_dir(&scratch).unwrap();
        let unpacked = unpack_volume(&archive[..cut], &target, &scratch, &mut |_| Ok(()));
        assert!(unpacked.is_err(), "cut at {cut}");
    }
}

#[test]
fn links_in_a_tree_do_not_lead_out_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let (tree, outside) = (dir.path().join("tree"), dir.path().join("outside"));
    fs::create_dir(&tree).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "secret").unwrap();
    symlink(&outside, tree.join("link")).unwrap();
    let opened = FileTree::open(&tree).unwrap();
    for path in [&b"link/secret"[..], b"../outside/secret", b"link"] {
        let file = opened.open_file(path, OFlags::RDONLY);
        assert!(!file.is_ok_and(|file| file.is_some()), "{path:?}");
    }
    let file = File::open(outside.join("secret")).unwrap();
    let mut buffer = [1; 8];
    assert_eq!(read_at(&file, &mut buffer, 0).unwrap(), 6);
    assert_eq!(&buffer, b"secret\0\0");
}

#[test]
fn what_replaces_a_new_entry_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let (tree, outside) = (dir.path().join("tree"), dir.path().join("outside"));
    fs::create_dir(&tree).unwrap();
    fs::write(&outside, "").unwrap();
    fs::set_permissions(&outside, fs::Permissions::from_mode(0o600)).unwrap();
    symlink(&outside, tree.join("file")).unwrap();
    let mut target = TreeWriter::new(FileTree::open(&tree).unwrap(), Attributes::Volume);
    let link = target.entry(b"file").unwrap().unwrap();
    let file = TreeEntry { kind: EntryKind::File { size: 0 }, mode: 0o4777, ..link };
    assert!(target.set_attributes(&file).is_err());
    assert_eq!(fs::metadata(&outside).unwrap().permissions().mode() & 0o7777, 0o600);
    target.create(&TreeEntry { kind: EntryKind::Fifo, ..file }).unwrap();
    assert!(target.open_file(b"file").is_err());
}
