//! Trees to back up, and a way to compare them that shares no code with a backup.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr,
    lsetxattr, makedev, mknodat, utimensat,
};

use crate::cipher::hash;

/// All that a restore must bring back, by path.
pub(super) type Picture = BTreeMap<PathBuf, String>;

/// Names that must be quoted, or whose order depends on where a slash sorts.
const NAMES: [&[u8]; 12] = [
    b"a",
    b"a.b",
    b"a b",
    b"a-",
    b"\xff\xfe",
    b"quote\"\\x41",
    b"line\nbreak",
    b"\x01\x7f",
    b"..a",
    b"\xc3\xa4\xe2\x80\xa8",
    b"\xc3",
    b"Z",
];
/// An ACL that lets the user 1234 read.
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x06\0\xff\xff\xff\xff\x02\0\x04\0\xd2\x04\0\0\
    \x04\0\x04\0\xff\xff\xff\xff\x10\0\x04\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
/// The capability to bind low ports.
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

pub(super) fn noise(seed: u64, length: usize) -> Vec<u8> {
    // Without optimization, the generator of `rand` is too slow for megabytes.
    let mut state = StdRng::seed_from_u64(seed).next_u64() | 1;
    let mut content = Vec::with_capacity(length + 8);
    while content.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        content.extend(state.to_le_bytes());
    }
    content.truncate(length);
    content
}

pub(super) fn picture(root: &Path) -> Picture {
    let (mut paths, mut queue) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = queue.pop() {
        if path.symlink_metadata().unwrap().is_dir() {
            queue.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        paths.push(path);
    }
    paths.sort();

    let mut inodes = HashMap::new();
    let describe = |path: PathBuf| {
        let (about, name) = (path.symlink_metadata().unwrap(), path.strip_prefix(root).unwrap());
        let first = inodes.entry(about.ino()).or_insert_with(|| name.to_owned());
        let content = about.is_file().then(|| hash(&fs::read(&path).unwrap()));
        let owner = (about.uid(), about.gid());
        let time = (about.mtime(), about.mtime_nsec());
        let rest = (owner, time, about.rdev(), first, content, fs::read_link(&path).ok());
        (name.to_owned(), format!("{:o} {rest:?} {:?}", about.mode(), xattrs(&path)))
    };
    paths.into_iter().map(describe).collect()
}

fn xattrs(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut names = [0_u8; 1024];
    let length = llistxattr(path, &mut names[..]).unwrap();
    let read = |name: &[u8]| {
        let mut value = [0_u8; 1024];
        let length = lgetxattr(path, name, &mut value[..]).unwrap();
        (String::from_utf8_lossy(name).into_owned(), value[..length].to_vec())
    };
    names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(read).collect()
}

/// Adds entries of all kinds to a tree, and replaces some. Needs root.
pub(super) fn grow(root: &Path, seed: u64, count: usize) {
    let mut random = StdRng::seed_from_u64(seed);
    let (mut directories, mut files) = (vec![root.to_owned()], Vec::<PathBuf>::new());
    for _ in 0..count {
        let name = OsStr::from_bytes(NAMES.choose(&mut random).unwrap());
        let path = directories.choose(&mut random).unwrap().join(name);
        if path.symlink_metadata().is_ok_and(|about| about.is_dir()) {
            directories.push(path);
            continue;
        }
        fs::remove_file(&path).ok();
        files.retain(|file| *file != path);

        let node = |kind, device| mknodat(CWD, &path, kind, Mode::RUSR, device).unwrap();
        match (random.random_range(0..12), files.choose(&mut random)) {
            (0..3, _) => {
                fs::create_dir(&path).unwrap();
                directories.push(path.clone());
            }
            (3, _) => {
                symlink(OsStr::from_bytes(NAMES.choose(&mut random).unwrap()), &path).unwrap()
            }
            (4, _) => node(FileType::Fifo, 0),
            // These numbers are reserved for local use, so no driver has them.
            (5, _) if random.random() => node(FileType::CharacterDevice, makedev(240, 70_000)),
            (5, _) => node(FileType::BlockDevice, makedev(240, 1)),
            (6, Some(file)) => fs::hard_link(file, &path).unwrap(),
            _ => {
                let length = *[0, 1, 100, 5000, 70_000, 600_000].choose(&mut random).unwrap();
                let offset = if random.random_ratio(1, 8) { 1_200_000 } else { 0 };
                let content = noise(random.random(), length);
                File::create(&path).unwrap().write_all_at(&content, offset).unwrap();
                files.push(path.clone());
            }
        }
        decorate(&path, &mut random);
    }
    decorate(root, &mut random);
}

fn decorate(path: &Path, random: &mut StdRng) {
    let about = path.symlink_metadata().unwrap();
    lchown(path, Some(random.random_range(0..3) * 40_000), Some(random.random_range(0..3)))
        .unwrap();

    let set = |name: &str, value: &[u8]| lsetxattr(path, name, value, XattrFlags::empty()).unwrap();
    match random.random_range(0..8) {
        0 if about.is_file() || about.is_dir() => set("user.note", b"\0\xff"),
        1 if about.is_file() || about.is_dir() => set("user.empty", b""),
        2 if about.is_file() => set("security.capability", CAPABILITY),
        3 if about.is_file() => set("system.posix_acl_access", ACL),
        4 if about.is_dir() => set("system.posix_acl_default", ACL),
        5 => set("trusted.mark", b"x"),
        _ => {}
    }
    if !about.is_symlink() {
        fs::set_permissions(path, Permissions::from_mode(random.random_range(0..0o10_000)))
            .unwrap();
    }

    let tv_sec = random.random_range(-1_000_000..4_000_000_000);
    let time = Timespec { tv_sec, tv_nsec: random.random_range(0..1_000_000_000) };
    let times = Timestamps { last_access: time, last_modification: time };
    utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}
