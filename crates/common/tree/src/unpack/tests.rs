//! No archive writes outside its root, under the rules of any destination.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use proptest::prelude::{ProptestConfig, Strategy};
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use tar::{EntryType, Header};

use super::*;
use crate::{DeviceNodes, ExtractOptions, unpack_into_container, unpack_layer, unpack_volume};

/// `@` stands for the absolute path of the directory `outside`, which is beside the root.
const PATHS: [&str; 12] = [
    "a",
    "a",
    "b",
    "a/b",
    "a/secret",
    "a/new/file",
    "b/outside/secret",
    "a/.wh.secret",
    "a/.wh..wh..opq",
    ".",
    "../outside/secret",
    "@/secret",
];
const LINKS: [&str; 8] =
    ["@", "@/secret", "../outside", "../outside/secret", "..", "a", "a/secret", "b"];
const KINDS: [EntryType; 6] = [
    EntryType::Symlink,
    EntryType::Symlink,
    EntryType::Regular,
    EntryType::Directory,
    EntryType::Link,
    EntryType::Fifo,
];

/// The type, the path and the link of an entry.
type Member<'a> = (EntryType, &'a str, &'a str);

fn members() -> impl Strategy<Value = Vec<Member<'static>>> {
    proptest::collection::vec((select(&KINDS[..]), select(&PATHS[..]), select(&LINKS[..])), 1..7)
}

/// An archive of entries without content, which belong to the owner of `outside`.
fn archive(members: &[Member<'_>], outside: &Path) -> Vec<u8> {
    let owner = fs::metadata(outside).unwrap();
    let mut archive = Vec::new();
    for (kind, path, link) in members {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_size(0);
        header.set_mode(0o777);
        header.set_uid(owner.uid().into());
        header.set_gid(owner.gid().into());
        let fields = header.as_old_mut();
        for (field, text) in [(&mut fields.name, path), (&mut fields.linkname, link)] {
            let text = text.replace('@', outside.to_str().unwrap());
            field[..text.len()].copy_from_slice(text.as_bytes());
        }
        header.set_cksum();
        archive.extend(header.as_bytes());
    }
    archive.extend([0; 1024]);
    archive
}

/// What any write to a file or a directory would change.
fn fingerprint(path: &Path) -> [i64; 6] {
    let file = fs::symlink_metadata(path).unwrap();
    let (links, size) = (file.nlink() as i64, file.size() as i64);
    [file.mode().into(), links, size, file.mtime(), file.ctime(), file.ctime_nsec()]
}

fn extract(archive: &[u8], root: &Path) -> io::Result<()> {
    let root = File::open(root).unwrap();
    unpack_into_container(archive, root.as_fd(), "/", ExtractOptions::default())
}

proptest::proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(41),
        ..ProptestConfig::with_cases(500)
    })]
    #[test]
    fn no_archive_writes_outside_its_root(members in members()) {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["outside", "layer", "volume", "scratch", "container"] {
            fs::create_dir(path(name)).unwrap();
        }
        fs::write(path("outside/secret"), "secret").unwrap();
        let observe = || ["", "outside", "outside/secret"].map(|name| fingerprint(&path(name)));
        let before = observe();

        // An archive may be refused, or be unpacked inside the root.
        let archive = archive(&members, &path("outside"));
        let mut layer = TarReader::new(&archive[..], 100);
        unpack_layer(&mut layer, &path("layer"), &[], DeviceNodes::Refused).ok();
        unpack_volume(&archive[..], &path("volume"), &path("scratch"), &mut |_| Ok(())).ok();
        extract(&archive, &path("container")).ok();

        assert_eq!(observe(), before);
        assert_eq!(fs::read_dir(path("outside")).unwrap().count(), 1);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 5);
    }
}

#[test]
fn a_refused_entry_leaves_the_file_in_its_place() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), "kept").unwrap();
    for member in [(EntryType::Block, "file", ""), (EntryType::Link, "file", "missing")] {
        assert!(extract(&archive(&[member], dir.path()), dir.path()).is_err());
        assert_eq!(fs::read_to_string(dir.path().join("file")).unwrap(), "kept");
    }
}

#[test]
fn paths_of_archives_are_normalized() {
    for (path, expected) in
        [(&b"./a//b/"[..], &b"a/b"[..]), (b"/a", b"a"), (b"./", b""), (b"..a", b"..a")]
    {
        assert_eq!(clean_path(path).unwrap(), expected);
    }
    for invalid in [&b"../a"[..], b"a/../../b", b"a\0b"] {
        assert!(clean_path(invalid).is_err(), "{invalid:?}");
    }
}
