//! Packing and unpacking gives the same tree, also if GNU tar does one of the two.

use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, lchown};
use std::process::Command;

use pontoon_test_support::is_root;
use proptest::test_runner::RngSeed;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lsetxattr, makedev, mknodat};
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use super::*;

/// The capability to bind ports below 1024, as the kernel stores it.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Creates a tree with each type of entry and each kind of attribute.
fn create_sample(root: &Path) {
    let long = "long-".repeat(30);
    fs::create_dir_all(root.join("d").join(&long)).unwrap();
    write(&root.join("d/program"), 0, b"content", 7).unwrap();
    lchown(root.join("d/program"), Some(3_000_000), Some(34)).unwrap();
    fs::set_permissions(root.join("d/program"), fs::Permissions::from_mode(0o4751)).unwrap();
    fs::hard_link(root.join("d/program"), root.join("d").join(&long).join("same")).unwrap();
    symlink(&long, root.join("d/link")).unwrap();
    lchown(root.join("d/link"), Some(5), Some(6)).unwrap();
    write(&root.join("sparse"), 1 << 20, b"data", 8).unwrap();
    File::options().write(true).open(root.join("sparse")).unwrap().set_len(3 << 20).unwrap();
    mknodat(CWD, root.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    mknodat(CWD, root.join("null"), FileType::CharacterDevice, Mode::RUSR, makedev(1, 3)).unwrap();

    for (path, name, value) in [
        ("d/program", "security.capability", &CAPABILITY[..]),
        ("d", "user.key", b"a\0b\n"),
        ("d/link", "trusted.key", b"value"),
    ] {
        lsetxattr(root.join(path), name, value, XattrFlags::empty()).unwrap();
    }
}

fn gnu_tar(directory: &Path, archive: &Path, arguments: &[&str]) {
    let mut tar = Command::new("tar");
    tar.args(["--xattrs", "--xattrs-include=*", "--numeric-owner", "-f"]).arg(archive);
    assert!(tar.arg("-C").arg(directory).args(arguments).status().unwrap().success());
}

fn pack_files(source: &Path, crosses_mounts: bool) -> io::Result<Vec<u8>> {
    let mut archive = Vec::new();
    pack_container_files(File::open(source)?.as_fd(), b"", crosses_mounts, &mut archive)?;
    Ok(archive)
}

/// The part of a tree that the archives of containers have.
fn describe_as_docker(root: &Path) -> BTreeMap<Vec<u8>, Described> {
    let mut described = describe(root);
    for (path, (entry, first, _)) in &mut described {
        entry.mtime.1 = 0;
        entry.xattrs.retain(|(name, _)| name == b"security.capability");
        if !matches!(entry.kind, EntryKind::File { .. }) {
            first.clone_from(path);
        }
    }
    described
}

#[test]
fn gnu_tar_reads_and_writes_the_same_archives() {
    if !is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    for name in ["source", "scratch", "by-tar", "from-tar", "files-by-tar"] {
        fs::create_dir(path(name)).unwrap();
    }
    create_sample(&path("source"));

    let tree = FileTree::open(&path("source")).unwrap();
    pack_volume(&tree, &path("scratch"), &mut File::create(path("ours")).unwrap()).unwrap();
    gnu_tar(&path("by-tar"), &path("ours"), &["-xp", "--delay-directory-restore"]);

    gnu_tar(&path("source"), &path("theirs"), &["-cS", "--format=posix", "."]);
    let theirs = File::open(path("theirs")).unwrap();
    unpack_volume(theirs, &path("from-tar"), &path("scratch"), &mut |_| Ok(())).unwrap();

    for name in ["by-tar", "from-tar"] {
        assert_eq!(describe(&path(name)), describe(&path("source")), "{name}");
        assert!(fs::metadata(path(name).join("sparse")).unwrap().blocks() < 1000, "{name}");
    }

    fs::write(path("files"), pack_files(&path("source"), false).unwrap()).unwrap();
    gnu_tar(&path("files-by-tar"), &path("files"), &["-xp", "--delay-directory-restore"]);
    assert_eq!(describe_as_docker(&path("files-by-tar")), describe_as_docker(&path("source")));
}

proptest::proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(41),
        ..ProptestConfig::with_cases(32)
    })]
    #[test]
    fn the_files_of_containers_come_back_as_they_were(changes in changes()) {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["source", "container", "layer"] {
            fs::create_dir(path(name)).unwrap();
        }
        apply(&path("source"), &changes, 1000);
        let archive = pack_files(&path("source"), true).unwrap();

        let root = File::open(dir.path()).unwrap();
        let options = ExtractOptions::default();
        unpack_into_container(&archive[..], root.as_fd(), "/container/", options).unwrap();
        let mut layer = TarReader::new(&archive[..], 100);
        unpack_layer(&mut layer, &path("layer"), &[], DeviceNodes::Refused).unwrap();

        for name in ["container", "layer"] {
            assert_eq!(describe_as_docker(&path(name)), describe_as_docker(&path("source")));
        }
    }
}

#[test]
fn mounts_are_packed_left_empty_or_refused() {
    if !is_root() {
        return;
    }
    let sizes = |archive: io::Result<Vec<u8>>| {
        let archive = archive.unwrap();
        let mut archive = tar::Archive::new(&archive[..]);
        let entries = archive.entries().unwrap().map(Result::unwrap);
        let size = |entry: tar::Entry<'_, _>| {
            format!("{}={}", entry.path().unwrap().display(), entry.size())
        };
        entries.map(size).collect::<Vec<_>>().join(" ")
    };

    for (mounted, without) in [("d", "d/=0"), ("d/file", "d/=0 d/file=0")] {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        fs::create_dir_all(source.join("d")).unwrap();
        fs::write(source.join("d/file"), "data").unwrap();

        mount_bind(source.join(mounted), source.join(mounted)).unwrap();
        let (crossed, confined) = (pack_files(&source, true), pack_files(&source, false));
        let volume = pack_volume(&FileTree::open(&source).unwrap(), dir.path(), &mut io::sink());
        unmount(source.join(mounted), UnmountFlags::DETACH).unwrap();

        assert_eq!(sizes(crossed), "d/=0 d/file=4");
        assert_eq!(sizes(confined), without);
        assert!(volume.unwrap_err().to_string().contains("is mounted there"), "{mounted}");
    }
}
